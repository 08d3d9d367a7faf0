"""Helpers that report which queues a message reaches."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker import Properties
from minibroker.events import Returned

from ..helpers import taken

if TYPE_CHECKING:
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue


REPLY = "amq.rabbitmq.reply-to"


def make(channel: Channel, *queues: str) -> None:
    for queue in queues:
        channel.declare_queue(queue)


def reached(channel: Channel, exchange: str, key: str, **properties: FieldValue) -> list[str]:
    """Publish a message and return the queues that it reaches, one name per copy."""
    names = sorted(channel.vhost.queues)
    channel.publish(exchange, key, b"", Properties(**properties))  # type: ignore[arg-type]  # by name
    return [name for name in names for _ in taken(channel, name)]


def returned(connection: LocalConnection) -> list[str]:
    """Clear the delivery queue and return the routing keys of the returned messages."""
    items = list(connection.delivery_queue)
    connection.delivery_queue.clear()
    return [item.message.routing_key for item in items if isinstance(item, Returned)]
