"""Heartbeats of a test broker, which follow real time regardless of the broker's clock.

A client expects heartbeats even while the clock is stopped, and it cannot send its own fast enough
when the clock jumps by half an hour.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ...server import HostedServer, Server
from .unread_bytes import clients_of, is_half_open

SERVER_REPLY_TIMEOUT = 5.0
"""Seconds to wait for a server's reply."""
HEARTBEAT_INTERVAL = 0.1
"""Seconds of real time between heartbeats.

No client can request more than one per second. However, Celery only checks for pending acks and for
shutdown when data arrives, or else after up to ten seconds.
"""


def send_heartbeats(server: Server, interval: float = HEARTBEAT_INTERVAL) -> None:
    """Send heartbeats now, and periodically in real time, to all clients that requested them.

    Connections that are still in the handshake are skipped, because aiormq accepts only the
    expected reply there. Call in the server's event loop.
    """
    with server.broker._model.lock:
        for each in server.connections:
            if each.protocol.heartbeats._half_interval and each.protocol.model is not None:
                each.protocol._send_heartbeat()
    server.loop.call_later(interval, send_heartbeats, server, interval)


def mark_clients_alive(server: HostedServer) -> None:
    """Treat all clients, except half-open ones, as having just sent a heartbeat. Thread-safe."""
    for each in clients_of([server]):
        if not is_half_open(each):
            each.protocol.heartbeats.received = True


@contextmanager
def heartbeat_checks_suspended(server: HostedServer) -> Iterator[None]:
    """Suspend heartbeat timeouts within a `with` block. Do not call in the server's event loop."""
    connections = server._call_in_loop(lambda asked: list(asked.connections), SERVER_REPLY_TIMEOUT)
    protocols = [each.protocol for each in connections if not is_half_open(each)]
    suspended = [each for each in protocols if not each.heartbeats.paused]
    for each in suspended:
        each.heartbeats.paused = True
    try:
        yield
    finally:
        for each in suspended:
            # A connection stays exempt while the server is not reading from it.
            each.heartbeats.paused = each.held is not None
