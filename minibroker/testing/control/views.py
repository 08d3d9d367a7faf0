"""JSON representations of broker objects. Callers hold the broker's lock."""

from __future__ import annotations

from ...model.connection import Connection
from ...model.exchanges import Exchange
from ...model.message import Message
from ...model.queues import BaseQueue, Consumer
from ...model.vhost import VHost
from ...wire.as_json import bytes_to_json, to_readable_json
from ..patches.program_time import as_datetime
from ..watching.messages import DeadMessage, PublishedMessage, QueuedMessage


def value_view(value: object) -> object:
    """Convert a field value: bytes to `{"base64": ...}`, times to ISO 8601, decimals to strings."""
    return to_readable_json(value, lambda data: {"base64": bytes_to_json(data)})


def iso_time(time: int) -> str | None:
    """Format milliseconds since the epoch as ISO 8601 in UTC; return `None` after the year 9999."""
    try:
        return as_datetime(time).isoformat(timespec="milliseconds")
    except OverflowError:
        return None


def time_view(time: int) -> dict[str, object]:
    """Return a time both in milliseconds since the epoch and in ISO 8601."""
    return {"time": time, "iso": iso_time(time)}


def message_view(message: Message) -> dict[str, object]:
    """Describe a message. `body` is null unless it is valid UTF-8; `body_base64` is always set."""
    properties = message.properties.as_dict()
    headers = properties.pop("headers", {})
    try:
        text: str | None = bytes(message.body).decode()
    except UnicodeDecodeError:
        text = None
    return {
        "exchange": message.exchange,
        "routing_key": message.routing_key,
        "properties": value_view(properties),
        "headers": value_view(headers),
        "body": text,
        "body_base64": bytes_to_json(message.body),
        "size": len(message.body),
    }


def queued_view(record: QueuedMessage) -> dict[str, object]:
    """Describe a message in a queue."""
    return {
        **message_view(record.message),
        "redelivered": record.redelivered,
        "expires": record.expires,
    }


def published_view(record: PublishedMessage) -> dict[str, object]:
    """Describe a published message and how it was routed."""
    return {
        **message_view(record.message),
        "time": record.time,
        "queues": list(record.queues),
        "refused": list(record.refused),
        "unroutable": record.unroutable,
        "mandatory": record.mandatory,
        "by": record.by,
    }


def dead_letter_view(record: DeadMessage) -> dict[str, object]:
    """Describe a message that a queue dead-lettered or dropped."""
    return {
        **message_view(record.message),
        "time": record.time,
        "queue": record.queue,
        "reason": record.reason,
        "dead_lettered": record.dead_lettered,
        "to": list(record.to),
        "exception": record.exception,
        "traceback": record.traceback,
    }


def queue_view(queue: BaseQueue) -> dict[str, object]:
    """Describe a queue with its declaration and counts."""
    declaration = queue.declaration
    return {
        "name": queue.name,
        "type": queue.kind,
        "durable": declaration.durable,
        "exclusive": declaration.exclusive,
        "auto_delete": declaration.auto_delete,
        "arguments": value_view(declaration.arguments),
        "ready": queue.message_count,
        "unacked": queue.unacked,
        "consumers": len(queue.consumers),
    }


def exchange_view(exchange: Exchange) -> dict[str, object]:
    """Describe an exchange."""
    return {
        "name": exchange.name,
        "type": exchange.type,
        "durable": exchange.durable,
        "auto_delete": exchange.auto_delete,
        "internal": exchange.internal,
        "arguments": value_view(exchange.arguments),
    }


def bindings_view(vhost: VHost) -> list[dict[str, object]]:
    """Describe all bindings of a virtual host, except the default exchange's implicit ones."""
    return [
        {
            "source": each.source.name,
            "destination": each.destination.name,
            "destination_type": "exchange" if isinstance(each.destination, Exchange) else "queue",
            "routing_key": each.routing_key,
            "arguments": value_view(each.arguments),
        }
        for name, exchange in vhost.exchanges.items()
        if name
        for each in exchange.bindings
    ]


def connection_view(connection: Connection) -> dict[str, object]:
    """Describe a connection with its channels and consumers."""
    return {
        "name": connection.name,
        "user": connection.user,
        "vhost": connection.vhost.name,
        "channels": [
            {
                "number": channel.number,
                "unacked": len(channel._unacked),
                "confirms": channel._confirm_mode,
                "consumers": [consumer_view(each) for each in channel.consumers.values()],
            }
            for channel in connection.channels
        ],
    }


def consumer_view(consumer: Consumer) -> dict[str, object]:
    """Describe a consumer."""
    return {
        "tag": consumer.tag,
        "queue": consumer.queue.name,
        "no_ack": consumer.no_ack,
        "prefetch": consumer.prefetch,
    }
