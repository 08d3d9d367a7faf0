"""Adapts `MqttClient` to the parts of the transport interface that a bridge uses.

Any other channel operation raises `NotSupported`, naming the operation.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, NoReturn

from minibroker.model.message import Message
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.spec import MethodRecord
from minibroker.wire.mqtt import Publish
from minibroker.wire.properties import Properties

from ... import exceptions
from ...network.dialling import masked_url
from ...transport.base import Address, Capabilities, ConnectionExtras, Listener, answer_to, name_of
from ..extensions import OnlyCopy
from ..link import NOTES_OPTION
from .client import PORT, ConnectUnanswered, MqttClient, UnsupportedProtocolVersion
from .conversion import is_retained, key_of, to_amqp, to_mqtt, topic_matcher, topic_of
from .settings import BRIDGE_ONLY, MQTT3, Settings, limit_warnings, settings_of

logger = logging.getLogger("minibroker_client.bridge")
ATTEMPTS_BEFORE_FALLBACK = 3
"""The number of consecutive unanswered MQTT 5 connection attempts before trying MQTT 3.1.1. Some
servers close the connection without a reply if they do not support the protocol version.
"""


@dataclass(frozen=True, slots=True)
class Delivery:
    """A received MQTT message, in the form of a transport delivery."""

    tag: int
    redelivered: bool
    message: Message
    consumer: None = None


class Qos0Delivery(Delivery, OnlyCopy):
    """A message that the server has sent with QoS 0."""

    __slots__ = ()


@dataclass(slots=True)
class ServerNotes:
    """Information about one server that is kept across reconnects."""

    warnings: set[str] = field(default_factory=set)
    unanswered: int = 0
    has_mqtt5: bool = False
    """Whether the server has accepted MQTT 5. A full server also closes without a reply."""
    mqtt3_only: bool = False
    """Whether the server supports only MQTT 3.1.1."""
    had_session: bool = False
    """Whether an earlier connection created a session, which the server should still have."""
    lacks_subscription: bool = False
    """Whether this process has created the session, and no SUBSCRIBE has succeeded since."""


def _unsupported_method(name: str) -> Callable[..., NoReturn]:
    def method(channel: MqttChannel, *_: object, **__: object) -> NoReturn:
        raise channel.unsupported(name)

    return method


class MqttChannel:
    """The channel operations that a link's source or target needs. Acks are sent in order."""

    channel_id = 1
    directory_id = ""
    socket_channel = None
    lost = False
    """Always false: a link opens a new channel instead of restoring this one."""
    cancel = _unsupported_method("cancel")
    confirmed = _unsupported_method("confirmed")
    continue_delivery_tags = _unsupported_method("continue_delivery_tags")
    get = _unsupported_method("get")
    nack = _unsupported_method("nack")
    reject = _unsupported_method("reject")
    requeue_unseen = _unsupported_method("requeue_unseen")
    wait_for_confirms = _unsupported_method("wait_for_confirms")

    def __init__(
        self, client: MqttClient, settings: Settings, notes: ServerNotes, timeout: float | None
    ) -> None:
        self._client = client
        self._notes = notes
        self._settings = settings
        self._timeout = timeout
        self._callback: Callable[[Any], None] | None = None
        self._unacked: deque[tuple[int, int]] = deque()
        self.highest_tag = 0
        self.publish_tracker = client.publish_tracker
        # A resumed session keeps the subscriptions of earlier filters, and MQTT cannot list them.
        self._may_be_stale = settings.subscription_id and client.session_present
        self._matches = topic_matcher(settings.topic_filter)
        self._has_caught_up = self._warned_of_stale = False
        # MQTT 3.1.1 sends the retained messages for every SUBSCRIBE, not only for the first.
        is_resumed = client.session_present and not notes.lacks_subscription
        self._repeats_retained = is_resumed and not client.is_mqtt5
        self._has_unfinished_retained = False
        self._retained_topics: set[str] = set()

    @property
    def closed(self) -> bool:
        """Whether the connection is closed."""
        return self._client.closed

    def close(self) -> None:
        """Do nothing, because MQTT has no channels."""

    def call(self, method: MethodRecord) -> MethodRecord:
        """Emulate the AMQP methods that a link calls.

        A passive `queue.declare` keeps the connection alive and reports 0 messages, because MQTT
        servers do not report their backlog. `confirm.select`, `basic.qos` and `exchange.declare` do
        nothing: a PUBACK serves as the confirm, the prefetch limit was sent with CONNECT
        (`Settings.window`), and the exchange name has already been validated.

        Raises:
            NotSupported: The method is any other.
        """
        if isinstance(method, (spec.BasicQos, spec.ConfirmSelect, spec.ExchangeDeclare)):
            return answer_to(method)
        if not isinstance(method, spec.QueueDeclare):
            raise self.unsupported(name_of(method))
        if not method.passive:
            raise exceptions.NotSupported(f"{self._client.where}: MQTT has no queues to declare")
        self._client.keep_alive()
        return spec.QueueDeclareOk(method.queue)

    def unsupported(self, operation: str) -> exceptions.NotSupported:
        """Build the error for a channel operation that MQTT does not have."""
        return exceptions.NotSupported(
            f"{self._client.where}: {operation} is not supported: mqtt:// {BRIDGE_ONLY}"
        )

    # -- Source operations

    def consume(self, queue: str, callback: Callable[[Any], None], **_: Any) -> str:
        """Subscribe to the link's topic filter and pass each message to `callback`."""
        self._callback = callback
        self._client.subscribe(self._settings.topic_filter, self._timeout)
        self._notes.lacks_subscription = False
        self.dispatch()
        return "mqtt"

    def dispatch(self) -> None:
        """Pass all received messages to the consumer callback, if there is one."""
        messages, callback = self._client.messages, self._callback
        if self._settings.side == "to":
            messages.clear()  # a target has not subscribed
        while messages and callback is not None:
            message = messages.popleft()
            if self._may_be_stale and self._is_stale(message):
                self._discard_stale(message)
            elif self._repeats_retained and message.retain and self._is_repeated(message):
                self._discard(message)
            else:
                callback(self._delivery(message))

    def _is_stale(self, message: Publish) -> bool:
        """Return whether a message is outside the filter, or a copy for an overlapping one."""
        subscriptions = message.properties.get("subscription_id", ())
        if self._settings.subscription_id in subscriptions:
            # Earlier messages may predate this subscription. QoS 0 messages can overtake them.
            self._has_caught_up |= message.qos > 0
            return False
        return (self._has_caught_up and bool(subscriptions)) or not self._matches(message.topic)

    def _is_repeated(self, message: Publish) -> bool:
        """Return whether an earlier connection has forwarded a retained message.

        A redelivered one shows that it has not finished, so each topic is then forwarded once.
        """
        self._has_unfinished_retained |= message.dup
        if not self._has_unfinished_retained or message.topic in self._retained_topics:
            return True
        self._retained_topics.add(message.topic)
        return False

    def _discard_stale(self, message: Publish) -> None:
        if not self._warned_of_stale:
            self._warned_of_stale = True
            logger.warning(
                "bridge: from %s: discarding the messages for an earlier topic filter, such as %r. "
                "Use a new client_id to start a session without that subscription",
                self._client.where, message.topic,
            )  # fmt: skip
        self._discard(message)

    def _discard(self, message: Publish) -> None:
        if self._unacked:  # the ack must follow that of the previous delivery
            self._unacked.append((self.highest_tag, message.identifier))
        elif message.identifier:
            self._client.ack(message.identifier)

    def _delivery(self, message: Publish) -> Delivery:
        self.highest_tag += 1
        number = message.identifier
        self._unacked.append((self.highest_tag, number))
        prefix = self._settings.prefix
        values = to_amqp(message.properties, number > 0, message.retain, prefix)
        carried = Message("", key_of(message.topic, prefix), values, message.body)
        return (Delivery if number else Qos0Delivery)(self.highest_tag, message.dup, carried)

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Ack the delivery and all earlier ones, regardless of `multiple`. MQTT acks in order."""
        unacked = self._unacked
        while unacked and unacked[0][0] <= tag:
            number = unacked.popleft()[1]
            if number:
                self._client.ack(number)

    # -- Target operations

    @property
    def unconfirmed(self) -> int:
        """The number of publishes whose PUBACK has not been read yet."""
        return len(self.publish_tracker)

    def properties(self, values: Mapping[str, Any]) -> Properties:
        """Build the properties for `publish`. Raises `TypeError` for an unknown property name."""
        return Properties(**values)

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish a message with QoS 1 and return its sequence number.

        Raises:
            ValueError: The message cannot be represented in MQTT, or is too large for the server.
        """
        settings, client = self._settings, self._client
        topic = topic_of(routing_key, settings.prefix)
        fields = to_mqtt(properties, settings.prefix) if client.is_mqtt5 else {}
        retain = settings.retain or is_retained(properties)
        return client.publish(topic, body, retain, fields)

    def answer(self, number: int) -> bool | None:
        """Return whether the server accepted a publish, or `None` if it has not replied yet.

        A rejection is returned only once.
        """
        return self.publish_tracker.answer(number)

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Block until at most `outstanding` publishes are unconfirmed, or raise `TimeoutError`."""
        end = inf if timeout is None else time.monotonic() + timeout
        while self.unconfirmed > outstanding:
            left = end - time.monotonic()
            if left <= 0:
                raise TimeoutError(f"{self._client.where} did not confirm in time")
            self._client.pump(left)


class MqttConnection(ConnectionExtras):
    """The MQTT connection of a link's source or target. Not thread-safe, except for `abort`."""

    def __init__(self, address: Address, settings: Settings) -> None:
        self._where = masked_url(address)
        # Notes are kept per server, because a link may fail over between several.
        notes: dict[str, ServerNotes] = address.options.get(NOTES_OPTION, {})
        self._notes = notes.setdefault(self._where, ServerNotes())
        self._settings = settings
        self._client = self._connect(address)
        self._notes.lacks_subscription |= not self._client.session_present
        self._channel = MqttChannel(self._client, settings, self._notes, address.connect_timeout)
        for text in limit_warnings(settings, self._client.limits):
            self._warn_once(text)
        if settings.side == "from":
            self._log_session_state()

    def _connect(self, address: Address) -> MqttClient:
        settings, notes = self._settings, self._notes
        older = replace(settings, protocol=MQTT3)
        if notes.mqtt3_only:
            return MqttClient(address, older)
        try:
            client = MqttClient(address, settings)
        except UnsupportedProtocolVersion:
            if not settings.falls_back:
                raise
            client = MqttClient(address, older)
            notes.mqtt3_only = True
        except ConnectUnanswered:
            notes.unanswered += 1
            may_fall_back = settings.falls_back and not notes.has_mqtt5
            if not may_fall_back or notes.unanswered < ATTEMPTS_BEFORE_FALLBACK:
                raise
            client = MqttClient(address, older)
        else:
            notes.has_mqtt5 = client.is_mqtt5
            return client
        self._warn_once(
            f"the server supports only MQTT {MQTT3}, so properties and headers are not forwarded"
        )
        return client

    def _warn_once(self, text: str) -> None:
        if text not in self._notes.warnings:
            self._notes.warnings.add(text)
            logger.warning("bridge: %s %s: %s", self._settings.side, self._where, text)

    def _log_session_state(self) -> None:
        notes, client = self._notes, self._client
        if notes.had_session and not client.session_present:
            logger.warning(
                "bridge: from %s: the server lost the session and messages of client ID %s",
                client.where, self._settings.client_id,
            )  # fmt: skip
        elif not client.session_present:
            logger.info(
                "bridge: from %s: the server has no session for client ID %s; starting one",
                client.where, self._settings.client_id,
            )  # fmt: skip
        notes.had_session = True

    @property
    def closed(self) -> bool:
        """Whether either side has closed the connection."""
        return self._client.closed

    def channel(self, listener: Listener) -> MqttChannel:
        """Return the connection's only channel."""
        return self._channel

    def drain(self, timeout: float | None = None) -> None:
        """Wait for a packet and dispatch all received messages, or raise `TimeoutError`."""
        seconds = inf if timeout is None else timeout
        client, end = self._client, time.monotonic() + seconds
        # Do not wait if messages were already received during another call.
        left = 0 if client.messages else seconds
        while not client.pump(left) and not client.messages:
            left = end - time.monotonic()
            if left <= 0:
                raise TimeoutError("no packet was received in time")
        self._channel.dispatch()

    def idle_wait(self) -> tuple[int, float]:
        """Return the descriptor to wait on, and the seconds until `drain` is due without input."""
        return self._client.idle_wait()

    def heartbeat_check(self) -> None:
        """Do nothing, because `drain` keeps the connection alive."""

    def abort(self) -> None:
        """Abort the connection immediately. May be called from any thread."""
        self._client.abort()

    def close(self) -> None:
        """Close the connection. Does nothing if it is already closed."""
        self._client.close()


class MqttTransport:
    """The transport for `mqtt://` and `mqtts://` URLs. Only a bridge link can use it."""

    capabilities = Capabilities(
        exchange_types=frozenset({"topic"}), confirms=True, prefetch=True, wake_up=True
    )
    default_port: int | None = PORT

    def check(self, address: Address) -> None:
        """Validate the address and its options without connecting. Raises `ValueError`."""
        settings_of(address)

    def connect(self, address: Address) -> MqttConnection:
        """Open a connection to the MQTT server at `address`."""
        return MqttConnection(address, settings_of(address))


transport = MqttTransport()
