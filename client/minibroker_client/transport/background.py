"""The background thread that maintains socket connections.

It sends heartbeats, flushes incomplete batches, detects dead brokers, and reads confirms while the
application is busy. One thread runs for as long as there are connections. A forked child starts its
own.
"""

from __future__ import annotations

import atexit
import logging
import os
import sys
import threading
import time
import weakref
from contextlib import suppress
from typing import Protocol

from minibroker.common.real_time import monotonic

logger = logging.getLogger(__name__)
TICK = 0.002
"""Seconds between polls while there is activity."""
CALM = 0.25
"""Seconds without activity after which the thread sleeps until it is woken or a poll is due."""


class AttendedConnection(Protocol):
    """A connection that the background thread polls."""

    def attend(self, now: float) -> bool:
        """Do the work that is due at the monotonic time `now`, and return whether there was any."""
        ...

    def due(self) -> float:
        """Return the monotonic time at which the next poll is due."""
        ...

    def leave(self) -> None:
        """Send all pending data, because the process is exiting."""

    def forked(self) -> None:
        """Detach from the connection in a forked child, leaving it to the parent."""


class Background:
    """Polls connections in a thread. Thread-safe, and safe to call from a signal handler."""

    def __init__(self) -> None:
        self.awake = False
        """Whether the thread will poll all connections within `POLL_INTERVAL` without a wake-up."""
        self._lock = threading.RLock()
        self._asleep = _held_lock()
        """Released to wake the thread. Not an `Event`, whose lock could be held by the code that a
        signal handler has interrupted.
        """
        self._thread: threading.Thread | None = None
        self._attended: weakref.WeakSet[AttendedConnection] = weakref.WeakSet()
        self._children_leave = False

    def add(self, connection: AttendedConnection) -> None:
        """Start polling a connection, which is held by weak reference."""
        with self._lock:
            self._attended.add(connection)
            if self._thread is None:
                self._asleep = _held_lock()  # eventlet or gevent may have patched locks by now
                self._thread = threading.Thread(
                    target=self._run, name="minibroker-background", daemon=True
                )
                self._thread.start()
        self._leave_with_children()
        self.wake()

    def remove(self, connection: AttendedConnection) -> None:
        """Stop polling a connection."""
        with self._lock:
            self._attended.discard(connection)
        self.wake()

    def wake(self) -> None:
        """Wake the thread, so that it polls all connections."""
        with suppress(RuntimeError):  # already awake or woken
            self._asleep.release()

    def _run(self) -> None:
        calm_from = 0.0
        while True:
            now = monotonic()
            if self._look(now):
                calm_from = now + CALM
            self.awake = now < calm_from
            if self.awake:
                time.sleep(TICK)
                continue
            # A writer that still saw `awake` as True did not wake the thread, so poll once more.
            if self._look(now):
                continue
            with self._lock:
                due = min((each.due() for each in self._attended), default=None)
                if due is None:
                    self._thread = None
                    return
            if self._asleep.acquire(timeout=min(max(0.0, due - now), 3600.0)):
                calm_from = monotonic() + CALM

    def _look(self, now: float) -> bool:
        with self._lock:
            attended = list(self._attended)
        busy = False
        for each in attended:
            try:
                busy |= each.attend(now)
            except Exception:  # keep polling the other connections
                logger.exception("background poll of %r failed", each)
        return busy

    def leave(self) -> None:
        """Send the pending data of all connections, because the process is exiting."""
        for each in list(self._attended):
            with suppress(Exception):
                each.leave()

    def _leave_with_children(self) -> None:
        """Also flush at the exit of a `multiprocessing` child, which skips `atexit` handlers."""
        util = sys.modules.get("multiprocessing.util")
        if util is not None and not self._children_leave:
            self._children_leave = True
            util.Finalize(None, self.leave, exitpriority=0)

    def forked(self) -> None:
        """Reset the state in a forked child, which has neither the thread nor the connections."""
        attended = list(self._attended)
        self.__init__()  # type: ignore[misc]  # a parent's thread may have held the locks
        for each in attended:
            each.forked()


def _held_lock() -> threading.Lock:
    lock = threading.Lock()
    lock.acquire()
    return lock


background = Background()
if hasattr(os, "register_at_fork"):  # not on platforms without fork
    os.register_at_fork(after_in_child=background.forked)
atexit.register(background.leave)
