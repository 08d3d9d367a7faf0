"""A minimal MQTT client without threads. The caller drives it by calling `pump`.

Source: MQTT 3.1.1 and MQTT 5, chapter 3. The reason codes are in MQTT 5 section 2.4.
"""

from __future__ import annotations

import socket
import struct
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Any, Literal

from minibroker.wire import mqtt
from minibroker.wire.mqtt import MAX_PACKET_SIZE, Reason

from ... import exceptions
from ...network.dialling import dial, masked_url
from ...network.nonblocking import WOULD_BLOCK, NonBlockingSocket
from ...transport.base import Address
from ...transport.publishes import PublishTracker
from ..extensions import MessageForbidden, NoSubscribers
from .settings import MAX_WINDOW, MQTT5, Settings, incompatibility

MIN_PROGRESS_BYTES = 128
"""The number of bytes that the peer must acknowledge at the TCP level to count as activity. A ping
is smaller, even with TLS. That matters because the kernel of a hung server still acknowledges it.
"""
KEEPALIVE = 600
"""The keepalive interval sent to the server, in seconds. It is long because a large packet on a
slow network only counts once it has arrived completely. `LivenessMonitor` pings much sooner.
"""
PING_INTERVAL = 6.0
"""Seconds of inactivity before a ping, unless the connection specifies a heartbeat interval."""
CLOSE_TIMEOUT = 1.0
"""Seconds to wait, when closing, for the server to receive the last acks."""
SEND_BUFFER_SIZE = 32768
"""The socket's send buffer size, on platforms that do not report unacknowledged bytes."""
CONNECT_TIMEOUT = 5.0
"""The default timeout for connecting and subscribing, in seconds."""
MIN_CONNACK_TIMEOUT = 0.25
"""The minimum time to wait for CONNACK, in seconds, even if the connect timeout is used up."""
POLL_INTERVAL = 0.5
"""The longest wait in `pump`, in seconds, between keepalive checks."""
MAX_BACKLOG = 32 << 20
"""The estimated bytes of undispatched messages above which `keep_alive` stops reading."""
MESSAGE_OVERHEAD = 400
"""The estimated memory of a received message besides its packet, in bytes."""
PORT, PORT_TLS = 1883, 8883
PING, DISCONNECT = mqtt.packet(mqtt.PINGREQ), mqtt.packet(mqtt.DISCONNECT)
MQTT3_REASON_CODES = {1: 0x84, 2: 0x85, 3: 0x88, 4: 0x86, 5: 0x87}
"""Maps the CONNACK return codes of MQTT 3.1.1 to MQTT 5 reason codes."""
FAILURE = Reason.UNSPECIFIED
"""The lowest reason code that indicates a failure."""
MAX_REASON_LENGTH = 500
"""The number of characters of a server's reason string that are shown in errors."""
PAYLOAD_FORMAT_INVALID = 0x99
MESSAGE_ERRORS: dict[int, type[Exception]] = {
    Reason.MALFORMED_PACKET: exceptions.FrameInvalid,
    Reason.NOT_AUTHORIZED: MessageForbidden,
    Reason.TOPIC_NAME_INVALID: exceptions.PreconditionFailed,
    Reason.PACKET_TOO_LARGE: exceptions.ContentTooLarge,
    PAYLOAD_FORMAT_INVALID: exceptions.PreconditionFailed,
}
"""The PUBACK and DISCONNECT reason codes that concern one message, and the exception for each."""


try:
    from fcntl import ioctl
    from termios import TIOCOUTQ
except ImportError:  # not available on Windows
    ioctl = None  # type: ignore[assignment]  # a function on other platforms


class UnsupportedProtocolVersion(exceptions.NotSupported):
    """The server does not support the requested MQTT version."""


class ConnectUnanswered(exceptions.ConnectionLost):
    """The connection was lost before the server sent CONNACK."""


class LivenessMonitor:
    """Decides when to ping an inactive server and when to consider it dead. Times are seconds."""

    def __init__(self, interval: float, now: float) -> None:
        """Allow `interval` seconds of inactivity, then as long for a reply. 0 means no limit."""
        self._interval = interval
        self._last_activity = now
        self._pinged_at: float | None = None
        self._unsent = 0
        """The peak number of unacknowledged bytes since sending last made progress."""

    def record_activity(self, now: float) -> None:
        """Record that data was received or could be sent."""
        self._last_activity = now
        self._pinged_at = None

    def check(self, now: float, unsent: int) -> Literal["", "ask", "lost"]:
        """Return `"ask"` if a ping is due, `"lost"` if the server is dead, and otherwise `""`.

        `unsent` is the number of bytes that the peer has not acknowledged at the TCP level.
        """
        if unsent <= self._unsent - MIN_PROGRESS_BYTES:
            self.record_activity(now)
            self._unsent = unsent
        self._unsent = max(self._unsent, unsent)
        if not self._interval or now - self._last_activity < self._interval:
            return ""
        if self._pinged_at is None:
            self._pinged_at = now
            return "ask"
        return "lost" if now - self._pinged_at >= self._interval else ""

    @property
    def due_at(self) -> float:
        """The time at which `check` has something to report, unless there is activity first."""
        since = self._last_activity if self._pinged_at is None else self._pinged_at
        return since + self._interval if self._interval else inf

    def idle_time(self, now: float) -> float:
        """Return the seconds since the last activity."""
        return now - self._last_activity


class MqttClient:
    """One connection to an MQTT server. It does not reconnect, and is for one thread at a time."""

    def __init__(self, address: Address, settings: Settings) -> None:
        """Connect to the server and wait for its CONNACK. Raises an error if that fails."""
        self._settings = settings
        self.where = masked_url(address)
        self.is_mqtt5 = settings.protocol == MQTT5
        self.messages: deque[mqtt.Publish] = deque()
        """The received messages that have not been dispatched yet."""
        self._backlog_size = 0
        """The estimated bytes received since `messages` was last empty."""
        self.publish_tracker = PublishTracker(max_reasons=MAX_WINDOW)
        """Stores the reasons for a whole window of publishes, which may all be rejected."""
        self.unanswered: dict[int, tuple[int, str, bool]] = {}
        """The sequence number, topic and retain flag of each unconfirmed publish, by packet ID."""
        self.limits: dict[str, Any] = {}
        """The server's CONNACK properties, by name. A missing property means no limit."""
        self.session_present = False
        """Whether the server resumed a stored session for this client ID."""
        self._connack: int | None = None
        """The CONNACK reason code, where 0 means success."""
        self._suback: int | None = None
        """The SUBACK reason code: the granted QoS, or a failure."""
        self._last_reason = ""
        """A description of the most recent reason code."""
        self._events = 0
        """The number of packets received, not counting ping responses."""
        self._identifier = 0
        self._waiting: deque[bytes] = deque()
        """PUBLISH packets that are held back by the window or the server's Receive Maximum."""
        self._receive_buffer = bytearray()
        """The received bytes of an incomplete packet."""
        self._send_buffer: deque[memoryview] = deque()
        """Data that the socket has not accepted yet."""
        self._write_lock = threading.Lock()
        """Serializes writes, because another thread may call `close`."""
        self._lost: Exception | None = None
        """The error that ended the connection."""
        interval = PING_INTERVAL if address.heartbeat is None else address.heartbeat
        self.liveness = LivenessMonitor(interval, time.monotonic())
        self._keepalive = 0 if address.heartbeat == 0 else KEEPALIVE
        self._sent_at = 0.0
        timeout = address.connect_timeout or CONNECT_TIMEOUT
        begun = time.monotonic()
        where = replace(address, ssl=settings.ssl, connect_timeout=timeout)
        tls = bool(settings.ssl)
        self._socket = dial(where, PORT_TLS if tls else PORT, tls)
        self._wire = NonBlockingSocket(self._socket)
        # With a small buffer, a writable socket shows that data is getting through.
        if _unacknowledged_bytes(self._socket) is None:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_SIZE)
        try:
            self._connect(address, max(MIN_CONNACK_TIMEOUT, begun + timeout - time.monotonic()))
        except BaseException:
            self.close()
            raise

    def _connect(self, address: Address, seconds: float) -> None:
        settings = self._settings
        clean = settings.side == "to"
        flags = clean << 1 | bool(address.userid) << 7
        payload = mqtt.text(settings.client_id)
        if address.userid:
            payload += mqtt.text(address.userid)
            if address.password is not None:
                flags |= 1 << 6
                payload += mqtt.text(address.password)
        asked = {"session_expiry": settings.state_expiry, "receive_maximum": settings.window}
        version = bytes((5 if self.is_mqtt5 else 4, flags)) + mqtt.number(self._keepalive)
        more = self._properties({} if clean else asked)
        self._send(mqtt.packet(mqtt.CONNECT, mqtt.text("MQTT") + version + more + payload))
        try:
            self.pump_until(lambda: self._connack is not None, seconds, "did not reply to CONNECT")
        except exceptions.ConnectionLost as error:
            raise ConnectUnanswered(str(error)) from error
        text = f"{self.where} refused the connection: {self._last_reason}"
        if self._connack == Reason.UNSUPPORTED_VERSION:
            raise UnsupportedProtocolVersion(f"{text} (protocol {settings.protocol})")
        if self._connack in {Reason.BAD_USER_NAME_OR_PASSWORD, Reason.NOT_AUTHORIZED}:
            raise exceptions.AccessRefused(text)
        if self._connack:
            raise exceptions.ConnectionForced(text)
        why = incompatibility(settings, self.limits)
        if why:
            raise exceptions.NotSupported(f"{self.where}: {why}")
        self._keepalive = self.limits.get("server_keep_alive", self._keepalive)

    def _properties(self, values: mqtt.PropertyValues) -> bytes:
        return mqtt.properties(values) if self.is_mqtt5 else b""

    @property
    def closed(self) -> bool:
        """Whether the connection has been closed or lost."""
        return self._lost is not None

    def _ensure_open(self) -> None:
        if self._lost is not None:
            raise self._lost

    def pump(self, seconds: float) -> bool:
        """Wait up to `seconds` for I/O, process it, and keep the connection alive.

        If the connection has been lost, this raises the error that ended it.

        Returns:
            Whether a packet other than a ping response was received.
        """
        self._ensure_open()
        before = self._events
        is_ready = self._wire.wait(min(seconds, POLL_INTERVAL), writing=bool(self._send_buffer))
        now = time.monotonic()
        if is_ready:
            self._write()
            self._read()
            self.liveness.record_activity(now)
        else:
            self._check_liveness(now)
        self._ping_if_due(now)
        self._publish_waiting()
        if self._events == before:
            self._ensure_open()
        return self._events > before

    def idle_wait(self) -> tuple[int, float]:
        """Return the descriptor to wait on, and the seconds until `pump` is due without input."""
        now = time.monotonic()
        ping_at = self._sent_at + self._keepalive / 2 if self._keepalive else inf
        due = min(ping_at, self.liveness.due_at, now + POLL_INTERVAL if self._send_buffer else inf)
        return self._wire.fileno(), 0 if self.messages or self._lost else max(0, due - now)

    def keep_alive(self) -> None:
        """Keep the connection alive while the caller dispatches no messages. Does not block.

        The server sends QoS 0 messages without waiting for acks, so only TCP can slow it down.
        """
        if not self.messages or self._backlog_size < MAX_BACKLOG:
            self.pump(0)
            return
        self._write()
        self._ping_if_due(time.monotonic())
        self._ensure_open()

    def _ping_if_due(self, now: float) -> None:
        if self._keepalive and now - self._sent_at > self._keepalive / 2:
            self._send(PING)

    def _check_liveness(self, now: float) -> None:
        unsent = _unacknowledged_bytes(self._socket) or 0
        todo = self.liveness.check(now, unsent)
        if todo == "ask" and not unsent and not self._send_buffer:
            self._send(PING)
        elif todo == "lost":
            seconds = self.liveness.idle_time(now)
            self._fail(
                exceptions.ConnectionLost(f"{self.where}: no answer for {seconds:.0f} seconds")
            )

    def _send(self, packet: bytes) -> None:
        self._sent_at = time.monotonic()
        self._send_buffer.append(memoryview(packet))
        if len(self._send_buffer) == 1:
            self._write()

    def _write(self) -> None:
        """Write as much buffered data as the socket accepts."""
        try:
            with self._write_lock:
                while self._send_buffer and self._lost is None:
                    rest = self._send_buffer[0][self._wire.write(self._send_buffer[0]) :]
                    if rest:
                        self._send_buffer[0] = rest
                    else:
                        self._send_buffer.popleft()
        except WOULD_BLOCK:
            pass
        except OSError as error:
            self._on_socket_error(error)

    def _read(self) -> None:
        read: list[bytes] = []
        try:
            self._wire.read(read)
        except OSError as error:
            self._on_socket_error(error)
        if read == [b""]:
            self._on_socket_error(None)
        elif read:
            self._receive_buffer += read[0]
            self._parse_packets()

    def _parse_packets(self) -> None:
        buffer, at = self._receive_buffer, 0
        try:
            while (
                bounds := mqtt.split(bytes(buffer[at : at + 5]), 0, MAX_PACKET_SIZE)
            ) is not None:
                begin, end = at + bounds[0], at + bounds[1]
                if end > len(buffer):
                    break
                # With a property limit, the server would resend a rejected message for ever.
                packet = mqtt.Reader(bytes(buffer[begin:end]), 0, end - begin, MAX_PACKET_SIZE)
                self._handle_packet(buffer[at] >> 4, buffer[at] & 15, packet)
                at = end
        except mqtt.MQTTError as error:
            text = f"{self.where} sent invalid MQTT data: {error}"
            self._fail(exceptions.FrameInvalid(text))
        del buffer[:at]

    def _handle_packet(self, kind: int, flags: int, packet: mqtt.Reader) -> None:
        """Process one received packet."""
        self._events += kind != mqtt.PINGRESP
        match kind:
            case mqtt.PUBLISH:
                before = self._backlog_size if self.messages else 0
                self._backlog_size = before + packet.left + MESSAGE_OVERHEAD
                self.messages.append(mqtt.read_publish(packet, flags, self.is_mqtt5))
            case mqtt.PUBACK:
                self._on_puback(packet)
            case mqtt.CONNACK:
                self.session_present = bool(packet.byte() & 1)
                self._connack = self._reason(packet)
            case mqtt.SUBACK:
                packet.number()
                properties = packet.properties() if self.is_mqtt5 else {}
                self._suback = packet.byte()
                self._last_reason = _describe_reason(self._suback, properties)
            case mqtt.DISCONNECT:
                self._on_disconnect(self._reason(packet))

    def _on_puback(self, packet: mqtt.Reader) -> None:
        number, topic, retained = self.unanswered.pop(packet.number(), (0, "", False))
        reason = self._reason(packet)
        if not number:  # it matches no outstanding publish
            return
        tracker = self.publish_tracker
        may_be_discarded = retained or self._settings.drops_unroutable
        is_unroutable = reason == Reason.NO_MATCHING_SUBSCRIBERS and not may_be_discarded
        tracker.record_confirm(number, False, reason < FAILURE and not is_unroutable)
        if is_unroutable:
            text = (
                f"topic {topic!r} has no subscribers. Subscribe with a persistent session, or set "
                'unroutable = "drop" to discard such messages'
            )
            tracker.record_reason(number, NoSubscribers(text), is_permanent=True)
        elif reason in MESSAGE_ERRORS:
            text = f"topic {topic!r}: {self._last_reason}"
            refusal = MessageForbidden(text) if reason == Reason.NOT_AUTHORIZED else text
            tracker.record_reason(number, refusal, is_permanent=True)
        elif reason >= FAILURE:
            tracker.record_reason(number, self._last_reason, is_permanent=False)

    def _reason(self, packet: mqtt.Reader) -> int:
        """Read and return a packet's reason code, and update `_last_reason`.

        The properties of a CONNACK are stored in `limits`.
        """
        code = packet.byte() if packet.left else 0
        code = MQTT3_REASON_CODES.get(code, code)
        properties = packet.properties() if self.is_mqtt5 and packet.left else {}
        if self._connack is None:
            self.limits = properties
        self._last_reason = _describe_reason(code, properties)
        return code

    def _on_disconnect(self, code: int) -> None:
        """Handle a DISCONNECT packet from the server."""
        if code in MESSAGE_ERRORS:
            self._fail(MESSAGE_ERRORS[code](f"{self.where}: {self._last_reason}"))
            return
        text = f"{self.where} closed the connection: {self._last_reason}"
        if code == Reason.SESSION_TAKEN_OVER:
            text += f" (another client connected with client ID {self._settings.client_id!r})"
        self._fail(exceptions.ConnectionForced(text))

    def pump_until(
        self, condition: Callable[[], bool], seconds: float, timeout_text: str = ""
    ) -> None:
        """Call `pump` until `condition` returns true.

        The timeout restarts with each received packet, because a reply arrives only after all the
        messages that the server sent before it.

        Raises:
            TimeoutError: No packet arrived for `seconds`.
        """
        end = time.monotonic() + seconds
        while not condition():
            left = end - time.monotonic()
            if left < 0:
                raise TimeoutError(f"{self.where} {timeout_text}")
            if self.pump(left):
                end = time.monotonic() + seconds

    def subscribe(self, topic_filter: str, timeout: float | None) -> None:
        """Subscribe to a topic filter with QoS 1, keeping the messages stored in the session.

        Raises:
            AccessRefused: The server rejected the subscription.
            NotSupported: The server granted only QoS 0.
            TimeoutError: The server did not reply in time.
        """
        self._suback = None
        # 0x18: keep the retain flag, and send retained messages only for a new subscription.
        options = 0x19 if self.is_mqtt5 else 1
        subscription = mqtt.text(topic_filter) + bytes((options,))
        number = self.limits.get("subscription_ids_available", 1) and self._settings.subscription_id
        more = self._properties({"subscription_id": [number]} if number else {})
        contents = mqtt.number(self._free_identifier()) + more + subscription
        self._send(mqtt.packet(mqtt.SUBSCRIBE, contents, 2))
        seconds = timeout or CONNECT_TIMEOUT
        self.pump_until(lambda: self._suback is not None, seconds, "did not reply to SUBSCRIBE")
        subject = f"{self.where}: subscription to {topic_filter!r}"
        if not self._suback:
            raise exceptions.NotSupported(
                f"{subject} was granted only QoS 0, but a bridge requires QoS 1"
            )
        if self._suback >= FAILURE:
            raise exceptions.AccessRefused(f"{subject} was rejected: {self._last_reason}")

    def _free_identifier(self) -> int:
        while True:
            self._identifier = self._identifier % 0xFFFF + 1
            if self._identifier not in self.unanswered:
                return self._identifier

    def publish(self, topic: str, body: bytes, retain: bool, fields: mqtt.PropertyValues) -> int:
        """Publish with QoS 1 and return the sequence number, which `confirms` tracks.

        Raises:
            ValueError: The packet exceeds the server's maximum packet size.
        """
        self._ensure_open()
        identifier = self._free_identifier()
        retain = retain and bool(self.limits.get("retain_available", True))
        more = self._properties(fields)
        packet = mqtt.publish(topic.encode(), body, identifier, more, retain=retain)
        max_size = min(self.limits.get("maximum_packet_size", MAX_PACKET_SIZE), MAX_PACKET_SIZE)
        if len(packet) > max_size:
            raise ValueError(
                f"a packet of {len(packet)} bytes is too large: the server's limit is "
                f"{max_size} bytes"
            )
        number = self.publish_tracker.last + 1
        self.publish_tracker.published(number)
        self.unanswered[identifier] = number, topic, retain
        self._waiting.append(packet)
        self._publish_waiting()
        return number

    def _publish_waiting(self) -> None:
        """Send held-back publishes, as far as the window and the server's Receive Maximum allow."""
        window = self._settings.window
        room = min(window, self.limits.get("receive_maximum", window))
        while self._waiting and len(self.unanswered) - len(self._waiting) < room:
            self._send(self._waiting.popleft())

    def ack(self, identifier: int) -> None:
        """Send a PUBACK for a received message."""
        self._ensure_open()
        self._send(mqtt.packet(mqtt.PUBACK, mqtt.number(identifier)))

    def abort(self) -> None:
        """Abort the connection, so that calls blocked on it raise an error. Thread-safe."""
        self._wire.interrupt()

    def close(self) -> None:
        """Send DISCONNECT and close the socket. The server keeps a source's session."""
        if self._lost is None and self._connack is not None:
            end = time.monotonic() + CLOSE_TIMEOUT
            self._send(DISCONNECT)
            while self._send_buffer and not self.closed and time.monotonic() < end:
                time.sleep(0.01)
                self._write()
            if not self._send_buffer:
                self._wire.finish(end - time.monotonic())
        self._fail(exceptions.ConnectionLost(f"{self.where}: the connection is closed"))

    def _on_socket_error(self, error: OSError | None) -> None:
        more = f" ({error})" if error else ""
        self._fail(exceptions.ConnectionLost(f"the connection to {self.where} was lost{more}"))

    def _fail(self, error: Exception) -> None:
        """Close the socket and store `error` as the cause, unless a cause is already stored."""
        self._lost = self._lost or error
        self._wire.close()


def _describe_reason(code: int, properties: mqtt.PropertyValues) -> str:
    """Format a reason code with its name and the server's reason string, if there is one."""
    try:
        name = Reason(code).name.replace("_", " ").capitalize()
    except ValueError:
        name = "reason"
    text = properties.get("reason", "")[:MAX_REASON_LENGTH]
    more = f": {text if text.isprintable() else ascii(text)}" if text else ""
    return f"{name} ({code:#x}{more})"


def _unacknowledged_bytes(sock: socket.socket) -> int | None:
    """Return how many bytes the TCP peer has not acknowledged, or `None` if unknown."""
    if ioctl is None:
        return None
    try:
        asked = TIOCOUTQ  # pyright: ignore[reportPossiblyUnboundVariable]  # imported with ioctl
        answer = ioctl(sock.fileno(), asked, struct.pack("i", 0))
    except OSError, ValueError:  # includes a socket that another thread has closed
        return None
    return int(struct.unpack("i", answer)[0])
