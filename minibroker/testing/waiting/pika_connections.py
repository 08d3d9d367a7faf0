"""Keeps track of each `pika.Connection`, which since pika 1.5 sends from a thread of its own.

Right after a publish that thread may not have written anything yet, so the kit waits for it before
it answers a question. The kit also closes the two sockets that wake the thread: pika leaves them to
the garbage collector, which can cause a ResourceWarning at any time.
"""

from __future__ import annotations

import os
import sys
import threading
from functools import cache, wraps
from typing import Any

from .deadline import Deadline

MODULE = "pika.adapters.thread_safe_connection"
TURNS = 2
"""Of a connection's loop: in the first it takes what it is to send, in the next it writes that."""

_made: list[Any] = []
"""Connections whose loops are not closed yet. They are held: the collector would warn of them."""


def track_connections() -> None:
    """From now on know each `pika.Connection` that this process makes. Twice does nothing."""
    if MODULE in sys.modules:
        _track(sys.modules[MODULE].Connection)


@cache
def _track(kind: Any) -> None:
    begin = kind.__init__

    @wraps(begin)
    def first(self: Any, *args: Any, **kwargs: Any) -> None:
        close_loops()  # of those before it, so that none are kept for long
        try:
            begin(self, *args, **kwargs)
        finally:
            _made.append(self)

    kind.__init__ = first
    if hasattr(os, "register_at_fork"):
        # A child shares the poller of its parent, which must not hear that a socket is closed.
        os.register_at_fork(after_in_child=_made.clear)


def wait_until_sent(patience: float) -> None:
    """Return when the connections have written what they were told to send.

    After `patience` seconds in any case: one that has a callback that waits cannot go on.
    """
    deadline = Deadline(patience)
    for connection in _made[:]:
        if threading.current_thread() is not getattr(connection, "_ioloop_thread", None):
            _turn(connection, deadline)


def _turn(connection: Any, deadline: Deadline) -> None:
    for _ in range(TURNS):
        turned = threading.Event()
        try:
            connection.add_callback_threadsafe(turned.set)
        except Exception:  # noqa: BLE001 -- it is closed, and raises whatever the reason was
            return
        while not turned.wait(0.05):
            if connection.is_closed or not deadline.left:
                return


def close_loops(patience: float = 0) -> None:
    """Close what connections that have ended leave open; those that end within so many seconds,
    too.
    """
    deadline = Deadline(patience)
    for connection in _made[:]:
        thread = getattr(connection, "_ioloop_thread", None)
        if thread is not None and thread.ident is not None:
            thread.join(deadline.left)
            if thread.is_alive():
                continue
        try:
            _made.remove(connection)
        except ValueError:  # another thread closes it
            continue
        inner = getattr(connection, "_connection", None)
        if inner is not None:
            inner.ioloop.close()
