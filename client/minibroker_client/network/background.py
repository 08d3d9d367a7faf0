"""The background thread that maintains socket connections.

It sends heartbeats, flushes incomplete batches, detects dead brokers, refreshes tokens, and reads
confirms while the application is busy. One thread runs for as long as there are connections. A
forked child starts its own.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import weakref
from contextlib import suppress
from typing import Protocol

from minibroker.common import exits, threads
from minibroker.common.real_time import monotonic

logger = logging.getLogger(__name__)
POLL_INTERVAL = 0.002
"""Seconds between polls while there is activity."""
IDLE_TIMEOUT = 0.25
"""Seconds without activity after which the thread sleeps until it is woken or a poll is due."""


class PolledConnection(Protocol):
    """A connection that the background thread polls."""

    def poll(self, now: float) -> bool:
        """Do the work that is due at the monotonic time `now`, and return whether there was any."""
        ...

    def next_poll_time(self) -> float:
        """Return the monotonic time at which the next poll is due."""
        ...

    def flush_at_exit(self) -> None:
        """Send all pending data, because the process is exiting."""

    def forked(self) -> None:
        """Detach from the connection in a forked child, leaving it to the parent."""


class BackgroundThread:
    """Polls connections in a thread. Thread-safe, and safe to call from a signal handler.

    Callers hold no lock: an interrupt could leak it, and stop every connection's heartbeats.
    """

    def __init__(self) -> None:
        self.awake = False
        """Whether the thread will poll all connections within `POLL_INTERVAL` without a wake-up."""
        self._running = threading.Lock()
        """Held by the thread that polls. Any further thread exits at once."""
        self._wakeup_lock = _held_lock()
        """Released to wake the thread. Not an `Event`, whose lock could be held by the code that a
        signal handler has interrupted.
        """
        self._connections: weakref.WeakSet[PolledConnection] = weakref.WeakSet()
        self._finalizer_registered = False

    def add(self, connection: PolledConnection) -> None:
        """Start polling a connection, which is held by weak reference."""
        self._connections.add(connection)
        if not self._running.locked():
            thread = threading.Thread(target=self._run, name="minibroker-background", daemon=True)
            with suppress(PythonFinalizationError):  # `flush_at_exit` follows soon
                threads.start(thread)
        self._register_multiprocessing_finalizer()
        self.wake()

    def remove(self, connection: PolledConnection) -> None:
        """Stop polling a connection."""
        self._connections.discard(connection)
        self.wake()

    def wake(self) -> None:
        """Wake the thread, so that it polls all connections."""
        with suppress(RuntimeError):  # already awake or woken
            self._wakeup_lock.release()

    def _run(self) -> None:
        # The loop covers a connection that is added just before the release, and starts no thread.
        while list(self._connections) and self._running.acquire(blocking=False):
            try:
                self._wakeup_lock = _held_lock()  # eventlet or gevent may have patched locks by now
                self._poll_while_connected()
            finally:
                self._running.release()

    def _poll_while_connected(self) -> None:
        idle_at = 0.0
        while True:
            now = monotonic()
            if self._poll_all(now):
                idle_at = now + IDLE_TIMEOUT
            self.awake = now < idle_at
            if self.awake:
                time.sleep(POLL_INTERVAL)
                continue
            # A writer that still saw `awake` as True did not wake the thread, so poll once more.
            if self._poll_all(now):
                continue
            due = min((each.next_poll_time() for each in self._connections), default=None)
            if due is None:
                return
            if self._wakeup_lock.acquire(timeout=min(max(0.0, due - now), 3600.0)):
                idle_at = monotonic() + IDLE_TIMEOUT

    def _poll_all(self, now: float) -> bool:
        busy = False
        for each in self._connections:
            try:
                busy |= each.poll(now)
            except Exception:  # keep polling the other connections
                logger.exception("background poll of %r failed", each)
        return busy

    def flush_at_exit(self) -> None:
        """Send the pending data of all connections, because the process is exiting."""
        for each in list(self._connections):
            with suppress(Exception):
                each.flush_at_exit()

    def _register_multiprocessing_finalizer(self) -> None:
        """Also flush at the exit of a `multiprocessing` child, which skips `atexit` handlers."""
        util = sys.modules.get("multiprocessing.util")
        if util is not None and not self._finalizer_registered:
            self._finalizer_registered = True
            util.Finalize(None, self.flush_at_exit, exitpriority=0)

    def forked(self) -> None:
        """Reset the state in a forked child, which has neither the thread nor the connections."""
        connections = list(self._connections)
        self.__init__()  # type: ignore[misc]  # a parent's thread may have held the locks
        for each in connections:
            each.forked()


def _held_lock() -> threading.Lock:
    lock = threading.Lock()
    lock.acquire()
    return lock


background = BackgroundThread()
if hasattr(os, "register_at_fork"):  # not on platforms without fork
    os.register_at_fork(after_in_child=background.forked)
exits.at_exit(exits.CONNECTIONS, background.flush_at_exit)
