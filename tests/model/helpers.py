"""Helpers that summarize a connection's deliveries and events, and a queue's ready messages."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.events import Returned
from minibroker.model.queues import Entry

if TYPE_CHECKING:
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.model.message import Message


def take_events(connection: LocalConnection) -> list[object]:
    """Clear the connection's delivery queue and return its deliveries and events."""
    items: list[object] = list(connection.delivery_queue)
    connection.delivery_queue.clear()
    return items


def entries(connection: LocalConnection) -> list[Entry]:
    """Clear the delivery queue and return its deliveries."""
    return [item for item in take_events(connection) if isinstance(item, Entry)]


def delivered(connection: LocalConnection) -> list[str]:
    """Clear the delivery queue and return the delivered bodies as text."""
    return [entry.message.body.decode() for entry in entries(connection)]


def delivered_bodies(connection: LocalConnection) -> list[bytes]:
    """Clear the delivery queue and return the delivered bodies as bytes."""
    return [entry.message.body for entry in entries(connection)]


def returned_bodies(channel: Channel) -> list[bytes]:
    """Clear the delivery queue and return the bodies of the returned messages."""
    return [
        item.message.body for item in take_events(channel.connection) if isinstance(item, Returned)
    ]


def consumer_order(connection: LocalConnection) -> str:
    """Clear the delivery queue and return the deliveries' consumer tags, concatenated."""
    found = entries(connection)
    return "".join(entry.consumer.tag for entry in found if entry.consumer is not None)


def publish(channel: Channel, count: int, queue: str = "q") -> None:
    for number in range(count):
        channel.publish("", queue, b"%d" % number)


def ready(channel: Channel, queue: str = "q") -> int:
    return channel.declare_queue(queue, passive=True).message_count


def next_message(channel: Channel, queue: str = "q") -> Message:
    """Remove and return the message at the head of a queue."""
    answer = channel.get(queue, no_ack=True)
    assert answer is not None
    return answer.entry.message


def taken(channel: Channel, queue: str = "q") -> list[Message]:
    """Remove a queue's ready messages and return them in order."""
    messages = []
    while (answer := channel.get(queue, no_ack=True)) is not None:
        messages.append(answer.entry.message)
    return messages


def drained(channel: Channel, queue: str = "q") -> list[bytes]:
    """Remove a queue's ready messages and return their bodies in order."""
    return [message.body for message in taken(channel, queue)]


def rejected(channel: Channel, queue: str = "q") -> None:
    """Get the message at the head of a queue, and reject it without requeuing."""
    answer = channel.get(queue)
    assert answer is not None
    channel.reject(answer.entry.tag, requeue=False)
