"""The thread that does for connections over sockets what nobody who uses them waits for.

It sends heartbeats, and what may be sent together with more that did not come; it finds brokers
that are gone, and reads confirms while the application does something else. There is one thread as
long as there are connections; a forked child begins anew.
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
"""Seconds between two looks while something is going on."""
CALM = 0.25
"""Seconds without anything to do after which it sleeps until it is woken."""


class AttendedConnection(Protocol):
    """A connection that is looked after."""

    def attend(self, now: float) -> bool:
        """Do what is due at a time of `time.monotonic`; whether there was something to do."""
        ...

    def due(self) -> float:
        """When it has to be looked at next, a time of `time.monotonic`."""
        ...

    def leave(self) -> None:
        """The process ends: send what is to be sent."""

    def forked(self) -> None:
        """In a forked child the connection is the parent's."""


class Background:
    """Looks after connections. Thread-safe, and a signal handler may call it at any moment."""

    def __init__(self) -> None:
        self.awake = False
        """Whether it looks at everything within a tick, without being woken."""
        self._lock = threading.RLock()
        self._asleep = _held_lock()
        """Released to wake it: the lock of an Event could be held by whom a signal handler has
        interrupted."""
        self._thread: threading.Thread | None = None
        self._attended: weakref.WeakSet[AttendedConnection] = weakref.WeakSet()
        self._children_leave = False

    def add(self, connection: AttendedConnection) -> None:
        """Look after a connection from now on, as long as it lives."""
        with self._lock:
            self._attended.add(connection)
            if self._thread is None:
                self._asleep = _held_lock()  # eventlet and gevent may have other locks by now
                self._thread = threading.Thread(
                    target=self._run, name="minibroker-background", daemon=True
                )
                self._thread.start()
        self._leave_with_children()
        self.wake()

    def remove(self, connection: AttendedConnection) -> None:
        """Do not look after it any more."""
        with self._lock:
            self._attended.discard(connection)
        self.wake()

    def wake(self) -> None:
        """There is something to do."""
        with suppress(RuntimeError):  # it is awake, or woken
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
            # Whoever wrote before `awake` was False relied on it: look once more.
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
            except Exception:  # the others are looked after all the same
                logger.exception("looking after %r", each)
        return busy

    def leave(self) -> None:
        """The process ends."""
        for each in list(self._attended):
            with suppress(Exception):
                each.leave()

    def _leave_with_children(self) -> None:
        """`multiprocessing` ends its children without what `atexit` calls, but not without this."""
        util = sys.modules.get("multiprocessing.util")
        if util is not None and not self._children_leave:
            self._children_leave = True
            util.Finalize(None, self.leave, exitpriority=0)

    def forked(self) -> None:
        """In a forked child the connections are the parent's, and the thread is not there."""
        attended = list(self._attended)
        self.__init__()  # type: ignore[misc]  # the locks may be held for ever by who is not here
        for each in attended:
            each.forked()


def _held_lock() -> threading.Lock:
    lock = threading.Lock()
    lock.acquire()
    return lock


background = Background()
if hasattr(os, "register_at_fork"):  # not where there is no fork
    os.register_at_fork(after_in_child=background.forked)
atexit.register(background.leave)
