"""Server processes for the tests.

On POSIX systems, each server runs in its own process group, which is killed even if the test run is
killed first. On Windows, only the server process itself is stopped.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from queue import Empty, Queue
from time import monotonic
from typing import IO, Self

from ..waiting import TIMEOUT

# Kills the group when the pipe closes, which happens however the test process exits.
_GUARD = 'read -r _; kill -s KILL -- "-$1" 2>/dev/null'


class PipeReader:
    """Drains a pipe in a thread, so that the writer never blocks and reads can time out."""

    def __init__(self, pipe: IO[str]) -> None:
        self.recent: deque[str] = deque(maxlen=200)
        self._unread: Queue[str] = Queue()
        self.thread = threading.Thread(target=self._drain, args=[pipe], daemon=True)
        self.thread.start()

    def lines(self, timeout: float = TIMEOUT) -> Iterator[str]:
        """Yield unread lines until the pipe closes. Raise TimeoutError after `timeout` seconds."""
        deadline = monotonic() + timeout
        try:
            while line := self._unread.get(timeout=max(0, deadline - monotonic())):
                yield line
        except Empty:
            raise TimeoutError(f"output after {timeout} s: {''.join(self.recent)}") from None
        self._unread.put("")  # the end marker, for later calls

    def readline(self) -> str:
        """Return the next line, or an empty string if the pipe is closed."""
        return next(self.lines(), "")

    def read(self) -> str:
        """Wait until the pipe closes, and return all unread output."""
        return "".join(self.lines())

    def _drain(self, pipe: IO[str]) -> None:
        with pipe:
            for line in pipe:
                self.recent.append(line)
                self._unread.put(line)
        self._unread.put("")


class ServerProcess:
    """A running program. As a context manager, it is killed on exit.

    Standard error is appended to the file `errors`. If that is `None`, read it from `stderr`.
    """

    def __init__(
        self,
        command: Sequence[str | Path],
        errors: Path | None,
        env: Mapping[str, str] | None = None,
        *,
        stdin: int = subprocess.DEVNULL,
    ) -> None:
        self.errors = errors
        self._terminating = False
        with errors.open("ab") if errors else nullcontext(subprocess.PIPE) as log:
            self.process = subprocess.Popen(
                [str(part) for part in command],
                env=None if env is None else dict(env),
                stdin=stdin,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                errors="replace",
                start_new_session=True,
            )
        self.pid = self.process.pid
        """The process ID, which is also the ID of the process group."""
        self._guard = None
        if sys.platform != "win32":
            self._guard = subprocess.Popen(
                ["sh", "-c", _GUARD, "guard", str(self.pid)],
                stdin=subprocess.PIPE,
                start_new_session=True,
            )
        self.stdout = PipeReader(self.process.stdout)
        self.stderr = None if errors else PipeReader(self.process.stderr)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def wait_for(self, pattern: str, timeout: float) -> re.Match[str]:
        """Read standard output until a line matches `pattern`, and return the match.

        Raises:
            RuntimeError: The program exited or the timeout expired. Includes the recent output.
        """
        with suppress(TimeoutError):
            for line in self.stdout.lines(timeout):
                if match := re.search(pattern, line):
                    return match
            raise RuntimeError(f"ended before it was ready: {self.written()}")
        raise RuntimeError(f"not ready after {timeout} s: {self.written()}")

    def written(self) -> str:
        """Return the most recent standard output, followed by the most recent standard error."""
        if self.errors is None:
            errors = "".join(self.stderr.recent)
        else:
            errors = self.errors.read_text(encoding="utf-8", errors="replace")
        return "".join(self.stdout.recent)[-4000:] + errors[-4000:]

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the program, unless it has exited."""
        self.process.send_signal(number)

    def terminate(self) -> None:
        """Send SIGTERM at most once, because a second signal may abort a graceful shutdown."""
        if not self._terminating:
            self._terminating = True
            self.send_signal(signal.SIGTERM)

    def stop(self, timeout: float = 20) -> int:
        """Terminate the program, kill it after `timeout` seconds, and return its exit status."""
        self.terminate()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(timeout)
        return self.kill()

    def kill(self) -> int:
        """Kill the program and its process group, and return its exit status."""
        guard, self._guard = self._guard, None
        if guard is None:
            self.process.kill()
        else:
            # macOS raises PermissionError if the group contains only zombies.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self.pid, signal.SIGKILL)
            with guard:
                guard.kill()
        status = self.process.wait()
        if self.process.stdin is not None:
            self.process.stdin.close()
        for reader in filter(None, (self.stdout, self.stderr)):
            reader.thread.join(5)
        return status
