"""One sample event of each kind."""

from __future__ import annotations

from minibroker.recording import events
from minibroker.recording.events import Event, Origin
from minibroker.wire.properties import Properties

__all__ = ["CLIENT", "SAMPLES", "published"]

CLIENT: Origin = (1, 2, "client", 12.5, "/")
SERVER: Origin = (1, 2, "server", 12.5, "/")
TABLE = {"x-max-length": 3}


def published(
    exchange: str = "e", key: str = "k", body: bytes | None = b"body", at: float = 12.5,
    properties: Properties | None = None, channel: int = 2, vhost: str = "/",
) -> events.Published:  # fmt: skip
    """Return a `Published` event."""
    return events.Published(
        1, channel, "client", at, vhost, exchange, key, True, 7, len(body or b"1234"),
        properties or Properties(), body,
    )  # fmt: skip


SAMPLES: list[Event] = [
    events.Opened(*CLIENT, "pika"),
    events.Closed(*SERVER, 404, "NOT_FOUND", "basic.publish"),
    events.NotRecorded(*CLIENT, "it is no AMQP"),
    events.ExchangeDeclared(*CLIENT, "e", "topic", True, False, False, TABLE, False),
    events.QueueDeclared(*CLIENT, "q", True, False, True, TABLE, False, True, 1, 2),
    events.Bound(*CLIENT, "e", "q", True, "k", TABLE),
    events.Unbound(*CLIENT, "e", "q", True, "k", TABLE),
    events.ExchangeDeleted(*CLIENT, "e"),
    events.QueueDeleted(*CLIENT, "q", 3),
    events.QueuePurged(*CLIENT, "q", 4),
    events.Consuming(*CLIENT, "q", "t", True, False, TABLE),
    events.Cancelled(*CLIENT, "t"),
    events.Selected(*CLIENT, "confirm"),
    events.Transacted(*CLIENT, "commit"),
    published(properties=Properties(headers={"n": 1}, content_type="text/plain")),
    events.Confirmed(*SERVER, 7, True, False),
    events.Returned(*SERVER, "e", "k", 312, "NO_ROUTE", 4, "m"),
    events.Delivered(*SERVER, "q", "t", 1, False, "e", "k", 4, "m"),
    events.Settled(*CLIENT, 1, True, "nack", True),
    events.Recovered(*CLIENT, True),
    events.Blocked(*SERVER, "low on memory"),
    events.Unblocked(*SERVER),
]
