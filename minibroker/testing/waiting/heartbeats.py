"""Heartbeats of a test broker, which follow real time regardless of the broker's clock.

A client expects heartbeats even while the clock is stopped, and it cannot send its own fast enough
when the clock jumps by half an hour.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from weakref import WeakKeyDictionary

from ...common.real_time import monotonic
from ...model.connection import Connection
from ...server import HostedServer, Server
from ...server.protocol import ServerConnection, SocketOwner, server_connection_of
from ..patches.origins import UNKNOWN
from .unread_bytes import WatchedSocket

SERVER_REPLY_TIMEOUT = 5.0
"""Seconds to wait for a server's reply."""
HEARTBEAT_INTERVAL = 0.1
"""Seconds of real time between heartbeats.

No client can request more than one per second. However, Celery only checks for pending acks and for
shutdown when data arrives, or else after up to ten seconds. A client that is blocked in a
read gets them at the negotiated interval. So do the clients of other protocols: stomp.py loses a
frame that follows two unread heartbeats.
"""

_last_sent: WeakKeyDictionary[object, float] = WeakKeyDictionary()


def send_heartbeats(server: Server, interval: float = HEARTBEAT_INTERVAL) -> None:
    """Send heartbeats now, and periodically in real time, to all clients that requested them.

    Connections that are still in the handshake are skipped, because aiormq accepts only the
    expected reply there. Call in the server's event loop.
    """
    now = monotonic()
    with server.broker._model.lock:
        for each in _clients(server):
            half_interval = each.heartbeats._half_interval
            if not half_interval or each.model is None:
                continue
            each.heartbeats.sent = True  # so the broker's clock sends no additional heartbeats
            is_paced = each.peer.protocol != "amqp091" or _may_be_reading(each.owner, each.model)
            if not is_paced or now - _last_sent.setdefault(each, now) >= half_interval / 1000:
                each._send_heartbeat()
                _last_sent[each] = now
    server.loop.call_later(interval, send_heartbeats, server, interval)


def _clients(server: Server) -> list[ServerConnection]:
    """Return a server's clients and the broker's WebSocket clients. Thread-safe."""
    model = server.broker._model
    with model.lock:
        served = filter(None, map(server_connection_of, model.connections()))
        on_websockets = [each for each in served if not isinstance(each.owner, WatchedSocket)]
    return [each.protocol for each in list(server.connections)] + on_websockets


def _may_be_reading(socket: SocketOwner, connection: Connection) -> bool:
    """Return whether to spare a client: py-amqp restarts a read's timeout at every frame."""
    if isinstance(socket, WatchedSocket):
        if (client := socket.client) is not None:
            return client.is_receiving
        if socket.origin is not UNKNOWN:  # a supervised process; only Celery needs them there
            held = (entry for each in connection.channels for entry in each._unacked.values())
            return not any("task" in each.message.headers for each in islice(held, 1))
    return not any(each._unacked for each in connection.channels)


def _is_half_open(client: ServerConnection) -> bool:
    return isinstance(client.owner, WatchedSocket) and client.owner.half_open


def mark_clients_alive(server: HostedServer) -> None:
    """Treat heartbeats as just exchanged with all clients but half-open ones. Thread-safe."""
    for each in _clients(server._server):
        if not _is_half_open(each):
            each.heartbeats.received = each.heartbeats.sent = True


@contextmanager
def heartbeat_checks_suspended(server: HostedServer) -> Iterator[None]:
    """Suspend heartbeat timeouts within a `with` block. Do not call in the server's event loop."""
    clients = server._call_in_loop(_clients, SERVER_REPLY_TIMEOUT)
    protocols = [each for each in clients if not _is_half_open(each)]
    suspended = [each for each in protocols if not each.heartbeats.paused]
    for each in suspended:
        each.heartbeats.paused = True
    try:
        yield
    finally:
        for each in suspended:
            # A connection stays exempt while the server is not reading from it.
            each.heartbeats.paused = each.held is not None
