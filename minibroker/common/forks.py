"""Fork notification, for objects that a child process inherits but that belong to the parent.

A notified object switches its own behaviour in the child, so that the message path never has to
check the process ID.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from types import MethodType
from weakref import WeakKeyDictionary


class _ForkRegistry:
    """The fork listeners of this process, held by weak reference."""

    def __init__(self) -> None:
        self.listeners: WeakKeyDictionary[object, Callable[..., None]] = WeakKeyDictionary()
        self.process = os.getpid()

    def notify_in_child(self) -> None:
        parent, self.process = self.process, os.getpid()
        inherited, self.listeners = list(self.listeners.items()), WeakKeyDictionary()
        first: Exception | None = None
        for owner, function in inherited:
            try:
                function(owner, parent)
            except Exception as error:  # noqa: BLE001 -- raised after all listeners have run
                first = first or error
        if first is not None:
            raise first  # Python prints the error and continues.


_registry = _ForkRegistry()


def on_fork(listener: Callable[[int], None]) -> None:
    """Register a bound method to be called once, in a forked child, with the parent's process ID.

    Only the thread that forked exists in the child, so any lock may be held by a thread that no
    longer exists. The method's object is held by weak reference, and has at most one listener.
    """
    assert isinstance(listener, MethodType)
    _registry.listeners[listener.__self__] = listener.__func__


def reset_lock_after_fork(lock: threading.RLock) -> None:
    """Reset a lock in a forked child, because the thread that holds it may no longer exist.

    This uses the same mechanism as `threading.Condition`. The lock is left alone if the forking
    thread holds it.
    """
    if not lock._is_owned():  # type: ignore[attr-defined]  # as in threading.Condition
        lock._at_fork_reinit()  # type: ignore[attr-defined]  # as in threading.Condition


def release_in_child(descriptors: Iterable[int]) -> None:
    """In a forked child, release the sockets that belong to the parent's event loop.

    While the child holds them, a port stays in use and peers do not see their connections
    close. Closing them through the loop's objects would also remove them from the `epoll` instance
    shared with the parent. Each descriptor is therefore redirected to the null device, which keeps
    its number reserved.
    """
    devnull = os.open(os.devnull, os.O_RDWR)
    for number in descriptors:
        if number >= 0:
            os.dup2(devnull, number, inheritable=False)
    os.close(devnull)


if hasattr(os, "register_at_fork"):  # Not available on systems without fork.
    os.register_at_fork(after_in_child=_registry.notify_in_child)
