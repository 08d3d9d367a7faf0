"""The address at which a process finds the broker, and the addresses of its connections."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from urllib.parse import urlsplit

from ..model.broker_model import BrokerModel
from ..server.protocol import server_connection_of

type Subscriptions = Iterable[tuple[int, int, Collection[str]]]
"""For each TCP connection: the client's port, the broker's port, and the consumed queues."""


def address_variables(url: str) -> dict[str, str]:
    """Return the environment variables for a broker's AMQP URL."""
    # A URL without a path is the only form that all clients read as the virtual host `/`.
    url, parts = url.removesuffix("/%2F"), urlsplit(url)
    found = {"RABBITMQ_HOST": parts.hostname, "RABBITMQ_PORT": parts.port}
    return {"AMQP_URL": url, "RABBITMQ_URL": url} | {k: str(v) for k, v in found.items() if v}


def subscriptions_of(model: BrokerModel) -> Subscriptions:
    """Return the TCP connections of a broker. Thread-safe."""
    found = []
    with model.lock:
        for each in model.connections():
            client = server_connection_of(each)
            if client is not None and client.peer.address and client.peer.own_address:
                queues = [it.queue.name for one in each.channels for it in one.consumers.values()]
                found.append((client.peer.address[1], client.peer.own_address[1], queues))
    return found
