"""A condition variable for the broker lock, whose wait can be interrupted safely."""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable
from math import inf
from operator import call

from .interrupts import uninterruptible
from .real_time import monotonic

WINDOWS_SLICE = 0.05
"""Seconds between checks for signals on Windows, where a signal does not end a wait for a lock."""


class Condition(threading.Condition):
    """A condition whose `wait` always takes the lock back, and runs delayed signal handlers.

    `threading.Condition` releases the lock before it enters its `try`.
    """

    _waiters: deque[threading.Lock]
    _is_owned: Callable[[], bool]
    _release_save: Callable[[], object]
    _acquire_restore: Callable[[object], None]

    def wait(self, timeout: float | None = None) -> bool:
        """Release the lock until notified or until `timeout` expires. Return whether notified."""
        if not self._is_owned():
            raise RuntimeError("cannot wait on un-acquired lock")
        waiter = threading.Lock()
        waiter.acquire()
        saved: list[object] = []
        try:
            self._release_for(waiter, saved)
            if sys.platform == "win32" and threading.get_ident() == threading.main_thread().ident:
                return _acquire_in_slices(waiter, inf if timeout is None else timeout)
            return waiter.acquire(True, -1 if timeout is None else max(timeout, 0))
        finally:
            if saved:
                self._acquire_restore(saved[0])
            if waiter in self._waiters:
                self._waiters.remove(waiter)

    @uninterruptible
    def _release_for(self, waiter: threading.Lock, saved: list[object]) -> None:
        self._waiters.append(waiter)
        saved += map(call, [self._release_save])  # stored before any exception can arrive


def _acquire_in_slices(lock: threading.Lock, timeout: float) -> bool:
    deadline = monotonic() + timeout
    while timeout > WINDOWS_SLICE:
        if lock.acquire(True, WINDOWS_SLICE):
            return True
        timeout = deadline - monotonic()
    return lock.acquire(True, max(timeout, 0))
