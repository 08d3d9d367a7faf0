"""An MQTT session: a client's subscriptions, publishes and deliveries on model channels.

A subscription is a binding from `amq.topic` to one of the client's two queues, `…qos0` and `…qos1`.
A persistent session is therefore a queue that survives the connection. Source: RabbitMQ's
`rabbit_mqtt_processor`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from ...events import Cancelled, ChannelClosed, Confirmed, Returned
from ...model.arguments import QueueDeclaration
from ...model.channel import Channel, validate_publish
from ...model.message import Message
from ...model.queues import Entry
from ...model.statistics import count_size
from ...wire import mqtt
from ...wire.amqp import encode_properties_cached
from ...wire.fields import Table
from ...wire.mqtt import MQTT5, Connect, Publish, Reason
from ...wire.properties import PERSISTENT, Properties
from ..protocol import ServerConnection
from .conversion import (
    CLIENT,
    RETAIN,
    Shape,
    filter_of,
    filters_for,
    key_of,
    shape_of,
    to_amqp,
    to_mqtt,
    topic_of,
)
from .retained import NO_CONSUMER_TIMEOUT, RetainedMessages, enqueue, expiry_of

EXCHANGE = "amq.topic"
QUEUES = ("mqtt-subscription-{}qos0", "mqtt-subscription-{}qos1")
"""Name templates of a client's subscription queues, by QoS."""
WILL_QUEUES = ("mqtt-will-{}", "mqtt-retained-will-{}")
"""Name templates of the queues that hold a delayed will and its retained copy."""
MAX_SESSION_EXPIRY = 86_400
"""Maximum session expiry in seconds (RabbitMQ's default)."""
PREFETCH = 10
"""Maximum number of unacked QoS 1 messages per client (RabbitMQ's `mqtt.prefetch`)."""
LAST_IDENTIFIER = 0xFFFF
TOPIC_CACHE_SIZE = 1000
"""Maximum number of cached conversions from routing key to topic."""
WILL_QUEUE_GRACE = 60_000
"""Milliseconds for which a will's queue is kept after the will is due."""
OPTIONS, KEY = "x-mqtt-subscription-opts", "x-binding-key"


@dataclass(slots=True)
class Subscription:
    """The QoS and options of one subscription."""

    qos: int
    no_local: bool = False
    """Whether messages that the client published itself are excluded."""
    as_published: bool = False
    """Whether live messages keep the retain flag that they were published with."""
    retain_handling: int = 0
    """When to send retained messages: 0 always, 1 only for a new subscription, 2 never."""
    identifier: int | None = None
    arguments: Table = field(default_factory=dict, compare=False)
    """The arguments of the binding."""

    @property
    def has_options(self) -> bool:
        """Whether the subscription has an option that affects how each message is sent."""
        return self.no_local or self.as_published or self.identifier is not None

    def as_arguments(self, key: str) -> Table:
        """Return the binding arguments that store this subscription for an MQTT 5 client."""
        options: dict[str, Any] = {
            "no-local": self.no_local,
            "qos": self.qos,
            "retain-as-published": self.as_published,
            "retain-handling": self.retain_handling,
        }
        if self.identifier is not None:
            options["id"] = self.identifier
        return {OPTIONS: options, KEY: key}

    @classmethod
    def of(cls, qos: int, arguments: Table) -> Subscription:
        """Rebuild a subscription from the arguments of its binding."""
        stored = arguments.get(OPTIONS)
        options: dict[str, Any] = stored if isinstance(stored, dict) else {}
        return cls(
            qos,
            options.get("no-local", False),
            options.get("retain-as-published", False),
            options.get("retain-handling", 0),
            options.get("id"),
            arguments,
        )


class Session:
    """The session of one MQTT connection.

    Call it under the broker's lock. Model errors propagate.
    """

    def __init__(
        self, connection: ServerConnection, retained: RetainedMessages, packet: Connect
    ) -> None:
        assert connection.model is not None
        self.connection = connection
        self.client_id = packet.client_id
        self._is_5 = packet.version == MQTT5
        self.expiry = 0 if packet.clean else MAX_SESSION_EXPIRY
        """Seconds for which the session is kept after the client disconnects."""
        if self._is_5:
            self.expiry = min(packet.properties.get("session_expiry", 0), MAX_SESSION_EXPIRY)
        self._window = packet.properties.get("receive_maximum", 0xFFFF)
        """The client's receive maximum: how many unacked QoS 1 messages it accepts."""
        self._max_packet_size = packet.properties.get("maximum_packet_size", mqtt.MAX_PACKET_SIZE)
        self.subscriptions: dict[str, Subscription] = {}
        self._with_options: set[str] = set()
        """The filters whose subscription options require inspecting each message."""
        self._no_local: set[str] = set()
        self._shapes: dict[Shape, None] = {}
        """The distinct shapes of all filters so far, in order. Thousands of filters share a few."""
        self._names = tuple(name.format(self.client_id) for name in QUEUES)
        self._model = connection.model
        self._vhost = self._model.vhost
        self._retained = retained
        self._channel = self._model.channel(1)
        self._channel.qos(min(self._window, PREFETCH))
        self._confirming: Channel | None = None
        self._identifier = 0
        self._unacked: dict[int, int] = {}
        """Delivery tags by packet identifier; 0 for retained messages, which have no tag."""
        self._awaited: dict[int, int] = {}
        """Packet identifiers of unconfirmed publishes, by publish sequence number."""
        self.unreleased: set[int] = set()
        """Packet identifiers of received QoS 2 messages that await the client's PUBREL."""
        self._returned = False
        """Whether the next message to be confirmed was unroutable."""
        self._unrouted: set[int] = set()
        """Sequence numbers of unconfirmed publishes that were unroutable."""
        self._topics: dict[str, bytes | None] = {}
        self._held: deque[Entry | tuple[str, Message, Subscription]] = deque()
        """Retained messages that exceed the receive maximum, and deliveries queued after them."""

    # -- Queues

    def begin(self, clean: bool) -> bool:
        """Resume the stored session, or discard it if `clean` is set. Return whether it resumed."""
        for will in (each.format(self.client_id) for each in WILL_QUEUES):
            if will in self._vhost.queues:  # reconnected in time: cancel the delayed will
                self._channel.delete_queue(will)
        present = False
        for qos, name in enumerate(self._names):
            queue = self._vhost.queues.get(name)
            if queue is None:
                continue
            if clean:
                self._channel.delete_queue(name)
                continue
            present = True
            for binding in self._vhost.exchanges[EXCHANGE].bindings_to(queue):
                known = Subscription.of(qos, binding.arguments)
                self._register(filter_of(binding.routing_key), known)
            self._consume(qos)
            self._vhost.set_expiry(queue, 1000 * self.expiry or 1)  # in case the broker crashes
        return present

    def _consume(self, qos: int) -> None:
        name = self._names[qos]
        if name not in self._channel.consumers:
            self._channel.consume(name, tag=name, no_ack=not qos)
            self._channel.consumers[name].settings = NO_CONSUMER_TIMEOUT

    def end(self) -> None:
        """Start the session expiry after a disconnect, or delete the queues if the expiry is 0."""
        for name in self._names:
            queue = self._vhost.queues.get(name)
            if queue is None:
                continue
            if self.expiry:
                self._vhost.set_expiry(queue, 1000 * self.expiry)
            else:
                self._channel.delete_queue(name)

    def subscribe(self, topic_filter: str, subscription: Subscription) -> bool:
        """Add or change a subscription, and return whether to send retained messages for it."""
        key, name = key_of(topic_filter), self._names[subscription.qos]
        topic_filter = filter_of(key)
        known = self.subscriptions.get(topic_filter)
        if known == subscription:
            return subscription.retain_handling == 0
        if name not in self._vhost.queues:
            expiry_argument = {"x-expires": 1000 * self.expiry} if self.expiry else {}
            arguments: Table = {"x-queue-type": "classic", **expiry_argument}
            self._channel.declare_queue(
                name, durable=True, exclusive=not self.expiry, arguments=arguments
            )
        if self._is_5:
            subscription.arguments = subscription.as_arguments(key)
        self._channel.bind_queue(name, EXCHANGE, key, subscription.arguments)
        if known is not None and (known.qos, known.arguments) != (
            subscription.qos,
            subscription.arguments,
        ):
            self._unbind(key, known)
        self._register(topic_filter, subscription)
        self._consume(subscription.qos)
        return subscription.retain_handling < 2 - (known is not None)

    def unsubscribe(self, topic_filter: str) -> bool:
        """Remove a subscription, and return whether it existed."""
        topic_filter = filter_of(key_of(topic_filter))
        known = self.subscriptions.get(topic_filter)
        if known is not None:
            self._unbind(key_of(topic_filter), known)
            del self.subscriptions[topic_filter]
            self._with_options.discard(topic_filter)
            self._no_local.discard(topic_filter)
        return known is not None

    def _register(self, topic_filter: str, subscription: Subscription) -> None:
        self.subscriptions[topic_filter] = subscription
        self._shapes[shape_of(topic_filter)] = None
        for group, is_in in (
            (self._with_options, subscription.has_options),
            (self._no_local, subscription.no_local),
        ):
            (group.add if self._is_5 and is_in else group.discard)(topic_filter)

    def _unbind(self, key: str, known: Subscription) -> None:
        self._channel.unbind_queue(self._names[known.qos], EXCHANGE, key, known.arguments)

    # -- Input

    def publish(self, message: Publish) -> None:
        """Publish a message. With QoS 1 or 2 it is acknowledged once the broker confirms it."""
        if message.qos == 2:
            if message.identifier in self.unreleased:  # a retransmission
                self._acknowledge(message.identifier, Reason.SUCCESS)
                return
            self.unreleased.add(message.identifier)
        values = to_amqp(min(message.qos, 1), message.properties, message.retain)
        if self._no_local:
            values = values.replace(headers={**(values.headers or {}), CLIENT: self.client_id})
        key, channel = key_of(message.topic), self._channel
        if message.qos:
            if self._confirming is None:
                self._confirming = self._model.channel(2)
                self._confirming.confirm_select()
            channel = self._confirming
        count_size(self._vhost.broker.size_histogram, len(message.body))
        tag = channel.publish(EXCHANGE, key, message.body, values, self._is_5 and message.qos > 0)
        if message.retain:
            tag = self._retained.store(channel, message.topic, message.body, values)
        if message.qos:
            self._awaited[tag] = message.identifier

    def publish_will(self, message: Publish) -> None:
        """Publish the will, bypassing flow control.

        A will with a delay waits in a queue, from which it is dead-lettered to its topic. The delay
        is capped at the session expiry.
        """
        channel, delay = self._channel, min(message.properties.get("will_delay", 0), self.expiry)
        values = to_amqp(min(message.qos, 1), message.properties, message.retain)
        published = validate_publish(channel, EXCHANGE, key_of(message.topic), values, message.body)
        if channel.journal is not None:
            encode_properties_cached(published.properties)
        if delay:
            due = 1000 * delay
            topic, retained = (name.format(self.client_id) for name in WILL_QUEUES)
            kept = self._retained.stored_properties(message.topic, values, due)
            self._delay_will(topic, EXCHANGE, key_of(message.topic), kept, message.body, due)
            if message.retain:
                self._delay_will(retained, "", self._retained.queue(), kept, message.body, due)
            return
        queues = self._vhost.router.route(self._vhost.exchanges[EXCHANGE], published)
        channel.enqueue(published, queues, False)
        if message.retain:
            self._retained.store(channel, message.topic, message.body, values)

    def _delay_will(
        self, name: str, exchange: str, key: str, values: Properties, body: bytes, milliseconds: int
    ) -> None:
        arguments: Table = {
            "x-queue-type": "classic",
            "x-message-ttl": milliseconds,
            "x-expires": milliseconds + WILL_QUEUE_GRACE,
            "x-dead-letter-exchange": exchange,
            "x-dead-letter-routing-key": key,
        }
        declaration = QueueDeclaration(
            name, durable=True, arguments=arguments, vhost=self._vhost.name
        )
        # the channel may be closed
        self._vhost.declarations.declare_queue(declaration, self._model, False)
        enqueue(self._channel, name, values.replace(delivery_mode=PERSISTENT), body)

    def ack(self, identifier: int, rejected: bool) -> None:
        """Ack or reject the delivery with this packet identifier.

        Unknown identifiers are ignored.
        """
        tag = self._unacked.pop(identifier, 0)
        if tag and rejected:
            self._channel.reject(tag, requeue=False)
        elif tag:
            self._channel.ack(tag)
        self._send_held()

    # -- Output

    def drain(self) -> None:
        """Encode the delivery queue as packets.

        Raises `AMQPError` if the broker ended the session.
        """
        delivery_queue = self._model.delivery_queue
        while delivery_queue:
            item = delivery_queue.popleft()
            if isinstance(item, Entry):
                if (self._held or len(self._unacked) >= self._window) and _needs_ack(item):
                    self._held.append(item)
                else:
                    self._deliver(item)
            elif type(item) is Confirmed:
                self._confirmed(item)
            elif type(item) is Returned:
                self._returned = True
            elif type(item) is ChannelClosed:
                raise item.error
            elif type(item) is Cancelled:
                raise self._model.close_reason()

    def _confirmed(self, event: Confirmed) -> None:
        awaited, last = self._awaited, event.tag
        if self._returned:  # a retained publish awaits its stored copy, which has the next tag
            self._returned = False
            self._unrouted.add(last if last in awaited else last + 1)
        tags = [last] if last in awaited else []
        if event.multiple:
            tags = [tag for tag in awaited if tag <= last]
        elif not tags and not event.ok and last + 1 in awaited:
            tags = [last + 1]
        for tag in tags:
            reason = Reason.SUCCESS
            if tag in self._unrouted:
                self._unrouted.remove(tag)
                reason = Reason.NO_MATCHING_SUBSCRIBERS
            self._acknowledge(
                awaited.pop(tag), reason if event.ok else Reason.IMPLEMENTATION_SPECIFIC
            )

    def _acknowledge(self, identifier: int, reason: Reason) -> None:
        """Send PUBACK or PUBREC with the result of a publish."""
        if reason >= Reason.UNSPECIFIED and not self._is_5:
            self.unreleased.discard(identifier)
            return  # MQTT 3 has no negative acknowledgement; the client will resend
        kind = mqtt.PUBREC if identifier in self.unreleased else mqtt.PUBACK
        more = bytes((reason,)) if self._is_5 and reason else b""
        self.connection.write(mqtt.packet(kind, mqtt.number(identifier) + more))

    def _deliver(self, entry: Entry) -> None:
        message, to_ack = entry.message, _needs_ack(entry)
        qos = int(to_ack and message.persistent)
        topic = self._topic(message.routing_key)
        sent = False
        if topic is not None and (qos or not (to_ack and entry.redelivered)):
            tag = entry.tag if qos else 0
            if self._with_options or message.properties.headers or entry.expires is not None:
                sent = self._send_with_options(entry, topic, qos, tag)
            else:
                sent = self._send(topic, message, qos, tag, None, (), dup=entry.redelivered)
        if to_ack and not (sent and qos):
            self._channel.ack(entry.tag)

    def _send_with_options(self, entry: Entry, topic: bytes, qos: int, tag: int) -> bool:
        """Send a message that has headers or an expiry, or that subscription options may affect."""
        message, now = entry.message, self._vhost.now()
        matched: list[Subscription] = []
        if self._with_options:
            is_own = message.headers.get(CLIENT) == self.client_id
            queue = int(_needs_ack(entry))  # the queue of the other QoS has its own copy
            found = map(self.subscriptions.get, filters_for(topic.decode(), self._shapes))
            matched = [each for each in found if each is not None and each.qos == queue]
            if is_own and not (matched := [each for each in matched if not each.no_local]):
                return False
        expiry = expiry_of(message, now)
        if expiry == 0:
            return False
        retain = RETAIN in message.headers and any(each.as_published for each in matched)
        if entry.expires is not None and message.ttl is not None:
            expiry = max(-(-(entry.expires - now) // 1000), 0)
        ids = [each.identifier for each in matched if each.identifier is not None]
        return self._send(
            topic, message, qos, tag, expiry, ids, dup=entry.redelivered, retain=retain
        )

    def _topic(self, key: str) -> bytes | None:
        """Return the encoded topic for a routing key, or `None` if it is not a valid MQTT topic."""
        try:
            return self._topics[key]
        except KeyError:
            if len(self._topics) >= TOPIC_CACHE_SIZE:
                self._topics.clear()
            topic = topic_of(key)
            is_one = bool(topic) and not {"+", "#", "\0"} & {*topic}
            self._topics[key] = encoded = topic.encode() if is_one else None
            return encoded

    def _send(  # noqa: PLR0913 -- the fields of PUBLISH
        self,
        topic: bytes,
        message: Message,
        qos: int,
        tag: int,
        expiry: int | None,
        ids: Sequence[int],
        *,
        dup: bool = False,
        retain: bool = False,
    ) -> bool:
        """Send a PUBLISH, or return `False` if it exceeds the client's maximum packet size."""
        more = b""
        if self._is_5:
            values = to_mqtt(message.properties)
            if expiry is not None:
                values["message_expiry"] = expiry
            if ids:
                values["subscription_id"] = list(ids)
            more = mqtt.properties(values)
        identifier = self._next_identifier() if qos else 0
        packet = mqtt.publish(topic, message.body, identifier, more, dup and qos > 0, retain)
        if len(packet) > self._max_packet_size:
            return False
        if qos:
            self._unacked[identifier] = tag
        self.connection.out.append(packet)
        return True

    def _next_identifier(self) -> int:
        while True:
            self._identifier = self._identifier % LAST_IDENTIFIER + 1
            if self._identifier not in self._unacked:
                return self._identifier

    def send_retained(self, topic_filter: str, subscription: Subscription) -> None:
        """Send the retained messages that match a subscription."""
        for topic, message in self._retained.find(topic_filter):
            if subscription.qos:
                self._held.append((topic, message, subscription))
            else:  # QoS 0 is sent immediately, so that live messages cannot overtake it
                self._send_retained(topic, message, subscription)
        self._send_held()

    def _send_retained(self, topic: str, message: Message, subscription: Subscription) -> None:
        qos, expiry = (
            subscription.qos and int(message.persistent),
            expiry_of(message, self._vhost.now()),
        )
        ids = [] if subscription.identifier is None else [subscription.identifier]
        self._send(topic.encode(), message, qos, 0, expiry, ids, retain=True)

    def _send_held(self) -> None:
        while self._held and len(self._unacked) < self._window:
            item = self._held.popleft()
            if isinstance(item, Entry):
                self._deliver(item)
            else:
                self._send_retained(*item)


def _needs_ack(entry: Entry) -> bool:
    """Return whether the broker expects an ack for a delivery."""
    return entry.consumer is not None and not entry.consumer.no_ack
