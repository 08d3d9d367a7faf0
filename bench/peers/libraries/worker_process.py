"""A MiniBroker, Dramatiq or Celery worker in its own process, on a pre-filled queue."""

from __future__ import annotations

from contextlib import ExitStack
from itertools import count

from . import worker_process_child
from .child_process import ChildProcess

__all__ = ["WorkerProcess"]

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
        arguments = self._library, self._url, queue, self._number
        self._child = ChildProcess(worker_process_child, *arguments)
        self._cleanup.callback(self._child.close)
        self._child.expect("ready")

    def drain(self) -> None:
        """Resume the worker, and wait until it has handled the last message."""
        self._child.send()
        self._child.expect("done")

    def close(self) -> None:
        """Kill the process, if it is running."""
        self._cleanup.close()
