"""Tracks every `pika.Connection`, which sends from its own thread since pika 1.5.

Right after a publish, that thread may not have written anything yet, so the test kit waits for it
before it answers a query. The test kit also closes the two sockets that wake the thread. pika
leaves them to the garbage collector, which can cause a ResourceWarning at any time.
"""

from __future__ import annotations

import os
import sys
import threading
from functools import wraps
from typing import Any

from ...common.green import join_thread
from ..patches.installer import Function, install
from .deadline import Deadline

MODULE = "pika.adapters.thread_safe_connection"
LOOP_ITERATIONS = 2
"""The loop iterations needed to send: the first picks up the data, and the second writes it."""

_tracked: list[Any] = []
"""Connections whose loops are still open. Strong references prevent a ResourceWarning."""
if hasattr(os, "register_at_fork"):
    # A child shares its parent's poller, so it must not unregister the parent's sockets.
    os.register_at_fork(after_in_child=_tracked.clear)


def track_connections(holder: object) -> None:
    """Track each `pika.Connection` that this process creates, until `holder` is released."""
    if MODULE in sys.modules:
        install(holder, [(sys.modules[MODULE].Connection, "__init__", _wrap_init)])


def _wrap_init(real: Function) -> Function:
    @wraps(real)
    def init(self: Any, *args: Any, **kwargs: Any) -> None:
        close_loops()  # of earlier connections, so that they do not accumulate
        try:
            real(self, *args, **kwargs)
        finally:
            _tracked.append(self)

    return init


def wait_until_sent(timeout: float) -> None:
    """Block until all tracked connections have written their pending data.

    Returns after `timeout` seconds at the latest, because a blocking callback can stall a
    connection.
    """
    deadline = Deadline(timeout)
    for connection in _tracked[:]:
        if threading.current_thread() is not getattr(connection, "_ioloop_thread", None):
            _wait_for_loop(connection, deadline)


def _wait_for_loop(connection: Any, deadline: Deadline) -> None:
    for _ in range(LOOP_ITERATIONS):
        ran = threading.Event()
        try:
            connection.add_callback_threadsafe(ran.set)
        except Exception:  # noqa: BLE001 -- a closed connection raises its close reason
            return
        while not ran.wait(0.05):
            if connection.is_closed or not deadline.remaining:
                return


def close_loops(timeout: float = 0) -> None:
    """Close the I/O loops of connections that have ended or that end within `timeout` seconds."""
    deadline = Deadline(timeout)
    for connection in _tracked[:]:
        thread = getattr(connection, "_ioloop_thread", None)
        if thread is not None and thread.ident is not None:
            join_thread(thread, deadline.remaining)
            if thread.is_alive():
                continue
        try:
            _tracked.remove(connection)
        except ValueError:  # another thread is closing it
            continue
        inner = getattr(connection, "_connection", None)
        if inner is not None:
            inner.ioloop.close()
