"""Fork notification, for objects that a child process inherits but that belong to the parent.

A notified object switches its own behaviour in the child, so that the message path never has to
check the process ID.
"""

from __future__ import annotations

import os
import threading
from typing import Protocol
from weakref import WeakSet


class ForkAware(Protocol):
    """An object that must be notified when a forked child inherits it."""

    def forked(self, parent: int) -> None:
        """Handle a fork. Called once, in the child, with the parent's process ID.

        Only the thread that forked exists in the child, so any lock may be held by a thread that no
        longer exists.
        """


class _ForkRegistry:
    """The fork listeners of this process, held by weak reference."""

    def __init__(self) -> None:
        self.listeners: WeakSet[ForkAware] = WeakSet()
        self.process = os.getpid()

    def notify_in_child(self) -> None:
        parent, self.process = self.process, os.getpid()
        inherited, self.listeners = list(self.listeners), WeakSet()
        first: Exception | None = None
        for each in inherited:
            try:
                each.forked(parent)
            except Exception as error:  # noqa: BLE001 -- raised after all listeners have run
                first = first or error
        if first is not None:
            raise first  # Python prints the error and continues.


_registry = _ForkRegistry()


def on_fork(listener: ForkAware) -> None:
    """Register an object to be notified in the child at the next fork. It is held by weak
    reference.
    """
    _registry.listeners.add(listener)


def reset_lock_after_fork(lock: threading.RLock) -> None:
    """Reset a lock in a forked child, because the thread that holds it may no longer exist.

    This uses the same mechanism as `threading.Condition`. The lock is left alone if the forking
    thread holds it.
    """
    if not lock._is_owned():  # type: ignore[attr-defined]  # as in threading.Condition
        lock._at_fork_reinit()  # type: ignore[attr-defined]  # as in threading.Condition


if hasattr(os, "register_at_fork"):  # Not available on systems without fork.
    os.register_at_fork(after_in_child=_registry.notify_in_child)
