"""The choice of the thread that reads a blocking connection's socket."""

from __future__ import annotations

import threading
from collections import deque


class ReaderLock:
    """A lock that lets one thread read while the other threads wait for it to finish.

    It is reentrant, so a signal handler shares the lock of the thread that it interrupts.
    """

    __slots__ = ("_lock", "_waiters", "releases")

    def __init__(self) -> None:
        self.releases = 0
        """The number of releases so far. Read this before checking the awaited condition."""
        self._lock = threading.RLock()
        self._waiters: deque[threading.Lock] = deque()

    def try_acquire(self) -> bool:
        """Try to become the reader, without blocking. On success, the caller must `release`."""
        return self._lock.acquire(False)

    def release(self) -> None:
        """Release the lock and wake all waiters, so that they can check for new data."""
        self.releases += 1
        self._lock.release()
        others = self._waiters
        while others:
            try:
                others.popleft().release()
            except IndexError:  # another thread woke the last waiter
                return

    def wait(self, seen: int, seconds: float) -> None:
        """Wait up to `seconds` for a release, unless one has happened since the count `seen`."""
        woken = threading.Lock()
        woken.acquire()
        self._waiters.append(woken)
        if self.try_acquire():  # there is no reader that could wake this thread
            self.release()
        elif self.releases == seen:
            woken.acquire(timeout=max(0.0, seconds))
