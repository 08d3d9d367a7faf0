"""Heartbeats of a test broker, which follow real time regardless of the broker's clock.

A client expects heartbeats even while the clock is stopped, and it cannot send its own fast enough
when the clock jumps by half an hour.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ...server import HostedServer, Server
from .unread_bytes import clients_of, is_half_open

ANSWER = 5.0
"""Seconds to wait for a server's reply."""
EVERY = 0.1
"""Seconds of real time between heartbeats.

No client can request more than one per second. However, Celery only checks for pending acks and for
shutdown when data arrives, or else after up to ten seconds.
"""


def keep_beating(server: Server, every: float = EVERY) -> None:
    """Send heartbeats now, and periodically in real time, to all clients that requested them.

    Connections that are still in the handshake are skipped, because aiormq accepts only the
    expected reply there. Call in the server's event loop.
    """
    with server.broker.model.lock:
        for each in server.connections:
            if each.protocol.heartbeats._half_interval and each.protocol.model is not None:
                each.protocol._send_heartbeat()
    server.loop.call_later(every, keep_beating, server, every)


def hear_all(server: HostedServer) -> None:
    """Treat all clients, except half-open ones, as having just sent a heartbeat. Thread-safe."""
    for each in clients_of([server]):
        if not is_half_open(each):
            each.protocol.heartbeats.received = True


@contextmanager
def excused(server: HostedServer) -> Iterator[None]:
    """Suspend heartbeat timeouts within a `with` block. Do not call in the server's event loop."""
    connections = server.call_in_loop(lambda asked: list(asked.connections), ANSWER)
    protocols = [each.protocol for each in connections if not is_half_open(each)]
    those = [each for each in protocols if not each.heartbeats.paused]
    for each in those:
        each.heartbeats.paused = True
    try:
        yield
    finally:
        for each in those:
            # A connection stays exempt while the server is not reading from it.
            each.heartbeats.paused = each.held is not None
