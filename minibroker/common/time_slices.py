"""Fair use of the broker lock: long operations run in time slices, and busy threads yield."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Protocol

from .real_time import monotonic

SLICE_SECONDS = 0.002
"""The approximate time, in seconds, for which one slice holds the lock."""
PAUSE = 0.0001
"""The minimum pause between slices, in seconds.

A lock that is released and immediately reacquired is not handed to a waiting thread.
"""
YIELD_ATTEMPTS = 4
"""The number of times `yield_and_acquire` yields to other threads before it blocks on the lock."""


class Acquirable(Protocol):
    """A lock that can be acquired with or without blocking."""

    def acquire(self, blocking: bool = True) -> bool:
        """Acquire the lock, and return whether that succeeded."""
        ...


def yield_and_acquire(lock: Acquirable) -> None:
    """Acquire a contended lock, first yielding a few times so that its holder can finish.

    A thread that blocks on the lock acquires it without holding the GIL, and so stalls the thread
    that does hold the GIL. With several busy threads, every message would then cost a thread
    switch.

    A caller tries `lock.acquire(False)` first, and must do so *inside* the `try` whose `finally`
    releases the lock. Then no exception can leak the lock, as with a `with` statement.
    """
    for _ in range(YIELD_ATTEMPTS):
        time.sleep(0)
        if lock.acquire(False):
            return
    lock.acquire()


def run_in_slices(
    lock: AbstractContextManager[object],
    step: Callable[[], bool],
    between: Callable[[], None] = lambda: None,
) -> None:
    """Call `step` with the lock held until it returns False, releasing the lock periodically.

    `between` is called without the lock after each time slice.
    """
    more = True
    while more:
        with lock:
            end = monotonic() + SLICE_SECONDS
            while more and monotonic() < end:
                more = step()
        between()
        if more:
            time.sleep(PAUSE)
