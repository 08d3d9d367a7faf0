"""The client side of AMQP 0-9-1: the handshake, encoding publishes and acks, and parsing input.

A fast path reads each delivery that has arrived completely in one step. Source: AMQP 0-9-1 sections
2.2.4 and 4.2; RabbitMQ documentation, "Client properties".
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from math import ceil
from typing import Any

from minibroker.common.publish_roles import role_in
from minibroker.errors import AMQPError as WireError
from minibroker.wire.amqp import decode_properties, encode_properties, spec
from minibroker.wire.amqp.constants import (
    BODY,
    DIRECTORY_ID,
    FRAME_END,
    FRAME_OVERHEAD,
    HEADER,
    HEARTBEAT_FRAME,
    METHOD,
    PROTOCOL_HEADER,
    ROLE_TICKET,
)
from minibroker.wire.amqp.frames import BASIC, body_frames, method_frame
from minibroker.wire.amqp.layout import encode_short_string
from minibroker.wire.amqp.reading import STOP, CommandAssembler, FrameReader, MalformedFrame
from minibroker.wire.amqp.spec import MethodRecord
from minibroker.wire.native import LARGE_BODY_SIZE
from minibroker.wire.properties import PLAIN, Properties

from ... import exceptions
from ...transport.base import Address, Fetched, Listener
from ...transport.method_fields import body_bytes, check_names, is_finite
from .channel import ProtocolChannel
from .connection import MAX_CHANNELS, ProtocolConnection
from .deliveries import Route, SocketDelivery, Subscription, cache_put
from .login import check_offered, client_properties, sasl_response
from .replies import pop_pending
from .shell import ProtocolShell

FRAME_MAX = 131_072
"""The largest frame size in bytes that the client negotiates."""
OVERHEAD = 60
"""Approximate size in bytes of a publish, excluding its body and properties."""
MAX_CACHED_PROPERTIES = 128
"""Maximum size in bytes of encoded properties that are cached."""
ACK = 60 << 16 | 80
"""The class and method IDs of `basic.ack`, whose frame has a fixed size."""
PUBLISH = 60 << 16 | 40
TICKET_AT = 11
"""The offset of the reserved `ticket` field in the frame of a `basic.publish`."""
DELIVER = 60 << 16 | 60
_pack_header = struct.Struct(">IHHQ").pack
_pack_publish_start = struct.Struct(">BHII2x").pack
_pack_publish_end = struct.Struct(">?BBH").pack
_pack_body = struct.Struct(">BBHI").pack
_pack_ack = struct.Struct(">BHIIQBB").pack
_read_frame = struct.Struct(">BHI").unpack_from
_read_method = struct.Struct(">II").unpack_from
_read_tag = struct.Struct(">QB").unpack_from
_read_size = struct.Struct(">Q").unpack_from
_END = b"\xce"


class AMQPChannel(ProtocolChannel):
    """A channel of an `AMQPConnection`."""

    connection: AMQPConnection

    def __init__(self, connection: AMQPConnection, number: int, listener: Listener) -> None:
        super().__init__(connection, number, listener)
        self.by_key: dict[bytes, Subscription] = {}
        """Consumers by their encoded consumer tag."""
        self._publish_prefixes: dict[tuple[str, str, bool], bytes] = {}

    def encode(self, properties: Properties) -> bytes:
        """Encode properties for a content header, and cache the result on the instance.

        Raises `ValueError` for properties that would make the broker close the connection: they
        exceed one frame, or the broker is RabbitMQ and a header contains NaN or infinity, which
        Erlang cannot represent.
        """
        data = properties.encoded or encode_properties(properties)
        max_size = self.connection.max_body_per_frame - 12
        if len(data) > max_size:
            raise ValueError(
                f"properties and headers take {len(data)} bytes, but only {max_size} fit in a frame"
            )
        if self.connection.is_erlang and (0x7F in data or 0xFF in data):  # first byte of NaN or inf
            for name, value in (properties.headers or {}).items():
                if not is_finite(value):
                    raise ValueError(f"header {name!r}: RabbitMQ does not accept NaN or infinity")
        properties.encoded = data
        return data

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Send `basic.publish`, and return the publish sequence number (0 outside confirm mode).

        Raises `ValueError` if the exchange or routing key exceeds 255 bytes.
        """
        connection = self.connection
        if type(body) is not bytes:
            body = body_bytes(body)
        shell = connection.shell
        if not self.has_background_confirms:
            shell.read_available()
        if connection.blocked is not None and not connection.admits_caller():
            self.before_publish(timeout)
        if timeout and shell.congested:  # otherwise repeated timeouts would pile up messages
            self.wait_until_sent(timeout)
        prefix = self._publish_prefixes.get((exchange, routing_key, mandatory))
        if prefix is None:
            prefix = self._build_publish_prefix(exchange, routing_key, mandatory)
        encoded = properties.encoded or self.encode(properties)
        size = len(body)
        if connection.directory_id and (
            role := role_in(connection.directory_id, routing_key, size)
        ):
            prefix = prefix[:TICKET_AT] + bytes((ROLE_TICKET, role)) + prefix[TICKET_AT + 2 :]
        header = _pack_header(12 + len(encoded), BASIC, 0, size)
        pieces: Sequence[bytes | memoryview]
        if 0 < size <= connection.max_body_per_frame:
            data = _pack_body(0xCE, BODY, self.number, size)
            pieces = prefix, header, encoded, data, body, _END
        else:
            pieces = (
                prefix,
                header,
                encoded,
                _END,
                *body_frames(self.number, body, connection.frame_max),
            )
        if size < LARGE_BODY_SIZE:
            pieces = (b"".join(pieces),)
        size += len(encoded) + OVERHEAD
        confirming = self.confirming
        with connection.guard:
            number = connection.add_publish(self, pieces, size, confirming)
            done = shell.push(confirming)
        if not done:
            self.wait_until_sent(timeout, number)
        return number

    def _build_publish_prefix(self, exchange: str, routing_key: str, mandatory: bool) -> bytes:
        """Encode and cache the method frame and the constant start of the header frame."""
        check_names(exchange, routing_key)
        # Not `method_frame`, which is too slow for routing keys that differ for each message.
        names = encode_short_string(exchange) + encode_short_string(routing_key)
        start = _pack_publish_start(METHOD, self.number, 7 + len(names), PUBLISH)
        prefix = start + names + _pack_publish_end(mandatory, FRAME_END, HEADER, self.number)
        cache_put(self._publish_prefixes, (exchange, routing_key, mandatory), prefix)
        return prefix

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Send `basic.ack`. If the broker rejects it, `drain` or the next call raises the error."""
        if self.tag_offset:
            self.ensure_open()
            tag = self.to_broker_tag(tag)
        if multiple:
            self.settled = tag or self.last_tag
        connection = self.connection
        pieces = (_pack_ack(METHOD, self.number, 13, ACK, tag, multiple, 0xCE),)
        with connection.guard:
            connection.add_frames(self, pieces, 21)
            done = connection.shell.push()
        if not done:
            connection.shell.wait_until_sent()

    # -- Consumers

    def subscribed(self, consumer: Subscription) -> None:
        """Register a consumer, also under its encoded tag for the fast path."""
        super().subscribed(consumer)
        self.by_key[consumer.tag.encode()] = consumer

    def unsubscribed(self, tag: str) -> None:
        """Unregister a consumer."""
        super().unsubscribed(tag)
        self.by_key.pop(tag.encode(), None)


def decode_header_properties(payload: bytes) -> Properties:
    """Decode the properties of a content header."""
    return decode_properties(payload)[0] if payload else PLAIN


class AMQPConnection(ProtocolConnection):
    """The client side of an AMQP 0-9-1 connection."""

    encode = staticmethod(method_frame)
    heartbeat_frame = HEARTBEAT_FRAME
    channel_type = AMQPChannel
    channels: dict[int, AMQPChannel]  # type: ignore[assignment]  # all are of `channel_type`
    is_erlang = False
    """Whether the broker is a real RabbitMQ. MiniBroker reports the same product name."""

    def __init__(self, address: Address, shell: ProtocolShell) -> None:
        super().__init__(address, shell)
        self._login = sasl_response(address)
        self.max_body_per_frame = FRAME_MAX - FRAME_OVERHEAD
        """Maximum number of body bytes in one frame."""
        self.frame_max = FRAME_MAX
        self._frames = FrameReader(self._handle_frame, self._fast_path, FRAME_MAX)
        self._contents = CommandAssembler()
        self._routes: dict[tuple[bytes, bytes], Route] = {}
        self.put(PROTOCOL_HEADER)

    def receive(self, data: bytes) -> None:
        """Parse and handle bytes received from the broker."""
        if self.closed:
            return
        try:
            self._frames.read(data)
        except exceptions.AMQPError as error:
            self.end(error)
        except WireError as error:
            code, text = error.reply_code, error.reply_text
            if data.startswith(PROTOCOL_HEADER[:4]):
                text = f"the broker requires a different protocol version: {data[:8]!r}"
            elif not self.opened.done:
                text = f"the server's response is not AMQP 0-9-1: it begins with {data[:8]!r}"
            elif isinstance(error, MalformedFrame):
                text = error.description
            self.end(exceptions.error_for_code(code, text))

    def _fast_path(self, number: int, data: bytes, at: int) -> int:
        """Handle the delivery or the confirm at offset `at`, if any.

        Returns the offset after the handled frames, or `at` if the fast path does not apply.
        """
        channel = self.channels.get(number)
        if channel is None or len(data) - at < 21 or number in self._contents.waiting:
            return at
        size, code = _read_method(data, at + 3)
        if code == DELIVER:
            return self._deliver(channel, data, at, at + 7 + size)
        if code == ACK and size == 13 and data[at + 20] == FRAME_END:
            tag, bits = _read_tag(data, at + 11)
            channel.publish_tracker.record_confirm(tag, bool(bits & 1), True)
            return at + 21
        return at

    def _deliver(self, channel: AMQPChannel, data: bytes, at: int, stop: int) -> int:
        """Read the delivery at `at`; return the offset after it, or `at` if it is incomplete."""
        end = len(data)
        header = stop + 1
        if header + 22 > end or data[stop] != FRAME_END:
            return at
        kind, _, size = _read_frame(data, header)
        header_end = header + 7 + size
        begin_tag = at + 12
        end_tag = begin_tag + data[at + 11]
        if kind != HEADER or header_end >= end or end_tag + 11 > stop:
            return at
        body_size: int = _read_size(data, header + 11)[0]
        after: int = header_end + 1
        body = b""
        if body_size:
            begin_body = after + 7
            after = begin_body + body_size + 1
            if after > end:
                return at
            kind, _, size = _read_frame(data, begin_body - 7)
            if kind != BODY or size != body_size:
                return at
            body = data[begin_body : after - 1]
        tag, redelivered = _read_tag(data, end_tag)
        key = data[end_tag + 9 : stop], data[header + 19 : header_end]
        route = self._routes.get(key) or self._new_route(key)
        consumer = channel.by_key.get(data[begin_tag:end_tag])
        if consumer is None:
            return after
        channel.last_tag = tag
        self.inbox.append(
            SocketDelivery(tag + channel.tag_offset, bool(redelivered & 1), route, body, consumer)
        )
        return after

    def _new_route(self, key: tuple[bytes, bytes]) -> Route:
        names, properties = key
        size = names[0]
        route = Route(
            names[1 : size + 1].decode(errors="replace"),
            names[size + 2 :].decode(errors="replace"),
            properties,
            decode_header_properties,
        )
        if len(properties) <= MAX_CACHED_PROPERTIES:
            cache_put(self._routes, key, route)
        return route

    def _handle_frame(self, kind: int, number: int, payload: bytes) -> str | None:
        """Handle one frame, and dispatch the command that it completes, if any."""
        command = self._contents.take(kind, number, payload)
        if command is not None:
            if not self.opened.done:
                self._handshake(command.method)
            elif command.header is None:
                self.method(number, command.method)
            elif (channel := self.channels.get(number)) is not None:
                self._complete(channel, command.method, command.header, command.body or b"")
        return STOP if self.closed else None

    def _complete(self, channel: ProtocolChannel, method: Any, header: bytes, body: bytes) -> None:
        route = Route(method.exchange, method.routing_key, header, decode_header_properties)
        if isinstance(method, spec.BasicReturn):
            channel.returned(route, method.reply_code, method.reply_text, body)
            return
        channel.last_tag = method.delivery_tag
        delivery = SocketDelivery(
            method.delivery_tag + channel.tag_offset, method.redelivered, route, body
        )
        if isinstance(method, spec.BasicDeliver):
            delivery.consumer = channel.consumers.get(method.consumer_tag)
            if delivery.consumer is not None:
                self.inbox.append(delivery)
        elif channel.waiting:
            pop_pending(channel.waiting, method).succeed(Fetched(delivery, method.message_count))

    # -- Handshake

    def _handshake(self, method: MethodRecord) -> None:
        if isinstance(method, spec.ConnectionStart):
            self._start(method)
        elif isinstance(method, spec.ConnectionTune):
            self._tune(method)
        elif isinstance(method, spec.ConnectionOpenOk):
            self.opened.succeed(self)
        elif isinstance(method, spec.ConnectionSecure):
            raise exceptions.NotImplementedByBroker(
                f"the broker sent a challenge for login method {self._login[0]}, which is not "
                "supported"
            )
        else:
            self.method(0, method)

    def _start(self, method: spec.ConnectionStart) -> None:
        self.server_properties = dict(method.server_properties)
        self.directory_id = str(self.server_properties.get(DIRECTORY_ID, ""))
        self.is_erlang = "Erlang" in str(self.server_properties.get("platform"))
        mechanism, response = self._login
        check_offered(mechanism, method.mechanisms.decode(errors="replace").split())
        properties = client_properties(self.address)
        self.send(0, spec.ConnectionStartOk(properties, mechanism, response))

    def _tune(self, method: spec.ConnectionTune) -> None:
        self.channel_max = method.channel_max or MAX_CHANNELS
        self.frame_max = min(method.frame_max or FRAME_MAX, FRAME_MAX)
        self.max_body_per_frame = self.frame_max - FRAME_OVERHEAD
        self._frames.limit = self.frame_max
        wanted = self.address.heartbeat
        self.heartbeat = method.heartbeat if wanted is None else ceil(wanted)
        if self.heartbeat and method.heartbeat:
            self.heartbeat = min(self.heartbeat, method.heartbeat)
        self.send(0, spec.ConnectionTuneOk(self.channel_max, self.frame_max, int(self.heartbeat)))
        self.send(0, spec.ConnectionOpen(self.address.virtual_host))
