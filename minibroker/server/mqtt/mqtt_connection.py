"""One MQTT client connection. It owns no socket, clock or thread.

Source: MQTT 3.1.1 and MQTT 5, chapters 3 and 4; RabbitMQ's `rabbit_mqtt_processor` for permissions
and for behaviour that the specification leaves open.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from ...errors import AccessRefused, AMQPError, ConnectionForced, NotAllowed, PreconditionFailed
from ...model.limits import TooManyConnections, TooManyQueues
from ...wire import mqtt
from ...wire.mqtt import MQTT5, Connect, MQTTError, PropertyValues, Publish, Reader, Reason
from ..protocol import CLOSED, GREETING, OPEN, OPENING, ServerConnection
from ..sasl import LoginRefused
from .clients import clients_of
from .conversion import is_valid_filter, to_amqp
from .session import LONGEST_SESSION, QUEUES, Session, Subscription

VERSIONS = {3: "MQTT 3-1-0", 4: "MQTT 3-1-1", MQTT5: "MQTT 5-0"}
"""The supported protocol levels, and RabbitMQ's display name for each."""
LARGEST_LOGIN = 65_536
"""Maximum packet size in bytes before login, and the lower bound of the limit after login."""
ALIASES = 16
"""Maximum number of topic aliases that a client may define."""
LONGEST_NAME = 255
SHARED = "$share/"
_OLD_CODES = {
    Reason.UNSUPPORTED_VERSION: 1, Reason.CLIENT_ID_NOT_VALID: 2,
    Reason.BAD_USER_NAME_OR_PASSWORD: 4, Reason.NOT_AUTHORIZED: 5, Reason.QUOTA_EXCEEDED: 5,
}  # fmt: skip
"""CONNACK return codes for MQTT 3.1 and 3.1.1. Any other reason is reported as 3."""
_REASONS: dict[type[AMQPError], Reason] = {
    AccessRefused: Reason.NOT_AUTHORIZED,
    ConnectionForced: Reason.SERVER_SHUTTING_DOWN,
    NotAllowed: Reason.NOT_AUTHORIZED,
    PreconditionFailed: Reason.IMPLEMENTATION_SPECIFIC,
    TooManyConnections: Reason.QUOTA_EXCEEDED,
    TooManyQueues: Reason.QUOTA_EXCEEDED,
}


def _reason_of(error: AMQPError) -> Reason:
    if isinstance(error, MQTTError):
        return error.reason
    return _REASONS.get(type(error), Reason.UNSPECIFIED)


class MQTTConnection(ServerConnection):
    """The server side of an MQTT connection, without I/O. Guarded by the broker's lock."""

    def begin(self) -> None:
        """Initialize the state that is specific to MQTT."""
        self.version = 0
        self.session: Session | None = None
        self._largest = LARGEST_LOGIN
        self._will: Publish | None = None
        self._aliases: dict[int, str] = {}

    # -- Input

    def consume(self, data: bytes) -> None:
        """Parse and handle the next bytes from the client."""
        at = 0
        try:
            while at < len(data) and self.state is not CLOSED:
                place = mqtt.split(data, at, self._largest)
                if place is None or place[1] > len(data):
                    self.keep(data[at:], 1 if place is None else place[1] - len(data))
                    return
                kind = data[at] >> 4
                if self.full or (kind == mqtt.PUBLISH and self.gate.should_wait):
                    self.hold(data[at:], not self.full)
                    return
                if (self.state is GREETING) is not (kind == mqtt.CONNECT):
                    words = f"unexpected packet type {kind} in connection state {self.state.value}"
                    raise MQTTError(Reason.PROTOCOL_ERROR, words)
                handler = _HANDLERS.get(kind)
                if handler is None:
                    raise MQTTError(
                        Reason.MALFORMED_PACKET, f"packet type {kind} is not valid from a client"
                    )
                handler(self, Reader(data, *place), data[at] & 15)
                at = place[1]
        except AMQPError as error:
            self.fail(error)

    def connect(self, reader: Reader, _: int) -> None:
        """Handle CONNECT: authenticate, then resume the session or start a new one."""
        self.state = OPENING
        try:
            said = mqtt.read_connect(reader)
            self.version, self.protocol = said.version, VERSIONS[said.version]
            is_nameless = not said.client_id
            present = self._open(said, self._log_in(said))
        except MQTTError as error:
            self._refuse(error.reason, str(error))
        except LoginRefused:
            self._refuse(Reason.BAD_USER_NAME_OR_PASSWORD, "")
        except AMQPError as error:
            self._refuse(_reason_of(error), error.log_text)
        else:
            self._accept(said, present, is_nameless)

    def _log_in(self, said: Connect) -> str:
        """Authenticate the client and return the name of its virtual host. Raises `AMQPError`."""
        if "authentication_method" in said.properties:
            raise MQTTError(
                Reason.BAD_AUTHENTICATION_METHOD, "enhanced authentication is not supported"
            )
        mechanism, name, password = "PLAIN", said.user, said.password
        if name is None and password is None:
            name, password = "guest", b"guest"
            mechanism = "EXTERNAL" if self.peer.certificate else "PLAIN"
        vhost, colon, user = (name or "").rpartition(":")
        response = b"\0" + user.encode() + b"\0" + (password or b"")
        self.peer.protocol = "mqtt"
        self.log_in(mechanism, response)
        vhost = vhost if colon else "/"
        if vhost not in self.broker.vhosts:
            words = f"virtual host {vhost!r} does not exist"
            raise MQTTError(Reason.BAD_USER_NAME_OR_PASSWORD, words)
        return vhost

    def _open(self, said: Connect, vhost: str) -> bool:
        """Open the session, and return whether an existing one was resumed."""
        if not said.client_id:
            if not said.clean and said.version < MQTT5:
                raise MQTTError(
                    Reason.CLIENT_ID_NOT_VALID, "a persistent session requires a client identifier"
                )
            said.client_id = self.broker.model.unique_name()
        client_id = said.client_id
        if len(QUEUES[0].format(client_id).encode()) > LONGEST_NAME:
            raise MQTTError(Reason.CLIENT_ID_NOT_VALID, "the client identifier is too long")
        self._check_will_and_limits(said)
        self.client_properties = {"client_id": client_id, "connection_name": client_id}
        self.attach(vhost, client_id)
        shared = clients_of(self.broker.vhosts[vhost])
        before = shared.sessions.get(client_id)
        if before is not None:
            if said.clean:
                before.expiry = 0  # the old session ends now, so a delayed will is due
            words = "another connection with the same client identifier took over the session"
            before.connection.fail(MQTTError(Reason.SESSION_TAKEN_OVER, words))
        self.session = Session(self, shared.retained, said)
        present = self.session.begin(said.clean)
        shared.sessions[client_id] = self.session
        return present

    def _check_will_and_limits(self, said: Connect) -> None:
        """Raise `MQTTError` for an invalid will, or a client limit of 0."""
        if said.will is not None:
            if said.will.qos > 1 and said.version == MQTT5:
                raise MQTTError(
                    Reason.QOS_NOT_SUPPORTED, "QoS 2 is not supported for an MQTT 5 will"
                )
            self._topic(said.will.topic, {})
            to_amqp(0, said.will.properties)
        for name in ("receive_maximum", "maximum_packet_size"):
            if said.properties.get(name) == 0:
                raise MQTTError(Reason.PROTOCOL_ERROR, f"property {name} must not be 0")

    def _accept(self, said: Connect, present: bool, is_nameless: bool) -> None:
        self.state = OPEN
        self._will = said.will
        self._largest = min(max(self.broker.profile.max_message_size, LARGEST_LOGIN), mqtt.LARGEST)
        self.heartbeats.listen(self.now(), said.keep_alive)
        more = b""
        if said.version == MQTT5:
            values: dict[str, Any] = {
                "session_expiry": self._session.expiry,
                "maximum_qos": 1,
                "maximum_packet_size": self._largest,
                "topic_alias_maximum": ALIASES,
                "shared_available": 0,
            }
            if is_nameless:
                values["assigned_client_id"] = said.client_id
            more = mqtt.properties(values)
        self.write(mqtt.packet(mqtt.CONNACK, bytes((present, 0)) + more))

    def _refuse(self, reason: Reason, words: str) -> None:
        """Send a CONNACK with a failure code and close the connection."""
        is_5 = self.version == MQTT5
        answer = bytes((0, reason, 0)) if is_5 else bytes((0, _OLD_CODES.get(reason, 3)))
        self.write(mqtt.packet(mqtt.CONNACK, answer))
        self._will = None
        self.close_model()
        self.hang_up(words)

    def publish(self, reader: Reader, flags: int) -> None:
        """Handle PUBLISH: validate the packet and publish its message."""
        message = mqtt.read_publish(reader, flags, self.version == MQTT5)
        if message.qos > 2 or (message.qos and not message.identifier):
            raise MQTTError(
                Reason.MALFORMED_PACKET, "PUBLISH has an invalid QoS or packet identifier"
            )
        if message.qos == 2 and self.version == MQTT5:
            raise MQTTError(Reason.QOS_NOT_SUPPORTED, "QoS 2 is not supported with MQTT 5")
        message.topic = self._topic(message.topic, message.properties)
        assert self.session is not None  # `_session`, inlined for the hot path
        self.session.publish(message)

    def _topic(self, topic: str, values: dict[str, Any]) -> str:
        alias = values.pop("topic_alias", None)
        if alias is not None:
            if not 0 < alias <= ALIASES:
                raise MQTTError(Reason.TOPIC_ALIAS_INVALID, f"topic alias {alias} is out of range")
            topic = topic or self._aliases.get(alias, "")
            self._aliases[alias] = topic
        if not topic:
            raise MQTTError(
                Reason.PROTOCOL_ERROR, "message has an empty topic or an unknown topic alias"
            )
        if "+" in topic or "#" in topic or len(topic.encode()) > LONGEST_NAME:
            words = f"topic {topic[:60]!r} contains a wildcard or exceeds {LONGEST_NAME} bytes"
            raise MQTTError(Reason.TOPIC_NAME_INVALID, words)
        return topic

    def acked(self, reader: Reader, _: int) -> None:
        """Handle PUBACK: settle the delivery."""
        identifier = reader.number()
        self._session.ack(identifier, reader.left > 0 and reader.byte() >= Reason.UNSPECIFIED)

    def release(self, reader: Reader, _: int) -> None:
        """Handle PUBREL: complete a QoS 2 publish with PUBCOMP."""
        identifier = reader.number()
        self._session.unreleased.discard(identifier)
        self.write(mqtt.packet(mqtt.PUBCOMP, mqtt.number(identifier)))

    def subscribe(self, reader: Reader, flags: int) -> None:
        """Handle SUBSCRIBE: send SUBACK, then any retained messages.

        If the broker rejects a subscription, the remaining filters are not tried and the connection
        is closed.
        """
        session, identifier, values = self._session, reader.number(), self._values(reader)
        if flags != 2 or not reader.left:
            raise MQTTError(
                Reason.MALFORMED_PACKET, "SUBSCRIBE has invalid flags or no topic filter"
            )
        codes, retained = bytearray(), []
        refusal: AMQPError | None = None
        while reader.left:
            topic_filter, wanted = reader.text(), self._wanted(reader.byte(), values)
            reason = self._filter_refused(topic_filter)
            if reason is None and refusal is None:
                try:
                    if session.subscribe(topic_filter, wanted):
                        retained.append((topic_filter, wanted))
                except AMQPError as error:
                    refusal = error
            if refusal is not None:
                reason = _reason_of(refusal)
            refused = Reason.UNSPECIFIED if self.version < MQTT5 else reason
            codes.append(wanted.qos if reason is None else refused or 0)
        self._reply(mqtt.SUBACK, identifier, codes)
        if refusal is not None:
            raise refusal
        for topic_filter, wanted in retained:
            session.send_retained(topic_filter, wanted)

    def _wanted(self, options: int, values: PropertyValues) -> Subscription:
        qos, handling = options & 3, options >> 4 & 3
        if max(qos, handling) > 2:
            raise MQTTError(Reason.MALFORMED_PACKET, f"invalid subscription options {options:#x}")
        if self.version < MQTT5:
            return Subscription(min(qos, 1))
        identifier = values.get("subscription_id", [None])[0]
        return Subscription(min(qos, 1), bool(options & 4), bool(options & 8), handling, identifier)

    def _filter_refused(self, topic_filter: str) -> Reason | None:
        if topic_filter.startswith(SHARED):
            return Reason.SHARED_SUBSCRIPTIONS_NOT_SUPPORTED
        if not is_valid_filter(topic_filter) or len(topic_filter.encode()) > LONGEST_NAME:
            return Reason.TOPIC_FILTER_INVALID
        return None

    def unsubscribe(self, reader: Reader, _: int) -> None:
        """Handle UNSUBSCRIBE: remove the subscriptions and send UNSUBACK."""
        identifier, codes = reader.number(), bytearray()
        self._values(reader)
        while reader.left:
            there = self._session.unsubscribe(reader.text())
            codes.append(Reason.SUCCESS if there else Reason.NO_SUBSCRIPTION_EXISTED)
        self._reply(mqtt.UNSUBACK, identifier, codes if self.version == MQTT5 else b"")

    def ping(self, _: Reader, __: int) -> None:
        """Handle PINGREQ: send PINGRESP."""
        self.write(mqtt.packet(mqtt.PINGRESP))

    def disconnect(self, reader: Reader, _: int) -> None:
        """Handle DISCONNECT. A normal disconnect (reason code 0) discards the will."""
        reason = reader.byte() if reader.left else 0
        values = reader.properties() if reader.left else {}
        if reason == Reason.SUCCESS:
            self._will = None
        session = self._session
        if session.expiry:
            wanted = values.get("session_expiry", session.expiry)
            session.expiry = min(wanted, LONGEST_SESSION)
        self.close_model()
        self.hang_up("closed by the client")

    # -- Output

    @property
    def _session(self) -> Session:
        assert self.session is not None
        return self.session

    def _values(self, reader: Reader) -> PropertyValues:
        return reader.properties() if self.version == MQTT5 else {}

    def _reply(self, kind: int, identifier: int, codes: bytes | bytearray) -> None:
        more = b"\0" if self.version == MQTT5 else b""
        self.write(mqtt.packet(kind, mqtt.number(identifier) + more + codes))

    def drain(self) -> None:
        """Encode the deliveries and events in the model's delivery queue as packets."""
        if self.session is not None and self.model is not None and self.model.delivery_queue:
            try:
                self.session.drain()
            except AMQPError as error:
                self.fail(error)

    # -- Closing

    def _silent(self) -> None:
        self.fail(MQTTError(Reason.KEEP_ALIVE_TIMEOUT, "missed heartbeats"))

    def say_closing(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """Close the connection, first sending DISCONNECT if the client uses MQTT 5."""
        if self.version == MQTT5:
            self.write(mqtt.packet(mqtt.DISCONNECT, bytes((_reason_of(error), 0))))
        self.hang_up("")

    def close_model(self) -> None:
        """Publish the will, end a non-persistent session, and close the model connection."""
        self.drain()
        session, self.session = self.session, None
        if session is not None and self.model is not None:
            will, self._will = self._will, None
            vhost = self.model.vhost
            is_there = not self.broker.closed and self.broker.vhosts.get(vhost.name) is vhost
            sessions = clients_of(vhost).sessions
            if sessions.get(session.client_id) is session:
                del sessions[session.client_id]
            with suppress(AMQPError):  # the client may no longer have the permissions
                if will is not None and is_there:
                    session.publish_will(will)
            with suppress(AMQPError):
                session.end()
        super().close_model()


_HANDLERS: Mapping[int, Callable[[MQTTConnection, Reader, int], None]] = {
    mqtt.CONNECT: MQTTConnection.connect,
    mqtt.PUBLISH: MQTTConnection.publish,
    mqtt.PUBACK: MQTTConnection.acked,
    mqtt.PUBREL: MQTTConnection.release,
    mqtt.SUBSCRIBE: MQTTConnection.subscribe,
    mqtt.UNSUBSCRIBE: MQTTConnection.unsubscribe,
    mqtt.PINGREQ: MQTTConnection.ping,
    mqtt.DISCONNECT: MQTTConnection.disconnect,
}
"""Handlers for the packet types that a client may send."""
