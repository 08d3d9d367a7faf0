"""Human-readable names of connections, channels, consumers, queues and exchanges."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from ..jobs.names import WORKER_TAG_PREFIX

if TYPE_CHECKING:
    from .channel import Channel
    from .connection import Connection
    from .queues import Consumer

MAX_STORED_TEXT = 1000
"""The number of characters that are stored of an error or an invalid name."""


class Receiver(NamedTuple):
    """A consumer as the message history describes it."""

    delivery_text: str
    no_ack: bool
    is_worker: bool = False


def storable_text(text: str) -> str:
    """Return a text that may quote any input, cut to a bounded length and encodable as UTF-8."""
    return text[:MAX_STORED_TEXT].encode(errors="replace").decode()


def describe_exchange(name: str) -> str:
    """Return "exchange 'name'", or "the default exchange" for the empty name."""
    return f"exchange {name!r}" if name else "the default exchange"


def describe_queues(names: Sequence[str]) -> str:
    """Return "queue 'a'" or "queues 'a', 'b'", or an empty string if there are no names."""
    if not names:
        return ""
    word = "queue" if len(names) == 1 else "queues"
    return f"{word} {', '.join(map(repr, names))}"


def describe_connection(connection: Connection) -> str:
    """Describe a connection by its name, followed by its client's name in parentheses, if any."""
    name = connection.name
    if name.startswith("("):  # only a test broker numbers its network connections
        return f"{connection._address.partition(' -> ')[0]} {name}"
    return name or f"a connection of {connection.user}"


def describe_channel(channel: Channel) -> str:
    """Describe a channel by its number and its connection."""
    connection = channel.connection
    if not connection.name and not connection._listed:
        return f"user {connection.user!r} over the HTTP API"
    return f"channel {channel.number} of {describe_connection(connection)}"


def describe_channel_briefly(channel: Channel) -> str:
    """Describe a channel without the client's name, for a text that has already mentioned it."""
    return describe_channel(channel).partition(" (")[0]


def describe_consumer(consumer: Consumer) -> str:
    """Describe a consumer by its tag and its channel."""
    return f"consumer {consumer.tag!r} on {describe_channel(consumer.channel)}"


def receiver_of(consumer: Consumer) -> Receiver:
    """Describe a consumer's deliveries for the message history."""
    text = f"delivered from queue {consumer.queue.name!r} to {describe_consumer(consumer)}"
    is_worker = consumer.tag.startswith(WORKER_TAG_PREFIX)
    return Receiver(f"{text} (auto-ack)" if consumer.no_ack else text, consumer.no_ack, is_worker)
