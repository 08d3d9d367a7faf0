"""Shares the names of a process's brokers with its children, even children forked earlier.

This is needed because a Celery worker forks its pool processes before it connects.
"""

from __future__ import annotations

import mmap
import os

from ..common import forks

SIZE = 4096
"""The size of the shared memory in bytes, 8 per name. Further names are not visible to children."""


class SharedNames:
    """A set of broker names in shared memory, written by this process and read by its children."""

    def __init__(self) -> None:
        self._own = _shared_memory()
        self._inherited: dict[int, memoryview] = {}
        forks.on_fork(self._forked)

    def add(self, name: str) -> None:
        """Record that this process has a broker with this name."""
        self._replace(0, _name_hash(name))

    def discard(self, name: str) -> None:
        """Record that this process no longer has a broker with this name."""
        self._replace(_name_hash(name), 0)

    def _replace(self, old: int, new: int) -> None:
        if new and new in self._own:
            return
        for index, number in enumerate(self._own):
            if number == old:
                self._own[index] = new
                return

    def process_of(self, name: str) -> int | None:
        """Return the id of the ancestor process that has a broker with this name, or `None`."""
        number = _name_hash(name)
        for process, names in self._inherited.items():
            if number in names:
                return process
        return None

    def forget_inherited(self) -> None:
        """Ignore the ancestors' names, so that this process can create brokers with these names."""
        self._inherited.clear()

    def _forked(self, parent: int) -> None:
        """Switch to new memory in a forked child, and keep the parent's memory for reading."""
        self._inherited[parent] = self._own
        self._own = _shared_memory()
        forks.on_fork(self._forked)


def fork_error_text(parent: int) -> str:
    """Return the error message for using a parent process's broker in a child process."""
    return (
        f"the broker is in the memory of process {parent}, from which this process "
        f"({os.getpid()}) was forked or spawned. To share a broker between processes, use "
        "minibroker+file:///path/to/directory in all of them, or start a server with "
        "server = broker.listen(port=0) and connect to server.url"
    )


def _shared_memory() -> memoryview:
    """Allocate memory that is shared with forked children; empty on platforms without fork."""
    return memoryview(mmap.mmap(-1, SIZE) if hasattr(os, "fork") else b"").cast("Q")


def _name_hash(name: str) -> int:
    """Return a nonzero hash of a name that is the same in a forked child."""
    return hash(name) % (2**64 - 1) + 1


names = SharedNames()
"""The broker names of this process."""
