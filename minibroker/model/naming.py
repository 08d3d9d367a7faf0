"""Human-readable names of connections, channels, consumers, queues and exchanges."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .channel import Channel
    from .connection import Connection
    from .queues import Consumer


def exchange_name(name: str) -> str:
    """Return "exchange 'name'", or "the default exchange" for the empty name."""
    return f"exchange {name!r}" if name else "the default exchange"


def queue_names(names: Sequence[str]) -> str:
    """Return "queue 'a'" or "queues 'a', 'b'", or an empty string if there are no names."""
    if not names:
        return ""
    word = "queue" if len(names) == 1 else "queues"
    return f"{word} {', '.join(map(repr, names))}"


def name_of_connection(connection: Connection) -> str:
    """Return the connection's display name, or a description by user if it has none."""
    return connection.name or f"a connection of {connection.user}"


def name_of_channel(channel: Channel) -> str:
    """Describe a channel by its number and its connection."""
    return f"channel {channel.number} of {name_of_connection(channel.connection)}"


def number_of_channel(channel: Channel) -> str:
    """Describe a channel without the client's name, for a text that has already mentioned it."""
    return (
        f"channel {channel.number} of {name_of_connection(channel.connection).partition(' (')[0]}"
    )


def name_of_consumer(consumer: Consumer) -> str:
    """Describe a consumer by its tag and its channel."""
    return f"consumer {consumer.tag!r} on {name_of_channel(consumer.channel)}"
