"""Tracks every `pika.Connection`, which sends from its own thread since pika 1.5.

Right after a publish, that thread may not have written anything yet, so the test kit waits for it
before it answers a query. The test kit also closes the two sockets that wake the thread. pika
leaves them to the garbage collector, which can cause a ResourceWarning at any time.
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
"""The loop iterations needed to send: the first picks up the data, and the second writes it."""

_made: list[Any] = []
"""Connections whose loops are still open. Strong references prevent a ResourceWarning."""


def track_connections() -> None:
    """Start tracking each `pika.Connection` that this process creates. Idempotent."""
    if MODULE in sys.modules:
        _track(sys.modules[MODULE].Connection)


@cache
def _track(kind: Any) -> None:
    begin = kind.__init__

    @wraps(begin)
    def first(self: Any, *args: Any, **kwargs: Any) -> None:
        close_loops()  # of earlier connections, so that they do not accumulate
        try:
            begin(self, *args, **kwargs)
        finally:
            _made.append(self)

    kind.__init__ = first
    if hasattr(os, "register_at_fork"):
        # A child shares its parent's poller, so it must not unregister the parent's sockets.
        os.register_at_fork(after_in_child=_made.clear)


def wait_until_sent(patience: float) -> None:
    """Block until all tracked connections have written their pending data.

    Returns after `timeout` seconds at the latest, because a blocking callback can stall a
    connection.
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
        except Exception:  # noqa: BLE001 -- a closed connection raises its close reason
            return
        while not turned.wait(0.05):
            if connection.is_closed or not deadline.left:
                return


def close_loops(patience: float = 0) -> None:
    """Close the I/O loops of connections that have ended or that end within `timeout` seconds."""
    deadline = Deadline(patience)
    for connection in _made[:]:
        thread = getattr(connection, "_ioloop_thread", None)
        if thread is not None and thread.ident is not None:
            thread.join(deadline.left)
            if thread.is_alive():
                continue
        try:
            _made.remove(connection)
        except ValueError:  # another thread is closing it
            continue
        inner = getattr(connection, "_connection", None)
        if inner is not None:
            inner.ioloop.close()
