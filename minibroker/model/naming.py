"""How connections, channels, consumers and exchanges are called in texts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .channel import Channel
    from .connection import Connection
    from .queues import Consumer


def exchange_name(name: str) -> str:
    """An exchange, by its name."""
    return f"exchange {name!r}" if name else "the default exchange"


def queue_names(names: Sequence[str]) -> str:
    """Queues, by their names; empty for none."""
    if not names:
        return ""
    word = "queue" if len(names) == 1 else "queues"
    return f"{word} {', '.join(map(repr, names))}"


def name_of_connection(connection: Connection) -> str:
    """A connection, by its number and how its client calls itself."""
    return connection.name or f"a connection of {connection.user}"


def name_of_channel(channel: Channel) -> str:
    """A channel, by its number and its connection."""
    return f"channel {channel.number} of {name_of_connection(channel.connection)}"


def number_of_channel(channel: Channel) -> str:
    """A channel by numbers alone, for a text that has named it before."""
    return (
        f"channel {channel.number} of {name_of_connection(channel.connection).partition(' (')[0]}"
    )


def name_of_consumer(consumer: Consumer) -> str:
    """A consumer, by its tag and its channel."""
    return f"consumer {consumer.tag!r} on {name_of_channel(consumer.channel)}"
