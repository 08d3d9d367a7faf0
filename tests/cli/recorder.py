"""Runs `minibroker record` in a subprocess."""

from __future__ import annotations

import resource
import signal
import subprocess
import sys
from pathlib import Path
from typing import Self

from .served import TIMEOUT, environment

__all__ = ["RecordProcess"]


class RecordProcess:
    """A process, from its first line on, which is `ready`. `with` ends it.

    `first` is Python that it does before, `file_size` the bytes that a file of it may have.
    """

    def __init__(
        self, upstream: str, out: Path, *options: str, first: str = "", file_size: int | None = None
    ) -> None:
        words = ["record", "--upstream", upstream, "--out", str(out), *options]
        program = f"{first}\nimport sys, minibroker.cli\nsys.exit(minibroker.cli.main({words!r}))"
        how = ["-c", program] if first else ["-m", "minibroker", *words]

        def limit() -> None:
            if file_size is not None:
                resource.setrlimit(resource.RLIMIT_FSIZE, (file_size, file_size))

        self.process = subprocess.Popen(
            [sys.executable, *how],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=environment(),
            preexec_fn=limit,  # noqa: PLW1509 -- it only calls the system
        )
        assert self.process.stdout is not None
        self.ready = self.process.stdout.readline()
        self.url = self.ready[6:].strip()
        """Without a user."""

    @property
    def login(self) -> str:
        """The URL with the user of a new broker."""
        return self.url.replace("//", "//guest:guest@")

    def line(self, word: str) -> str:
        """The next line of the log with a word in it."""
        assert self.process.stderr is not None
        for line in self.process.stderr:
            if word in line:
                return line
        raise AssertionError(f"no line with {word!r}")

    def end(self, number: signal.Signals = signal.SIGTERM) -> tuple[int, str]:
        """Send a signal; the exit status, and the rest of the log."""
        self.process.send_signal(number)
        _, log = self.process.communicate(timeout=TIMEOUT)
        return self.process.returncode, log

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.communicate()
