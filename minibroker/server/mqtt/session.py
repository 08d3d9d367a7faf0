"""An MQTT session: a client's subscriptions, publishes and deliveries on model channels.

A subscription is a binding from the MQTT exchange to one of the client's two queues, `…qos0` and
`…qos1`. A persistent session is therefore a queue that survives the connection. The exchange may be
missing at any time. Source: RabbitMQ's `rabbit_mqtt_processor`.
"""

from __future__ import annotations

from functools import lru_cache

from ...errors import AMQPError
from ...model.arguments import QueueDeclaration
from ...model.channel import Channel
from ...model.channel.publishing import validate_publish
from ...model.connection import Connection
from ...model.events import Cancelled, ChannelClosed, Confirmed, Returned
from ...model.queues import BaseQueue, Entry
from ...model.statistics import count_size
from ...wire import mqtt
from ...wire.amqp import encode_properties_cached
from ...wire.fields import Table
from ...wire.mqtt import MQTT5, Connect, MQTTError, Publish, Reason
from ...wire.properties import PERSISTENT, PLAIN, Properties
from ..protocol import ServerConnection
from .conversion import CLIENT, MAX_TOPIC_SIZE, filter_of, key_of, to_amqp
from .memory import QueueMemory, has_headroom
from .queues import (
    SESSION_QUEUES,
    WILL_QUEUES,
    consume_alone,
    delete_unusable,
    enqueue,
    queue_name,
)
from .retained import RetainedMessages
from .sender import Sender
from .subscriptions import Subscription, Subscriptions

PREFETCH = 10
"""Maximum number of unacked live QoS 1 messages per client (RabbitMQ's `mqtt.prefetch`)."""
WILL_QUEUE_GRACE = 60_000
"""Milliseconds for which a will's queue is kept after the will is due."""
NO_HEADROOM = "the broker's memory use is too far above its limit"

_routing_key = lru_cache(1000)(key_of)
"""`key_of` for validated topics, whose size is limited."""


def prepare_checks(model: Connection, exchange: str, packet: Connect) -> None:
    """Ask an authentication service for the checks of `Session.begin` and of the will.

    Neither can be repeated after `AnswerPending`, which this function raises instead.
    """
    access, will = model.access, packet.will
    for template in (*WILL_QUEUES, *SESSION_QUEUES):
        if (name := queue_name(template, packet.client_id)) in model.vhost.queues:
            access.prepare("configure", "queue", name)
            if template in SESSION_QUEUES and not packet.clean:
                access.prepare("read", "queue", name)
    if will is None:
        return
    access.prepare("write", "exchange", exchange)
    access.prepare("write", "topic", exchange, key_of(will.topic))
    if will.properties.get("will_delay"):
        for template in WILL_QUEUES[: 1 + will.retain]:
            access.prepare("configure", "queue", queue_name(template, packet.client_id))
            access.prepare("read", "queue", queue_name(template, packet.client_id))
        if will.retain:
            access.prepare("write", "exchange", "")


class Session:
    """The session of one MQTT connection.

    Call it under the broker's lock. Model errors propagate.
    """

    def __init__(
        self,
        connection: ServerConnection,
        retained: RetainedMessages,
        memory: QueueMemory,
        packet: Connect,
    ) -> None:
        assert connection.model is not None
        self.connection = connection
        self.client_id = packet.client_id
        self._is_5 = packet.version == MQTT5
        max_expiry = connection.settings.mqtt_max_session_expiry
        self.expiry = 0 if packet.clean else max_expiry
        """Seconds for which the session is kept after the client disconnects."""
        if self._is_5:
            self.expiry = min(packet.properties.get("session_expiry", 0), max_expiry)
        self._subscriptions = Subscriptions(self._is_5)
        self._names = [queue_name(name, self.client_id) for name in SESSION_QUEUES]
        self._queues: dict[int, BaseQueue] = {}
        """The queues that this connection consumes, by QoS."""
        self._model = connection.model
        self._vhost = self._model.vhost
        self._exchange = connection.settings.mqtt_exchange
        self._retained = retained
        self._memory = memory
        self._channel = self._model.channel(1)
        self.sender = Sender(connection, self._channel, self._subscriptions, retained, packet)
        self._channel.qos(min(self.sender.window, PREFETCH))
        self._confirming: Channel | None = None
        self._awaited: dict[int, int] = {}
        """Packet identifiers of unconfirmed publishes, by publish sequence number."""
        self.unreleased: set[int] = set()
        """Packet identifiers of received QoS 2 messages that await the client's PUBREL."""
        self._returned = False
        """Whether the next message to be confirmed was unroutable."""
        self._unrouted: set[int] = set()
        """Sequence numbers of unconfirmed publishes that were unroutable."""

    # -- Queues

    def begin(self, clean: bool) -> bool:
        """Resume the stored session, or discard it if `clean` is set. Return whether it resumed."""
        for template in WILL_QUEUES:  # reconnected in time: cancel the delayed will
            self._delete(queue_name(template, self.client_id))
        for qos, name in enumerate(self._names):
            if clean:
                self._delete(name)
            else:
                self._resume(qos)
        return bool(self._queues)

    def _delete(self, name: str) -> None:
        """Delete one of the client's queues, even if it is exclusive to another connection."""
        queue = self._vhost.queues.get(name)
        if queue is not None:
            self._model.access.check("configure", "queue", name)
            self._vhost.remove_queue(queue)

    def _resume(self, qos: int) -> None:
        """Consume the stored queue of a QoS, if there is one, and restore its subscriptions.

        As in RabbitMQ, bindings from other exchanges stay in place, but are not subscriptions.
        """
        queue = self._vhost.queues.get(self._names[qos])
        if queue is None:
            return
        is_locked = queue.owner is not None and queue.owner is not self._model
        if is_locked or queue.kind == "stream" or queue.declaration.auto_delete:
            self._model.access.check("configure", "queue", queue.name)
            delete_unusable(queue)
            return
        self._consume(qos, queue)
        exchange = self._vhost.exchanges.get(self._exchange)
        for binding in () if exchange is None else exchange.bindings_to(queue):
            known = Subscription.of(qos, binding.arguments)
            self._subscriptions.add(filter_of(binding.routing_key), known)
        self._count_memory()
        if queue.owner is None:  # in case the broker crashes
            self._vhost.set_expiry(queue, 1000 * self.expiry or 1)

    def _consume(self, qos: int, queue: BaseQueue) -> None:
        self._model.access.prepare("configure", "queue", queue.name)  # for `end`
        consume_alone(self._channel, queue, no_ack=not qos)
        self._queues[qos] = queue

    def _count_memory(self) -> None:
        for qos, queue in self._queues.items():
            self._memory.count(queue, self._subscriptions.sizes[qos])

    def end(self) -> None:
        """Start the session expiry after a disconnect, or delete the queues if the expiry is 0."""
        for queue in self._queues.values():
            if queue.deleted:
                continue
            if self.expiry:
                self._vhost.set_expiry(queue, 1000 * self.expiry)
            else:
                self._channel.delete_queue(queue.name)

    # -- Subscriptions

    def subscribe(self, topic_filter: str, subscription: Subscription) -> None:
        """Add or change a subscription, and add its retained messages to the sender's backlog.

        Raises `MQTTError` if a limit is reached, and another `AMQPError` if the model rejects it.
        """
        key, qos = key_of(topic_filter), subscription.qos
        topic_filter = filter_of(key)
        if qos not in self._queues:
            self._resume(qos)
        known = self._subscriptions.by_filter.get(topic_filter)
        if known is None:
            self._subscriptions.check_limits(topic_filter)
            if not has_headroom(self._vhost.broker.alarm):
                raise MQTTError(Reason.QUOTA_EXCEEDED, NO_HEADROOM)
        if known is None or known != subscription or not self._is_bound(key, known):
            self._bind(key, subscription, known)
            self._subscriptions.add(topic_filter, subscription)
            self._count_memory()
        else:  # retained messages are sent again, and the permissions may have changed
            self._model.access.check("read", "exchange", self._exchange)
            self._model.access.check_topic("read", self._exchange, key)
        self.sender.on_subscribe(topic_filter)
        if subscription.retain_handling < 2 - (known is not None):
            self.sender.add_retained(topic_filter, subscription)

    def _is_bound(self, key: str, known: Subscription) -> bool:
        """Return whether a subscription's binding exists. An AMQP client may have removed it."""
        exchange, queue = self._vhost.exchanges.get(self._exchange), self._queues[known.qos]
        return exchange is not None and exchange.find(queue, key, known.arguments) is not None

    def _bind(self, key: str, subscription: Subscription, known: Subscription | None) -> None:
        qos = subscription.qos
        name = self._names[qos]
        if known is not None and known.qos != qos:  # both bindings must not exist during a wait
            self._model.access.prepare("write", "queue", self._names[known.qos])
        if qos not in self._queues:
            expiry_argument = {"x-expires": 1000 * self.expiry} if self.expiry else {}
            arguments: Table = {"x-queue-type": "classic", **expiry_argument}
            self._channel.declare_queue(
                name, durable=True, exclusive=not self.expiry, arguments=arguments
            )
            self._memory.count(self._vhost.queues[name])
            self._consume(qos, self._vhost.queues[name])
        if self._is_5:
            subscription.arguments = subscription.as_arguments(key)
        self._channel.bind_queue(name, self._exchange, key, subscription.arguments)
        if known is not None and (known.qos, known.arguments) != (qos, subscription.arguments):
            self._unbind(key, known)

    def unsubscribe(self, topic_filter: str) -> bool:
        """Remove a subscription, and return whether it existed."""
        if len(topic_filter) > MAX_TOPIC_SIZE:
            return False
        key = key_of(topic_filter)
        topic_filter = filter_of(key)
        known = self._subscriptions.by_filter.get(topic_filter)
        if known is not None:
            self._unbind(key, known)
            self._subscriptions.remove(topic_filter)
            self._count_memory()
            self.sender.cancel_retained(topic_filter)
        return known is not None

    def _unbind(self, key: str, known: Subscription) -> None:
        self._channel.unbind_queue(self._names[known.qos], self._exchange, key, known.arguments)

    # -- Input

    def publish(self, message: Publish, timeout: float | None = None) -> None:
        """Publish a message. With QoS 1 or 2 it is acknowledged once the broker confirms it.

        `timeout` is passed to `Channel.publish`.
        """
        if message.qos == 2 and message.identifier in self.unreleased:  # a retransmission
            self._acknowledge(message.identifier, Reason.SUCCESS)
            return
        try:
            values = to_amqp(min(message.qos, 1), message.properties, message.retain)
        except AMQPError as error:
            self.report_refusal(error, message.topic, message.body)
            raise
        if self._subscriptions.no_local:
            values = values.replace(headers={**(values.headers or {}), CLIENT: self.client_id})
        key, channel = _routing_key(message.topic), self._channel
        if message.qos:
            if self._confirming is None:
                self._confirming = self._model.channel(2)
                self._confirming.confirm_select()
            channel = self._confirming
        mandatory = self._is_5 and message.qos > 0
        tag = channel.publish(self._exchange, key, message.body, values, mandatory, timeout)
        count_size(self._vhost.broker.size_histogram, len(message.body))
        if message.retain:
            tag = self._retained.store(channel, message.topic, message.body, values)
        if message.qos:
            self._awaited[tag] = message.identifier
            if message.qos == 2:
                self.unreleased.add(message.identifier)

    def report_refusal(self, error: AMQPError, topic: str, body: bytes | int) -> None:
        """Report a PUBLISH that is refused before its conversion. `body` may be only a size."""
        self._channel._report_refusal(error, self._exchange, key_of(topic), PLAIN, body)

    def publish_will(self, message: Publish) -> None:
        """Publish the will, bypassing flow control. Without memory headroom it is dropped.

        A will with a delay waits in a queue, from which it is dead-lettered to its topic. The delay
        is capped at the session expiry.
        """
        if not has_headroom(self._vhost.broker.alarm):
            self.connection.owner.log("dropped", will=message.topic, reason=NO_HEADROOM)
            return
        channel, delay = self._channel, min(message.properties.get("will_delay", 0), self.expiry)
        values = to_amqp(min(message.qos, 1), message.properties, message.retain)
        exchange, key = self._exchange, key_of(message.topic)
        try:
            published = validate_publish(channel, exchange, key, values, message.body)
        except AMQPError as error:
            channel._report_refusal(error, exchange, key, values, message.body)
            raise
        if channel.journal is not None:
            encode_properties_cached(published.properties)
        if delay:
            due = 1000 * delay
            topic, retained = (queue_name(name, self.client_id) for name in WILL_QUEUES)
            kept = self._retained.stored_properties(message.topic, values, due)
            self._delay_will(topic, exchange, key, kept, message.body, due)
            if message.retain:
                self._delay_will(retained, "", self._retained.queue(), kept, message.body, due)
            return
        queues = self._vhost.router.route(self._vhost.exchanges[exchange], published)
        channel._report_and_enqueue(published, queues, False)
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
        self._delete(name)
        # the channel may be closed
        self._vhost.declarations.declare_queue(declaration, self._model, False)
        self._memory.count(self._vhost.queues[name])
        enqueue(self._channel, name, values.replace(delivery_mode=PERSISTENT), body)

    # -- Output

    def drain(self) -> None:
        """Encode the delivery queue as packets.

        Raises `AMQPError` if the broker ended the session.
        """
        delivery_queue, deliver = self._model.delivery_queue, self.sender.deliver
        while delivery_queue:
            item = delivery_queue.popleft()
            if isinstance(item, Entry):
                deliver(item)
            elif type(item) is Confirmed:
                self._confirmed(item)
            elif type(item) is Returned:
                self._returned = True
            elif type(item) is ChannelClosed:
                raise item.error
            elif type(item) is Cancelled:
                raise self._model._close_reason()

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
