"""Who has to know that the process was forked: what a child inherits belongs to its parent.

Who is told replaces what the object does, so that nobody asks for the process id where messages
pass.
"""

from __future__ import annotations

import os
import threading
from typing import Protocol
from weakref import WeakSet


class ForkAware(Protocol):
    """What a forked child gets a copy of."""

    def forked(self, parent: int) -> None:
        """Called once, in the child, with the id of the process that it was forked from.

        Only the thread that forked is there, and any lock may be held by one that is not.
        """


class _ForkListener:
    """Who is told, for as long as it lives."""

    def __init__(self) -> None:
        self.all: WeakSet[ForkAware] = WeakSet()
        self.process = os.getpid()

    def in_child(self) -> None:
        parent, self.process = self.process, os.getpid()
        inherited, self.all = list(self.all), WeakSet()
        first: Exception | None = None
        for each in inherited:
            try:
                each.forked(parent)
            except Exception as error:  # noqa: BLE001 -- it is raised when all have been told
                first = first or error
        if first is not None:
            raise first  # Python shows it, and goes on


_told = _ForkListener()


def on_fork(inherited: ForkAware) -> None:
    """Tell it of the next fork, in the child. It is not kept alive by that."""
    _told.all.add(inherited)


def give_free(lock: threading.RLock) -> None:
    """In a child: let go of a lock that a thread may hold which is not there.

    As `threading.Condition` does it with its own; the thread that forked keeps what it holds.
    """
    if not lock._is_owned():  # type: ignore[attr-defined]  # as Condition asks
        lock._at_fork_reinit()  # type: ignore[attr-defined]  # as Condition frees it


if hasattr(os, "register_at_fork"):  # not where there is no fork
    os.register_at_fork(after_in_child=_told.in_child)
