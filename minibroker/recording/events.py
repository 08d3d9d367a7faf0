"""The events observed on connections between clients and a broker.

All events start with the fields of `Event`. An operation that the broker must confirm is reported
once the broker has confirmed it. Do not modify events: several listeners may receive the same
object.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Literal

from ..wire.fields import Table
from ..wire.properties import Properties

__all__ = [
    "KINDS",
    "Blocked",
    "Bound",
    "Cancelled",
    "Closed",
    "Confirmed",
    "Consuming",
    "Delivered",
    "Event",
    "ExchangeDeclared",
    "ExchangeDeleted",
    "NotRecorded",
    "Opened",
    "Origin",
    "Published",
    "QueueDeclared",
    "QueueDeleted",
    "QueuePurged",
    "Recovered",
    "Returned",
    "Selected",
    "Sender",
    "Settled",
    "Transacted",
    "Unblocked",
    "Unbound",
]

type Sender = Literal["client", "server"]
type Origin = tuple[int, int, Sender, float, str]
"""The fields of `Event`, which come first in every event."""
MAX_BODY_SIZE = 512 << 20
"""The size of the largest body that is recorded, in bytes. It is RabbitMQ's hard limit."""


@dataclass(slots=True)
class Event:
    """The base class of all recorded events.

    Args:
        connection: The connection number.
        channel: The channel number.
        sender: The side that caused the event.
        at: The time of the event.
        vhost: The virtual host.
    """

    connection: int
    """The connection number, counted from 1 in the order of acceptance."""
    channel: int
    """The channel number; 0 is the connection itself."""
    sender: Sender
    """The side that caused the event: `"client"` or `"server"`."""
    at: float
    """Milliseconds since the recording began."""
    vhost: str
    """The virtual host, or an empty string until the connection has opened one."""


@dataclass(slots=True)
class Opened(Event):
    """A connection (channel 0) or a channel was opened."""

    client: str = ""
    """The client's connection name or product name; empty for a channel."""


@dataclass(slots=True)
class Closed(Event):
    """A connection (channel 0) or a channel was closed by `sender`.

    `code` is the AMQP reply code, or 0 if the socket closed without one. `method` is the method
    that failed, such as "basic.publish", or empty.
    """

    code: int
    text: str
    method: str = ""


@dataclass(slots=True)
class NotRecorded(Event):
    """Recording of this connection stopped. The connection itself is not affected."""

    reason: str


@dataclass(slots=True)
class ExchangeDeclared(Event):
    """An exchange was declared, or only checked for existence if `passive` is set."""

    exchange: str
    type: str
    durable: bool
    auto_delete: bool
    internal: bool
    arguments: Table
    passive: bool


@dataclass(slots=True)
class QueueDeclared(Event):
    """A queue was declared, or only checked for existence if `passive` is set.

    `queue`, `messages` and `consumers` come from the broker's reply. The counts are 0 with
    `nowait`.
    """

    queue: str
    durable: bool
    exclusive: bool
    auto_delete: bool
    arguments: Table
    passive: bool
    server_named: bool
    messages: int = 0
    consumers: int = 0


@dataclass(slots=True)
class Bound(Event):
    """The exchange `source` was bound to `destination`, a queue or another exchange."""

    source: str
    destination: str
    to_queue: bool
    routing_key: str
    arguments: Table


@dataclass(slots=True)
class Unbound(Event):
    """A binding was removed."""

    source: str
    destination: str
    to_queue: bool
    routing_key: str
    arguments: Table


@dataclass(slots=True)
class ExchangeDeleted(Event):
    """An exchange was deleted."""

    exchange: str


@dataclass(slots=True)
class QueueDeleted(Event):
    """A queue was deleted. `messages` is the number of messages that it held."""

    queue: str
    messages: int = 0


@dataclass(slots=True)
class QueuePurged(Event):
    """A queue was purged. `messages` is the number of messages removed."""

    queue: str
    messages: int = 0


@dataclass(slots=True)
class Consuming(Event):
    """A consumer was started."""

    queue: str
    consumer_tag: str
    no_ack: bool
    exclusive: bool
    arguments: Table


@dataclass(slots=True)
class Cancelled(Event):
    """A consumer was cancelled by its client or by the broker."""

    consumer_tag: str


@dataclass(slots=True)
class Selected(Event):
    """A channel was switched to confirm mode or transaction mode."""

    mode: Literal["confirm", "tx"]


@dataclass(slots=True)
class Transacted(Event):
    """The client requested a commit or rollback, which also starts the next transaction."""

    outcome: Literal["commit", "rollback"]


@dataclass(slots=True)
class Published(Event):
    """A message was published.

    `number` is the sequence number of its confirm, or 0 without confirms. `size` is the body size
    in bytes. `body` is `None` if bodies are not recorded.
    """

    exchange: str
    routing_key: str
    mandatory: bool
    number: int
    size: int
    properties: Properties = field(repr=False)
    body: bytes | None = field(repr=False)


@dataclass(slots=True)
class Confirmed(Event):
    """The broker acked a publish, or nacked it if `accepted` is false.

    With `multiple`, this covers all publishes up to `number`, or all of them if `number` is 0.
    """

    number: int
    multiple: bool
    accepted: bool


@dataclass(slots=True)
class Returned(Event):
    """A mandatory message was returned."""

    exchange: str
    routing_key: str
    code: int
    text: str
    size: int
    message_id: str = ""
    properties: Properties | None = field(default=None, repr=False)
    body: bytes | None = field(default=None, repr=False)


@dataclass(slots=True)
class Delivered(Event):
    """A message was delivered to a consumer, or fetched (then `consumer_tag` is empty).

    `queue` is empty if the start of the consumer was not recorded. With `no_ack`, the delivery is
    already settled.
    """

    queue: str
    consumer_tag: str
    delivery_tag: int
    redelivered: bool
    exchange: str
    routing_key: str
    size: int
    message_id: str = ""
    properties: Properties | None = field(default=None, repr=False)
    body: bytes | None = field(default=None, repr=False)
    no_ack: bool = False


@dataclass(slots=True)
class Settled(Event):
    """A client acked, nacked or rejected a delivery.

    With `multiple`, this covers all deliveries up to `delivery_tag`, or all of them if the tag is
    0.
    """

    delivery_tag: int
    multiple: bool
    outcome: Literal["ack", "nack", "reject"]
    requeue: bool


@dataclass(slots=True)
class Recovered(Event):
    """A client sent `basic.recover` to have all unacked deliveries of its channel redelivered."""

    requeue: bool


@dataclass(slots=True)
class Blocked(Event):
    """The broker blocked the connection and stopped reading its publishes."""

    reason: str


@dataclass(slots=True)
class Unblocked(Event):
    """The broker unblocked the connection and reads its publishes again."""


KINDS: dict[str, type[Event]] = {
    re.sub(r"\B([A-Z])", r"-\1", kind.__name__).lower(): kind for kind in Event.__subclasses__()
}
"""The event classes by their names in a trace."""
