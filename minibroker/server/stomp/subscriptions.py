"""A STOMP connection's subscriptions: their queues, their `MESSAGE` frames and the acks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from ...errors import AMQPError
from ...model.channel import Channel
from ...model.queues import Entry
from ...wire.stomp import Headers, STOMPError, escape, header_lines, join_frame
from ..settings import ServerSettings
from . import conversion
from .conversion import BOOLEANS, TEMP_QUEUE, integer, invalid_value, to_headers, utf8
from .destinations import Destination, Queues, destination_of, format_destination, queue_for

ACK_MODES = "auto", "client", "client-individual"


@dataclass(slots=True)
class Subscription:
    """A consumer, and the parts of its `MESSAGE` frames that never change."""

    destination: Destination
    is_cumulative: bool
    """Whether an `ACK` or `NACK` also settles the connection's earlier messages."""
    head: str
    """The start of a frame, up to the value of `destination`."""
    token: str
    """The escaped `message-id`, up to the delivery tag."""
    has_ack_header: bool


def _consumer_tag(command: str, headers: Headers) -> str:
    """Return the tag of the subscription that a frame identifies, which is RabbitMQ's."""
    identifier = headers.get("id")
    if identifier is not None:
        if identifier.startswith(TEMP_QUEUE):
            raise STOMPError("Invalid id", f"{command} 'id' may not start with {TEMP_QUEUE}\n")
        return f"T_{utf8('id', identifier)}"
    if "true" in (headers.get("durable"), headers.get("persistent")):
        raise STOMPError("Missing Header", "Header 'id' is required for durable subscriptions")
    if "destination" not in headers:
        detail = f"{command} must include a 'destination' or 'id' header"
        raise STOMPError("Missing destination or id", detail)
    return f"Q_{headers['destination']}"


def describe_tag(tag: str) -> str:
    """Describe a subscription by the header that identifies it, as RabbitMQ's errors do."""
    return f"\"{'id' if tag[0] == 'T' else 'destination'}='{tag[2:]}'\""


def _is_durable(headers: Headers) -> bool:
    return any(BOOLEANS.get(headers.get(name, "")) for name in ("durable", "persistent"))


class Subscriptions:
    """The subscriptions of one connection. Methods raise `AMQPError`, and may then be repeated."""

    def __init__(
        self, channel: Channel, queues: Queues, settings: ServerSettings, version: str
    ) -> None:
        self._channel, self._queues, self._settings = channel, queues, settings
        self._version = version
        self.session = f"session-{channel.vhost.broker.unique_name()}"
        self._by_tag: dict[str, Subscription] = {}
        self._count = 0
        """The number of subscriptions so far, which makes the names of their queues unique."""
        self._reply_queues: dict[str, str] = {}
        """The temporary reply queues, by the tag of their consumer."""

    def subscribe(self, headers: Headers) -> None:
        """Handle `SUBSCRIBE`."""
        destination = destination_of("SUBSCRIBE", headers)
        tag, mode = _consumer_tag("SUBSCRIBE", headers), headers.get("ack", "auto")
        if mode not in ACK_MODES:
            raise invalid_value("ack", mode, "auto, client or client-individual")
        if tag in self._by_tag:
            detail = f"A subscription identified by '{tag}' already exists."
            raise STOMPError("Duplicated subscription identifier", detail, is_fatal=True)
        arguments = conversion.consumer_arguments(headers)
        if "prefetch-count" in headers:  # as on RabbitMQ, it also applies to later subscriptions
            self._channel.qos(integer("prefetch-count", headers["prefetch-count"], 0, 0xFFFF))
        consume = partial(
            self._channel.consume, tag=tag, no_ack=mode == "auto", arguments=arguments
        )
        if destination.exchange:
            self._subscribe_to_exchange(destination, headers, consume)
        else:
            if destination.kind == "queue" and destination.key not in self._queues.declared:
                self._queues.declare_shared(destination.key, headers)
            consume(destination.key)
        self._add(tag, destination, mode)

    def _subscribe_to_exchange(
        self, destination: Destination, headers: Headers, consume: Callable[[str], object]
    ) -> None:
        channel, key = self._channel, destination.key
        exchange = destination.exchange_for(self._settings.stomp_exchange)
        is_durable = _is_durable(headers) and "id" in headers
        identifier = headers["id"] if is_durable else f"{self.session}.{self._count}"
        name = queue_for(key, identifier, headers)
        vhost, connection = channel.vhost, channel.connection
        # Check every permission first, so that a refusal leaves no queue behind.
        connection.access.check("configure", "queue", name)
        connection.access.check("read", "queue", name)
        vhost.declarations._check_endpoints("queue", name, exchange, key, connection)
        existed = name in vhost.queues
        self._queues.declare(destination.kind, name, headers)
        try:
            channel.bind_queue(name, exchange, key)
            consume(name)
        except AMQPError:
            if not existed:
                channel.delete_queue(name)
            raise

    def _add(self, tag: str, destination: Destination, mode: str) -> None:
        named = header_lines([("subscription", tag[2:])]) if tag[0] == "T" else ""
        self._count += 1
        self._by_tag[tag] = Subscription(
            destination,
            mode == "client",
            f"MESSAGE\n{named}destination:",
            escape(f"{tag}@@{self.session}@@"),
            mode != "auto" and self._version == "1.2",
        )

    def reply_queue(self, destination: Destination) -> str:
        """Return the queue of a `/temp-queue/` destination, and subscribe to it if it is new."""
        tag = f"T_{TEMP_QUEUE}{destination.key}"
        if tag not in self._reply_queues:
            declared = self._channel.declare_queue(exclusive=True, auto_delete=True)
            self._reply_queues[tag] = declared.queue
        if tag not in self._by_tag:
            self._channel.consume(self._reply_queues[tag], tag=tag, no_ack=True)
            self._add(tag, destination, "auto")
        return self._reply_queues[tag]

    def unsubscribe(self, headers: Headers) -> None:
        """Handle `UNSUBSCRIBE`. With a durable subscription's headers, delete its queue too."""
        tag = _consumer_tag("UNSUBSCRIBE", headers)
        if tag not in self._by_tag:
            raise STOMPError(
                "No subscription found",
                "UNSUBSCRIBE must refer to an existing subscription.\n"
                f"Subscription to {describe_tag(tag)} not found.\n",
            )
        destination, queue = self._by_tag[tag].destination, None
        if destination.kind == "topic" and _is_durable(headers) and "id" in headers:
            queue = queue_for(destination.key, headers["id"], headers)
            self._channel.connection.access.check("configure", "queue", queue)
        self._channel.cancel(tag)
        self.forget(tag)
        if queue is not None:
            self._channel.delete_queue(queue)

    def forget(self, tag: str) -> None:
        """Remove a subscription whose consumer has been cancelled."""
        self._by_tag.pop(tag, None)
        self._reply_queues.pop(tag, None)

    def message_frame(self, entry: Entry) -> bytes:
        """Encode a delivery."""
        assert entry.consumer is not None
        subscription, message = self._by_tag[entry.consumer.tag], entry.message
        destination = format_destination(message.exchange, message.routing_key)
        if ":" in destination or "\\" in destination:
            destination = escape(destination)
        token = f"{subscription.token}{entry.tag}\n"
        head = (
            f"{subscription.head}{destination}\nmessage-id:{token}"
            f"redelivered:{'true' if entry.redelivered else 'false'}\n"
            f"{'ack:' + token if subscription.has_ack_header else ''}"
            f"{header_lines(to_headers(message.properties))}"
        )
        return join_frame(head, message.body)

    def settlement(self, command: str, headers: Headers) -> Callable[[], None]:
        """Return the function that applies an `ACK` or `NACK`."""
        name = "id" if self._version == "1.2" else "message-id"
        token = headers.get(name)
        if token is None:
            raise STOMPError("Missing header", f'"{command}" must include the "{name}" header\n')
        tag, *rest = token.rsplit("@@", 2)
        # RabbitMQ ignores the session, so an ID from before a reconnect settles another message.
        if len(rest) != 2 or rest[0] != self.session:
            detail = f'"{command}" must include a valid "{name}" header\n'
            if len(rest) == 2:
                detail += "The message was delivered on another connection\n"
            raise STOMPError("Invalid header", detail)
        number = integer(name, rest[1], 1)
        subscription = self._by_tag.get(tag)
        if subscription is None:
            detail = f'Message with id "{token}" has no subscription'
            raise STOMPError("Subscription not found", detail)
        if command == "ACK":
            return partial(self._channel.ack, number, subscription.is_cumulative)
        requeue = BOOLEANS.get(headers.get("requeue", ""), self._settings.stomp_nack_requeue)
        return partial(self._channel.nack, number, subscription.is_cumulative, requeue)
