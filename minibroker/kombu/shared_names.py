"""Which names have a broker in a process, for its children to see, however early they were forked.

A worker of Celery forks the processes of its pool before it connects.
"""

from __future__ import annotations

import mmap
import os

from ..common import forks

SIZE = 4096
"""Bytes, 8 for each name. Children do not see the names beyond that."""


class SharedNames:
    """Names that this process adds and discards. Its children read them."""

    def __init__(self) -> None:
        self._own = _memory()
        self._inherited: dict[int, memoryview] = {}
        forks.on_fork(self)

    def add(self, name: str) -> None:
        """From now on there is a broker of this name."""
        self._replace(0, _number(name))

    def discard(self, name: str) -> None:
        """There is none any more."""
        self._replace(_number(name), 0)

    def _replace(self, old: int, new: int) -> None:
        if new and new in self._own:
            return
        for place, number in enumerate(self._own):
            if number == old:
                self._own[place] = new
                return

    def process_of(self, name: str) -> int | None:
        """The process that has a broker of this name, among those that this one comes from."""
        number = _number(name)
        for process, names in self._inherited.items():
            if number in names:
                return process
        return None

    def forget_inherited(self) -> None:
        """The names of other processes mean brokers of this one from now on."""
        self._inherited.clear()

    def forked(self, parent: int) -> None:
        """In a child: what was written is the parent's, and goes on to be."""
        self._inherited[parent] = self._own
        self._own = _memory()
        forks.on_fork(self)


def why_not_here(parent: int) -> str:
    """What is wrong in a child, and what to do."""
    return (
        f"the broker is in the memory of process {parent}, from which this one ({os.getpid()}) was "
        "forked: let processes share a broker by serving it, server = broker.listen(port=0), and "
        "connect to server.url"
    )


def _memory() -> memoryview:
    """Memory that a forked child shares; nothing where there are no forks."""
    return memoryview(mmap.mmap(-1, SIZE) if hasattr(os, "fork") else b"").cast("Q")


def _number(name: str) -> int:
    """A number for a name, the same one in a child, and never 0."""
    return hash(name) % (2**64 - 1) + 1


names = SharedNames()
"""Those of this process."""
