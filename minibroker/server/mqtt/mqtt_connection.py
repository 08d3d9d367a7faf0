"""One MQTT client connection. It owns no socket, clock or thread.

Source: MQTT 3.1.1 and MQTT 5, chapters 3 and 4; RabbitMQ's `rabbit_mqtt_processor` for permissions
and for behaviour that the specification leaves open.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from ...errors import AccessRefused, AMQPError, ConnectionForced, NotAllowed, PreconditionFailed
from ...model.access import AnswerPending
from ...model.declare import MAX_NAME_BYTES
from ...model.flow_control import ADMITTED
from ...model.limits import TooManyConnections, TooManyQueues
from ...wire import mqtt
from ...wire.amqp.frames import Piece
from ...wire.mqtt import MQTT5, Connect, MQTTError, PropertyValues, Publish, Reader, Reason
from ..incomplete import UNCOUNTED_BYTES
from ..login import Authenticator
from ..protocol import (
    CLOSED,
    DELIVERY_WINDOW,
    GREETING,
    MISSED_HEARTBEATS,
    OPEN,
    OPENING,
    ServerConnection,
)
from ..sasl import LoginRefused
from .clients import clients_of
from .conversion import MAX_TOPIC_SIZE, is_valid_filter, key_of, to_amqp
from .memory import has_headroom
from .queues import SESSION_QUEUES, queue_name
from .sender import MAX_TOPIC_ALIASES
from .session import Session, prepare_checks
from .subscriptions import Subscription

VERSIONS = {3: "MQTT 3-1-0", 4: "MQTT 3-1-1", MQTT5: "MQTT 5-0"}
"""The supported protocol levels, and RabbitMQ's display name for each."""
MAX_CONNECT_SIZE = 65_536
"""Maximum packet size in bytes before login, and the lower bound of the limit after login."""
FILTER_BATCH = 100
"""The number of topic filters to subscribe or unsubscribe before other clients are served."""
LEVELS_PER_FILTER = 10
"""Each further 10 levels of a topic filter count as another filter in `FILTER_BATCH`."""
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


def _log_in(authenticator: Authenticator, packet: Connect, client_id: str) -> tuple[str, str]:
    """Authenticate a client and return its user name and virtual host. Raises `AMQPError`.

    Source: RabbitMQ documentation, "MQTT Plugin".
    """
    if "authentication_method" in packet.properties:
        raise MQTTError(
            Reason.BAD_AUTHENTICATION_METHOD, "enhanced authentication is not supported"
        )
    settings, peer = authenticator.settings, authenticator.peer
    peer.protocol = "mqtt"
    vhost, colon, name = (packet.user or "").rpartition(":")
    vhost = vhost if colon else settings.mqtt_vhost
    authenticator.context = {"vhost": vhost, "client_id": client_id}
    if packet.user is not None or packet.password is not None:
        user = authenticator.with_password("PLAIN", name, packet.password or b"")
    elif peer.certificate and settings.mqtt_cert_login:
        user = authenticator.with_certificate()
    else:
        name = authenticator.anonymous_user(settings.mqtt_anonymous_user)
        user = authenticator.anonymously("PLAIN", name)
    if vhost not in authenticator.broker.vhosts:
        detail = f"virtual host {vhost!r} does not exist"
        raise MQTTError(Reason.BAD_USER_NAME_OR_PASSWORD, detail)
    return user, vhost


class MQTTConnection(ServerConnection):
    """The server side of an MQTT connection, without I/O. Guarded by the broker's lock."""

    def begin(self) -> None:
        """Initialize the state that is specific to MQTT."""
        self.version = 0
        self.session: Session | None = None
        self._vhost_sessions: dict[str, Session] = {}
        """The sessions in the client's virtual host, which may be deleted before this closes."""
        self._max_packet_size = MAX_CONNECT_SIZE
        self._will: Publish | None = None
        self._aliases: dict[int, str] = {}
        self._request: Iterator[str] | None = None
        """The unfinished CONNECT, SUBSCRIBE or UNSUBSCRIBE. A step yields the filter it handled."""
        self._filters_left = FILTER_BATCH

    # -- Input

    def consume(self, data: bytes) -> None:  # noqa: C901 -- the hot path, without calls
        """Parse and handle the next bytes from the client."""
        at, self._filters_left = 0, FILTER_BATCH
        try:
            while self.state is not CLOSED:
                if self._request is not None:
                    if self._continue_request(self._request):
                        continue  # a rejected CONNECT has closed the connection
                    self.hold(data[at:])
                    return
                if at == len(data):
                    return
                bounds = mqtt.split(data, at, self._max_packet_size)
                if bounds is None or bounds[1] > len(data):
                    self._await_rest(data[at:], 1 if bounds is None else bounds[1] - len(data))
                    return
                kind, flags = data[at] >> 4, data[at] & 15
                handler = _HANDLERS.get(kind)
                if handler is None or (self.state is GREETING) is not (kind == mqtt.CONNECT):
                    raise self._unexpected(kind)
                if self.full:
                    self.hold(data[at:])
                    return
                if kind != mqtt.PUBLISH or not (
                    self.flow_control.should_wait or self.incomplete.size
                ):
                    handler(self, Reader(data, *bounds), flags)
                elif not self._publish_if_exempt(Reader(data, *bounds), flags):
                    self.hold(data[at:], blocked=True)
                    return
                at = bounds[1]
        except AMQPError as error:
            self._report_if_oversized(error, data, at)
            self.fail(error)
        except AnswerPending as pending:  # in PUBLISH
            self.wait_for(pending)
            self.hold(data[at:])

    def _report_if_oversized(self, error: AMQPError, data: bytes, at: int) -> None:
        """Report the packet at `at` if it is an oversized PUBLISH, with any topic that arrived."""
        is_oversized = _reason_of(error) is Reason.PACKET_TOO_LARGE
        if not is_oversized or self.session is None or data[at] >> 4 != mqtt.PUBLISH:
            return
        start, end = mqtt.split(data, at, sys.maxsize) or (at, at)
        topic = ""
        with suppress(MQTTError):
            topic = Reader(data, start, min(end, len(data))).text()
        self.session.report_refusal(error, topic, end - start)

    def _await_rest(self, start: bytes, missing: int) -> None:
        """Buffer an incomplete packet. Flow control applies to a large PUBLISH at this point."""
        size = len(start) + missing
        if size > UNCOUNTED_BYTES and start[0] >> 4 == mqtt.PUBLISH:
            if self.flow_control.should_wait:
                self.hold(start, blocked=True)
                return
            self.incomplete.add(size)
        self.keep_partial(start, missing)

    def _unexpected(self, kind: int) -> MQTTError:
        if kind not in _HANDLERS:
            detail = f"packet type {kind} is not valid from a client"
            return MQTTError(Reason.MALFORMED_PACKET, detail)
        detail = f"unexpected packet type {kind} in connection state {self.state.value}"
        return MQTTError(Reason.PROTOCOL_ERROR, detail)

    def _continue_request(self, request: Iterator[str]) -> bool:
        """Handle topic filters up to the end of the batch. Return whether the request is done."""
        while self._filters_left > 0 and not self.is_waiting:
            topic_filter = next(request, None)
            if topic_filter is None:
                self._request = None
                return True
            self._filters_left -= 1 + key_of(topic_filter).count(".") // LEVELS_PER_FILTER
        self.owner.wake()
        return False

    def _until_answered[T](self, operation: Callable[[], T]) -> Generator[str, None, T]:
        """Run an operation of a request, and repeat it after each `AnswerPending`."""
        while True:
            try:
                return operation()
            except AnswerPending as pending:
                self.wait_for(pending)
            yield ""

    def connect(self, reader: Reader, _: int) -> None:
        """Start handling CONNECT."""
        self.state, self._request = OPENING, self._connect(reader)

    def _connect(self, reader: Reader) -> Iterator[str]:
        """Authenticate the client, then resume the session or start a new one."""
        try:
            self.version = mqtt.read_version(reader)  # determines the format of a rejection
            self.protocol = VERSIONS[self.version]
            packet = mqtt.read_connect(reader, self.version)
            id_was_assigned = not packet.client_id
            self.client_properties = {"connection_name": packet.client_id}  # for a failed login
            client_id = packet.client_id or self.broker._model.unique_name()
            login = partial(_log_in, self.authenticator, packet, client_id)
            self.user, vhost = yield from self._until_answered(login)
            self._check_connect(packet, client_id)
            yield from self._until_answered(partial(self.attach, vhost, client_id))
            present = yield from self._until_answered(partial(self._open, packet))
        except MQTTError as error:
            self._reject_connect(error.reason, str(error))
        except LoginRefused:
            self._reject_connect(Reason.BAD_USER_NAME_OR_PASSWORD, "")
        except AMQPError as error:
            self._reject_connect(_reason_of(error), error.log_text)
        else:
            self._accept(packet, present, id_was_assigned)

    def _check_connect(self, packet: Connect, client_id: str) -> None:
        """Validate CONNECT and give it its client identifier. Raises `MQTTError`."""
        if not packet.client_id and not packet.clean and packet.version < MQTT5:
            raise MQTTError(
                Reason.CLIENT_ID_NOT_VALID, "a persistent session requires a client identifier"
            )
        packet.client_id = client_id
        if len(queue_name(SESSION_QUEUES[0], client_id).encode()) > MAX_NAME_BYTES:
            raise MQTTError(Reason.CLIENT_ID_NOT_VALID, "the client identifier is too long")
        self._check_will_and_limits(packet)
        self.client_properties = {"client_id": client_id, "connection_name": client_id}

    def _open(self, packet: Connect) -> bool:
        """Open the session, and return whether an existing one was resumed."""
        model, client_id = self.model, packet.client_id
        assert model is not None
        if model.closed:
            raise model._close_reason()
        shared = clients_of(self.broker, model.vhost)
        self._vhost_sessions = shared.sessions
        before = shared.sessions.get(client_id)
        if before is not None:
            if packet.clean:
                before.expiry = 0  # the old session ends now, so a delayed will is due
            detail = "another connection with the same client identifier took over the session"
            before.connection.fail(MQTTError(Reason.SESSION_TAKEN_OVER, detail))
        if model.access.is_external:
            prepare_checks(model, self.settings.mqtt_exchange, packet)
        self.session = Session(self, shared.retained, shared.memory, packet)
        present = self.session.begin(packet.clean)
        shared.sessions[client_id] = self.session
        return present

    def _check_will_and_limits(self, packet: Connect) -> None:
        """Raise `MQTTError` for an invalid will, or a client limit of 0."""
        if packet.will is not None:
            if packet.will.qos > 1 and packet.version == MQTT5:
                raise MQTTError(
                    Reason.QOS_NOT_SUPPORTED, "QoS 2 is not supported for an MQTT 5 will"
                )
            self._topic(packet.will.topic, {})
            to_amqp(0, packet.will.properties)
        for name in ("receive_maximum", "maximum_packet_size"):
            if packet.properties.get(name) == 0:
                raise MQTTError(Reason.PROTOCOL_ERROR, f"property {name} must not be 0")

    def _accept(self, packet: Connect, present: bool, id_was_assigned: bool) -> None:
        self.state = OPEN
        self._will = packet.will
        self._max_packet_size = min(
            max(self.broker.profile.max_message_size, MAX_CONNECT_SIZE), mqtt.MAX_PACKET_SIZE
        )
        self.heartbeats.start_keep_alive(self.now(), packet.keep_alive)
        more = b""
        if packet.version == MQTT5:
            values: dict[str, Any] = {
                "session_expiry": self._session.expiry,
                "maximum_qos": 1,
                "maximum_packet_size": self._max_packet_size,
                "topic_alias_maximum": MAX_TOPIC_ALIASES,
                "shared_available": 0,
            }
            if id_was_assigned:
                values["assigned_client_id"] = packet.client_id
            more = mqtt.properties(values)
        self.write(mqtt.packet(mqtt.CONNACK, bytes((present, 0)) + more))

    def _reject_connect(self, reason: Reason, detail: str) -> None:
        """Send a CONNACK with a failure code and close the connection."""
        is_5 = self.version == MQTT5
        answer = bytes((0, reason, 0)) if is_5 else bytes((0, _OLD_CODES.get(reason, 3)))
        self.write(mqtt.packet(mqtt.CONNACK, answer))
        self._will = None
        if detail:  # a refused login is already recorded
            self.record_error(detail)
        self.close_model()
        self.hang_up(detail)

    def publish(self, reader: Reader, flags: int, timeout: float | None = None) -> None:
        """Handle PUBLISH: validate the packet and publish its message."""
        message = mqtt.read_publish(reader, flags, self.version == MQTT5)
        try:
            if message.qos == 2 and self.version == MQTT5:
                raise MQTTError(Reason.QOS_NOT_SUPPORTED, "QoS 2 is not supported with MQTT 5")
            message.topic = self._topic(message.topic, message.properties)
        except MQTTError as error:
            self._session.report_refusal(error, message.topic, message.body)
            raise
        self._session.publish(message, timeout)

    def _publish_if_exempt(self, reader: Reader, flags: int) -> bool:
        """Handle a PUBLISH that is exempt from flow control, and return `False` for any other.

        A message that is already counted as incomplete is exempt. So is clearing a retained
        message, because no subscriber can end an alarm that retained messages have caused.
        """
        if not (self.incomplete.size or self._may_clear_retained(replace(reader), flags)):
            return False
        self.publish(reader, flags, ADMITTED)
        self.incomplete.clear()
        return True

    def _may_clear_retained(self, reader: Reader, flags: int) -> bool:
        alarm = self.broker._model.alarm
        if not (flags & 1 and alarm is not None and alarm.active and has_headroom(alarm)):
            return False
        return not mqtt.read_publish(reader, flags, self.version == MQTT5).body

    def _topic(self, topic: str, values: dict[str, Any]) -> str:
        alias = values.pop("topic_alias", None)
        if alias is not None:
            if not 0 < alias <= MAX_TOPIC_ALIASES:
                raise MQTTError(Reason.TOPIC_ALIAS_INVALID, f"topic alias {alias} is out of range")
            topic = topic or self._aliases.get(alias, "")
            self._aliases[alias] = topic
        if not topic:
            raise MQTTError(
                Reason.PROTOCOL_ERROR, "message has an empty topic or an unknown topic alias"
            )
        if "+" in topic or "#" in topic or len(topic.encode()) > MAX_TOPIC_SIZE:
            detail = f"topic {topic[:60]!r} contains a wildcard or exceeds {MAX_TOPIC_SIZE} bytes"
            raise MQTTError(Reason.TOPIC_NAME_INVALID, detail)
        return topic

    def acked(self, reader: Reader, _: int) -> None:
        """Handle PUBACK: settle the delivery."""
        identifier = reader.number()
        rejected = reader.left > 0 and reader.byte() >= Reason.UNSPECIFIED
        self._session.sender.ack(identifier, rejected)

    def release(self, reader: Reader, _: int) -> None:
        """Handle PUBREL: complete a QoS 2 publish with PUBCOMP."""
        identifier = reader.number()
        self._session.unreleased.discard(identifier)
        self.write(mqtt.packet(mqtt.PUBCOMP, mqtt.number(identifier)))

    def subscribe(self, reader: Reader, flags: int) -> None:
        """Start handling a SUBSCRIBE."""
        identifier, values = reader.number(), self._read_properties(reader)
        if flags != 2 or not reader.left:
            raise MQTTError(
                Reason.MALFORMED_PACKET, "SUBSCRIBE has invalid flags or no topic filter"
            )
        if values.get("subscription_id", [None])[0] == 0:
            raise MQTTError(Reason.PROTOCOL_ERROR, "the subscription identifier must not be 0")
        self._request = self._subscribe(reader, identifier, values)

    def _subscribe(self, reader: Reader, identifier: int, values: PropertyValues) -> Iterator[str]:
        """Subscribe to one filter per step, then send SUBACK and the first retained messages.

        If the model rejects a subscription, the remaining filters are not tried and the connection
        is closed. A subscription that exceeds a limit fails on its own.
        """
        session, codes = self._session, bytearray()
        refusal: AMQPError | None = None
        limit = ""
        session.sender.paused = True
        while reader.left:
            topic_filter = reader.text()
            subscription = self._parse_subscription(reader.byte(), values)
            reason = self._filter_error(topic_filter) if refusal is None else _reason_of(refusal)
            try:
                if reason is None:
                    subscribe = partial(session.subscribe, topic_filter, subscription)
                    yield from self._until_answered(subscribe)
            except MQTTError as error:
                reason, limit = error.reason, str(error)
            except AMQPError as error:
                reason, refusal = _reason_of(error), error
            refused = Reason.UNSPECIFIED if self.version < MQTT5 else reason
            codes.append(subscription.qos if reason is None else refused or 0)
            yield topic_filter
        self._reply(mqtt.SUBACK, identifier, codes)
        if limit:
            self.owner.log("dropped", request="SUBSCRIBE", reason=limit, user=self.user)
        if refusal is not None:
            raise refusal
        session.sender.paused = False
        session.sender.send_backlog()

    def _parse_subscription(self, options: int, values: PropertyValues) -> Subscription:
        qos, handling = options & 3, options >> 4 & 3
        if max(qos, handling) > 2:
            raise MQTTError(Reason.MALFORMED_PACKET, f"invalid subscription options {options:#x}")
        if self.version < MQTT5:
            return Subscription(min(qos, 1))
        identifier = values.get("subscription_id", [None])[0]
        return Subscription(min(qos, 1), bool(options & 4), bool(options & 8), handling, identifier)

    def _filter_error(self, topic_filter: str) -> Reason | None:
        if topic_filter.startswith(SHARED):
            return Reason.SHARED_SUBSCRIPTIONS_NOT_SUPPORTED
        if not is_valid_filter(topic_filter):
            return Reason.TOPIC_FILTER_INVALID
        return None

    def unsubscribe(self, reader: Reader, _: int) -> None:
        """Start handling an UNSUBSCRIBE."""
        identifier = reader.number()
        self._read_properties(reader)
        self._request = self._unsubscribe(reader, identifier)

    def _unsubscribe(self, reader: Reader, identifier: int) -> Iterator[str]:
        """Remove one subscription per step, then send UNSUBACK."""
        codes = bytearray()
        while reader.left:
            topic_filter = reader.text()
            unsubscribe = partial(self._session.unsubscribe, topic_filter)
            existed = yield from self._until_answered(unsubscribe)
            codes.append(Reason.SUCCESS if existed else Reason.NO_SUBSCRIPTION_EXISTED)
            yield topic_filter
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
            session.expiry = min(wanted, self.settings.mqtt_max_session_expiry)
        self.close_model()
        self.hang_up("closed by the client")

    # -- Output

    @property
    def _session(self) -> Session:
        assert self.session is not None
        return self.session

    def _read_properties(self, reader: Reader) -> PropertyValues:
        return reader.properties() if self.version == MQTT5 else {}

    def _reply(self, kind: int, identifier: int, codes: bytes | bytearray) -> None:
        more = b"\0" if self.version == MQTT5 else b""
        self.write(mqtt.packet(kind, mqtt.number(identifier) + more + codes))

    def drain(self) -> None:
        """Encode the sender's backlog and the model's delivery queue as packets."""
        session = self.session
        if session is not None and self.model is not None:
            try:
                if self.model.delivery_queue:
                    session.drain()
                if session.sender.has_backlog:
                    session.sender.send_backlog()
            except AMQPError as error:
                self.fail(error)

    def delivery_capacity(self) -> int:
        """Return the bytes of deliveries to take from the queues: none while there is a backlog."""
        has_backlog = self.session is not None and self.session.sender.has_backlog
        return 0 if has_backlog else DELIVERY_WINDOW

    def take(self) -> list[Piece]:
        """Return and clear the pending output, and let the sender produce more."""
        pieces = super().take()
        session = self.session
        if session is not None:
            sender = session.sender
            if sender.has_backlog and sender.budget <= 0:
                with self.lock:
                    self.owner.wake()
            sender.budget = DELIVERY_WINDOW
        return pieces

    # -- Closing

    def _on_heartbeat_timeout(self) -> None:
        self.fail(MQTTError(Reason.KEEP_ALIVE_TIMEOUT, MISSED_HEARTBEATS))

    def send_closing(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """Close the connection, first sending DISCONNECT if the client uses MQTT 5."""
        if self.version == MQTT5:
            self.write(mqtt.packet(mqtt.DISCONNECT, bytes((_reason_of(error), 0))))
        self.hang_up("")

    def close_model(self) -> None:
        """Publish the will, end a non-persistent session, and close the model connection."""
        session, self.session, self._request = self.session, None, None
        if session is not None and self.model is not None:
            self.model.access.freeze()
            with suppress(AMQPError):  # the connection is already closing
                session.drain()
            will, self._will = self._will, None
            vhost = self.model.vhost
            vhost_exists = not self.broker.closed and self.broker.vhosts.get(vhost.name) is vhost
            sessions = self._vhost_sessions
            if sessions.get(session.client_id) is session:
                del sessions[session.client_id]
            if will is not None and vhost_exists:
                try:
                    session.publish_will(will)
                except AMQPError as error:  # such as a missing permission or exchange
                    self.owner.log("dropped", will=will.topic, reason=error.log_text)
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
