"""Helpers that read a connection's delivery queue for assertions."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.events import Confirmed
from minibroker.model.queues import Entry

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.testing import TestBroker


def confirms(channel: Channel) -> list[tuple[int, bool]]:
    """Drain the delivery queue, and return (tag, ok) for each confirm."""
    found = [item for item in drained(channel) if isinstance(item, Confirmed)]
    assert not any(item.multiple for item in found)
    return [(item.tag, item.ok) for item in found]


def drained(channel: Channel) -> list[object]:
    """Remove and return all items in the delivery queue of a channel's connection."""
    outbox = channel.connection.delivery_queue
    items: list[object] = []
    while outbox:
        items.append(outbox.popleft())
    return items


def deliveries(channel: Channel) -> list[Entry]:
    """Drain the delivery queue, and return its deliveries."""
    return [item for item in drained(channel) if isinstance(item, Entry)]


def bodies(broker: TestBroker, queue: str = "q") -> list[bytes]:
    """Return the bodies of a queue's ready messages."""
    return [message.raw for message in broker.messages(queue)]
