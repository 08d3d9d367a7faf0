"""Runs a framework's worker processes and reads the notes that their tasks write."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from ...support.servers.process import ServerProcess
from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["Workers"]

HERE = Path(__file__).parent


class Workers:
    """Worker processes that run `python -m PROGRAM` and print `ready` once they have started.

    BROKER_URL, QUEUE and NOTES pass the broker URL, the queue name and the notes file.
    """

    def __init__(
        self, program: Sequence[str], ready: str, url: str, queue: str, directory: Path
    ) -> None:
        self.program = program
        self.ready = ready
        self.queue = queue
        self._directory = directory
        self._notes = directory / "notes"
        self._notes.touch()
        self._environment = {
            **os.environ,
            "BROKER_URL": url,
            "QUEUE": queue,
            "NOTES": str(self._notes),
            "PYTHONPATH": str(HERE),
        }
        self._running: list[ServerProcess] = []

    def start(self) -> ServerProcess:
        """Start a worker and wait until it is ready."""
        log = self._directory / f"worker-{len(self._running)}.log"
        # Workers report readiness on standard error.
        command = ["sh", "-c", 'exec "$@" 2>&1', "sh", sys.executable, "-m", *self.program]
        process = ServerProcess(command, log, self._environment)
        self._running.append(process)
        process.wait_for(self.ready, TIMEOUT)
        return process

    def notes(self) -> list[str]:
        """Return the lines that the tasks have written."""
        return self._notes.read_text(encoding="utf-8").splitlines()

    def close(self) -> None:
        """Kill all workers."""
        for process in self._running:
            process.kill()
