"""The events that a broker sends to a connection, other than deliveries.

They are not frozen dataclasses, because these take four times as long to create. Applications
import them from `minibroker.events`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..errors import AMQPError

if TYPE_CHECKING:
    from .channel import Channel
    from .message import Message


@dataclass(slots=True)
class Returned:
    """`basic.return`: a mandatory message was unroutable and is returned to its publisher."""

    channel: Channel
    message: Message
    reply_code: int
    """Always 312 (`NO_ROUTE`), as in RabbitMQ."""
    reply_text: str


@dataclass(slots=True)
class Confirmed:
    """A publisher confirm: `basic.ack` if the broker accepted the message, `basic.nack` if not.

    An unroutable mandatory message is returned before it is confirmed.
    """

    channel: Channel
    tag: int
    """The publish sequence number, which starts at 1 after `confirm_select`."""
    multiple: bool
    """Whether the confirm covers all outstanding messages up to and including `tag`."""
    ok: bool
    """False for a nack: a queue with `reject-publish` overflow was full, or the commit failed."""


@dataclass(slots=True)
class Cancelled:
    """`basic.cancel`: the broker cancelled a consumer, for example after deleting its queue."""

    channel: Channel
    """The consumer's channel."""
    consumer_tag: str
    """The tag of the cancelled consumer."""


@dataclass(slots=True)
class ChannelClosed:
    """`channel.close`: the broker closed a channel on its own initiative."""

    channel: Channel
    error: AMQPError
    """The reason, such as `PreconditionFailed` after a consumer timeout."""


@dataclass(slots=True)
class Blocked:
    """`connection.blocked`: publishers are blocked by a memory or disk alarm."""

    reason: str
    """The reason in RabbitMQ's wording, such as "low on memory"."""


@dataclass(slots=True)
class Unblocked:
    """`connection.unblocked`: publishing can resume."""
