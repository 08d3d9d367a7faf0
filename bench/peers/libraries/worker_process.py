"""A MiniBroker, Dramatiq or Celery worker in its own process, on a pre-filled queue."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from itertools import count
from pathlib import Path

__all__ = ["WorkerProcess"]

CHILD = Path(__file__).with_name("worker_process_child.py")
_numbers = count(1)


class WorkerProcess:
    """A worker that handles `number` messages per turn, each time in a new process."""

    def __init__(self, library: str, url: str, number: int) -> None:
        self._library = library
        self._url = url
        self._number = number
        self._cleanup = ExitStack()

    def start(self) -> None:
        """Fill a new queue, start the worker, and wait until it pauses in its first handler."""
        self.close()
        queue = f"jobs-{next(_numbers)}"
        command = [sys.executable, CHILD, self._library, self._url, queue, str(self._number)]
        self._child = self._cleanup.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        )
        self._cleanup.callback(self._child.kill)
        self._expect(b"ready\n")

    def drain(self) -> None:
        """Resume the worker, and wait until it has handled the last message."""
        assert self._child.stdin is not None
        self._child.stdin.write(b"\n")
        self._expect(b"done\n")

    def close(self) -> None:
        """Kill the process, if it is running."""
        self._cleanup.close()

    def _expect(self, expected: bytes) -> None:
        assert self._child.stdout is not None
        line = self._child.stdout.readline()
        assert line == expected, f"the {self._library} worker printed {line!r}, not {expected!r}"
