"""The client side of the native protocol: batched publishes, acks, credit and input parsing.

Consecutive publishes on a channel in confirm mode are combined into one frame. Source:
docs/reference/native-protocol.md.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import partial
from math import ceil
from typing import Any

from minibroker.common.publish_roles import role_in
from minibroker.common.signals import suppress_errors
from minibroker.errors import AMQPError as WireError
from minibroker.wire.amqp.constants import DIRECTORY_ID
from minibroker.wire.amqp.spec import BasicAck, ChannelFlowOk
from minibroker.wire.native import (
    ACK,
    BASIC_ACK,
    CHANNEL_FLOW_OK,
    CREDIT,
    DELIVER,
    FRAME_MAX,
    GOT,
    HEARTBEAT,
    HEARTBEAT_FRAME,
    HELLO,
    LOGIN,
    MAGIC,
    METHOD,
    OPEN,
    PART,
    PUBLISH,
    RETURN,
    LargeBody,
    Reader,
    frame,
    method_frame,
    method_of,
    pack_properties,
    part_frames,
    unpack_properties,
)
from minibroker.wire.properties import Properties

from ... import exceptions
from ...transport.base import Address, Fetched, Listener
from ...transport.method_fields import body_bytes, check_names
from .channel import ProtocolChannel
from .connection import ProtocolConnection
from .deliveries import BridgeDelivery, Route, SocketDelivery, SourceInfo, cache_put
from .login import check_offered, client_properties, sasl_response
from .output import BATCH
from .replies import pop_pending
from .shell import ProtocolShell

LONG = 1 << 63
"""An integer that msgpack encodes at its full 64-bit width."""
MAX_SHORT = 255
"""Maximum size of an exchange name or routing key, in bytes."""
FRAME_RESERVE = 1024
"""Bytes per frame reserved for everything other than bodies and properties."""
CREDIT_SIZE = 16 << 20
"""The default credit in bytes, which bounds the size of the deliveries in the inbox."""
MAX_CACHED_PROPERTIES = 256
"""Maximum size in bytes of encoded properties that are cached."""
MALFORMED_FRAME_ERRORS = (
    AttributeError,
    LookupError,
    MemoryError,
    OverflowError,
    TypeError,
    ValueError,
)
"""The exceptions that a frame with unexpected values can cause while it is handled."""
DIRECT_READ_SIZE = 64 << 10
"""A PART with at least this many bytes outstanding is read directly into the body's buffer."""
_pack_tags = struct.Struct(">BQBQ").pack
_RECEIPT = ChannelFlowOk(active=True)


class NativeChannel(ProtocolChannel):
    """A channel of a `NativeConnection`."""

    connection: NativeConnection

    def __init__(self, connection: NativeConnection, number: int, listener: Listener) -> None:
        super().__init__(connection, number, listener)
        self.large: tuple[LargeBody, Callable[[bytes], None]] | None = None
        """The multi-part body being received, and the callback for its completion."""
        self._ack_prefix = frame([ACK, number, [LONG, LONG]])[:-18]
        """The encoded ACK frame, up to its two tags."""

    def encode(self, properties: Properties) -> bytes:
        """Encode properties as msgpack, and cache the result on the instance.

        Raises `ValueError` if they may not fit in a frame together with a body, which would make
        the broker close the connection.
        """
        data = properties.packed or pack_properties(properties)
        if len(data) > (limit := self.connection.max_properties_size):
            raise ValueError(
                f"properties and headers take {len(data)} bytes, but only {limit} fit in a frame"
            )
        return data

    # -- Publishing

    def publish(  # noqa: C901 -- the hot path
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish a message, and return its publish sequence number (0 outside confirm mode).

        Raises `ValueError` if the exchange or routing key exceeds 255 bytes.
        """
        connection = self.connection
        if type(body) is not bytes:
            body = body_bytes(body)
        shell = connection.shell
        in_background = self.has_background_confirms
        if not in_background:
            shell.read_available()
        if connection.blocked is not None and not self.is_exempt(properties):
            self.before_publish(timeout)
        if timeout and shell.congested:  # otherwise repeated timeouts would pile up messages
            self.wait_until_sent(timeout)
        if not (
            type(exchange) is type(routing_key) is str
            and len(names := exchange + routing_key) <= MAX_SHORT
            and names.isascii()
        ):
            _check_route(exchange, routing_key)
        route = [exchange, routing_key, self.encode(properties), mandatory]
        size, confirming = len(body), self.confirming
        if connection.directory_id and (
            role := role_in(connection.directory_id, routing_key, size)
        ):
            route.append(role)
        pieces: tuple[bytes | memoryview, ...] = ()
        if size >= BATCH:  # send it in PART frames, without copying
            parts = part_frames(self.number, body, connection.frame_max - FRAME_RESERVE)
            pieces = frame([PUBLISH, self.number, [route, size]]), *parts
        elif in_background or not confirming:  # it is sent immediately
            pieces = (frame([PUBLISH, self.number, [route, body]]),)
            size = len(pieces[0])
        with connection.guard:
            if pieces:
                number = connection.add_publish(self, pieces, size, confirming)
            else:
                number = connection.add_to_batch(self, route, body)
            done = shell.push(confirming and not in_background)
        if not done:
            self.wait_until_sent(timeout, number)
        return number

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Ack a delivery.

        If the broker rejects the ack, `drain` or the next call raises the error.
        """
        if self.tag_offset:
            self.ensure_open()
            tag = self.to_broker_tag(tag)
        if multiple:
            self.settled = tag or self.last_tag
            self.send_nowait(BasicAck(tag, multiple=True))
            return
        connection = self.connection
        data = self._ack_prefix + _pack_tags(0xCF, tag, 0xCF, tag)
        with connection.guard:
            connection.add_frames(self, (data,), len(data))
            done = connection.shell.push()
        if not done:
            connection.shell.wait_until_sent()

    # -- Incoming frames

    def on_deliver(self, payload: list[Any]) -> None:
        """Handle a DELIVER frame: one consumer's bodies, each using the preceding route."""
        connection = self.connection
        consumer = self.consumers.get(payload[2])
        tag: int = payload[3] + self.tag_offset
        append = connection.inbox.append if consumer is not None else self._discard
        redelivered, route = False, None
        new_delivery: Callable[..., SocketDelivery] = SocketDelivery
        for item in payload[4]:
            if item.__class__ is bytes and route is not None:
                append(new_delivery(tag, redelivered, route, item, consumer))
                tag += 1
            elif item.__class__ is list:
                route = connection.route_of(item)
                redelivered = item[3]
                if redelivered.__class__ is list:  # in every route on a bridge's connection
                    redelivered, info = item[3][0], SourceInfo(*item[3][1:7])
                    new_delivery = partial(BridgeDelivery, info=info)
            elif route is None:
                raise ValueError("a body precedes its route")
            else:
                large = new_delivery(tag, redelivered, route, b"", consumer)
                self._expect(item, partial(_with_body, append, large))
                tag += 1
        self.last_tag = tag - 1 - self.tag_offset

    def _discard(self, delivery: SocketDelivery) -> None:
        """Discard a delivery for a consumer that is no longer registered, and return its credit."""
        self.connection.on_discarded(len(delivery.body))

    def on_got(self, payload: list[Any]) -> None:
        """Handle a GOT frame, the reply to `get`."""
        _, _, tag, left, item, body = payload
        self.last_tag = tag
        route = self.connection.route_of(item)
        delivery = SocketDelivery(tag + self.tag_offset, item[3], route, body)
        if type(body) is bytes:
            self._on_fetched(left, delivery)
        else:
            self._expect(body, partial(_with_body, partial(self._on_fetched, left), delivery))

    def _on_fetched(self, left: int, delivery: SocketDelivery) -> None:
        self.waiting.popleft().succeed(Fetched(delivery, left))

    def on_return(self, payload: list[Any]) -> None:
        """Handle a RETURN frame, which carries an unroutable mandatory message."""
        _, _, code, text, item, body = payload
        self._expect(body, partial(self.returned, self.connection.route_of(item), code, text))

    def _expect(self, body: bytes | int, complete: Callable[[bytes], None]) -> None:
        """Call `complete` with a body: now, or after its parts arrive if `body` is a size."""
        if isinstance(body, bytes):
            complete(body)
        else:
            self.large = LargeBody(body), complete

    def on_part(self, payload: list[Any]) -> None:
        """Handle a PART frame with the next bytes of a large body."""
        if self.large is None:
            raise exceptions.UnexpectedFrame("PART frame without an announced body")
        part, (body, _) = payload[2], self.large
        if len(part) > body.remaining:
            raise exceptions.FrameInvalid("body is longer than announced")
        body.next_buffer(len(part))[:] = part
        self.direct_buffer_updated(len(part))

    def direct_buffer_updated(self, size: int) -> None:
        """Account for `size` more bytes of the large body, and complete it if none are missing."""
        assert self.large is not None
        body, complete = self.large
        body.remaining -= size
        if not body.remaining:
            self.large = None
            complete(body.whole())


def _max_properties_size(frame_max: int) -> int:
    """Return the bytes that are left in a frame beside the largest body without PART frames."""
    return max(frame_max - FRAME_RESERVE - BATCH, frame_max // 2)


def _check_route(exchange: str, routing_key: str) -> None:
    check_names(exchange, routing_key)
    for name in (exchange, routing_key):
        if len(name.encode()) > MAX_SHORT:
            raise ValueError(f"{name[:60]!r}… is longer than {MAX_SHORT} bytes")


def _with_body(
    take: Callable[[SocketDelivery], None], delivery: SocketDelivery, body: bytes
) -> None:
    delivery.body = body
    take(delivery)


_CONTENT_HANDLERS = {
    DELIVER: NativeChannel.on_deliver,
    GOT: NativeChannel.on_got,
    PART: NativeChannel.on_part,
    RETURN: NativeChannel.on_return,
}
"""Handlers for the frame kinds that carry messages."""


class NativeConnection(ProtocolConnection):
    """The client side of a native protocol connection."""

    encode = staticmethod(method_frame)
    heartbeat_frame = HEARTBEAT_FRAME
    channel_type = NativeChannel
    channels: dict[int, NativeChannel]  # type: ignore[assignment]  # all are of `channel_type`

    def __init__(self, address: Address, shell: ProtocolShell) -> None:
        super().__init__(address, shell)
        self._login = sasl_response(address)
        self._reader = Reader(2 * FRAME_MAX)
        self._protocol_header = b""
        self.frame_max = FRAME_MAX
        self.max_properties_size = _max_properties_size(FRAME_MAX)
        self._routes: dict[tuple[str, str, bytes], Route] = {}
        self._credit: int = address.options.get("credit", CREDIT_SIZE)
        self._taken = 0
        """Bytes of deliveries consumed or discarded since credit was last granted."""
        self.put(MAGIC)

    # -- Output

    def on_consumed(self, size: int) -> None:
        """Count consumed bytes, and send a credit grant once half of the credit is used."""
        self._taken += size
        if self._taken * 2 >= self._credit:
            self._grant()
            if self.shell.congested:  # the broker may have stopped reading, so do not wait
                with self.guard:
                    self.shell.push()
                return
            with suppress_errors(
                exceptions.AMQPError, OSError
            ):  # the next read detects a lost socket
                self.shell.wait_until_sent()

    def on_discarded(self, size: int) -> None:
        """Count discarded bytes, and queue a credit grant once half of the credit is used."""
        self._taken += size
        if self._taken * 2 >= self._credit:
            self._grant()

    def _grant(self) -> None:
        taken, self._taken = self._taken, 0
        self.put(frame([CREDIT, 0, taken]))

    # -- Input

    def receive(self, data: bytes) -> None:
        """Parse and handle bytes received from the broker."""
        if self.closed:
            return
        try:
            if self._protocol_header != MAGIC:
                data = self._read_protocol_header(data)
            for payload in self._reader.feed(data):
                self._handle_payload(payload)
                if self.closed:
                    return
            if self._reader.failure is not None:
                raise self._reader.failure
        except WireError as error:
            self.end(exceptions.error_for_code(error.reply_code, error.reply_text))
        except exceptions.AMQPError as error:
            self.end(error)
        except MALFORMED_FRAME_ERRORS as error:
            self.end(exceptions.SyntaxInvalid(f"malformed frame: {error}"))

    def _handle_payload(self, payload: list[Any]) -> None:
        kind = payload[0]
        if kind in _CONTENT_HANDLERS:
            channel = self.channels.get(payload[1])
            if channel is not None:  # ignore a closed channel
                _CONTENT_HANDLERS[kind](channel, payload)
        elif kind == METHOD:
            self._handle_method(payload[1], payload[2], payload[3:])
        elif kind == HELLO:
            self._hello(payload[2])
        elif kind == OPEN:
            self._open(payload[2])
        elif kind != HEARTBEAT:
            raise exceptions.FrameInvalid(f"frame of unknown kind {kind!r}")

    def _handle_method(self, number: int, code: object, fields: list[Any]) -> None:
        """Handle a METHOD frame. Well-formed confirms and receipts need no method record."""
        channel = self.channels.get(number)
        if channel is not None and type(code) is int:
            if code == BASIC_ACK and len(fields) == 2:
                tag, multiple = fields
                if type(tag) is int and tag >= 0 and type(multiple) is bool:
                    channel.publish_tracker.record_confirm(tag, multiple, True)
                    return
            elif code == CHANNEL_FLOW_OK and len(fields) == 1 and fields[0] is True:
                pop_pending(channel.waiting, _RECEIPT).succeed(_RECEIPT)
                return
        self.method(number, method_of(code, fields))

    def route_of(self, item: list[Any]) -> Route:
        """Return the `Route` for a received route item, reusing cached instances."""
        if len(item[2]) > MAX_CACHED_PROPERTIES:
            return Route(item[0], item[1], item[2], unpack_properties)
        key = item[0], item[1], item[2]
        route = self._routes.get(key)
        if route is None:
            route = Route(*key, unpack_properties)
            cache_put(self._routes, key, route)
        return route

    def direct_buffer(self) -> memoryview | None:
        """Return the buffer for the next bytes of a large body, or `None` to use `receive`."""
        number, left = self._reader.part
        if left < DIRECT_READ_SIZE or self.closed:
            return None
        channel = self.channels.get(number)
        if channel is None or channel.large is None:
            return None
        body = channel.large[0]
        return body.next_buffer(left) if left <= body.remaining else None

    def direct_buffer_updated(self, size: int) -> None:
        """Account for `size` bytes that were read into the buffer from `direct_buffer`."""
        number, _ = self._reader.part
        self._reader.advance_part(size)
        channel = self.channels[number]
        channel.direct_buffer_updated(size)

    def _read_protocol_header(self, data: bytes) -> bytes:
        """Validate the broker's protocol header, and return the data that follows it."""
        received = self._protocol_header + data
        self._protocol_header, rest = received[: len(MAGIC)], received[len(MAGIC) :]
        if not MAGIC.startswith(self._protocol_header):
            if self._protocol_header[:7] == MAGIC[:7]:
                text = f"the broker uses version {self._protocol_header[7]} of the native protocol"
            else:
                text = (
                    "the server's response is not the native protocol: it begins with "
                    f"{received[:8]!r}"
                )
            raise exceptions.FrameInvalid(f"{text}; expected version {MAGIC[7]}")
        return rest

    def _hello(self, info: dict[str, Any]) -> None:
        """Handle HELLO: record the server's properties and send LOGIN."""
        self.server_properties = info
        self.directory_id = info.get(DIRECTORY_ID, "")
        mechanism, response = self._login
        check_offered(mechanism, info["mechanisms"])
        self.channel_max = info["channel_max"]
        wanted = self.address.heartbeat
        beat = info["heartbeat"] if wanted is None else wanted
        fields = {
            "mechanism": mechanism,
            "response": response,
            "vhost": self.address.virtual_host,
            "frame_max": FRAME_MAX,
            "heartbeat": ceil(beat),
            "credit": self._credit,
            "cluster_id": True,
            "returns_rejected": self.asks_for_rejected(),
            "properties": client_properties(self.address),
        }
        self.put(frame([LOGIN, 0, fields]))

    def asks_for_rejected(self) -> bool:
        """Return whether the broker is to return the messages that a queue rejects."""
        return False

    def _open(self, info: dict[str, Any]) -> None:
        """Handle OPEN: apply the negotiated limits and complete the handshake."""
        self.frame_max = info["frame_max"]
        self.max_properties_size = _max_properties_size(self.frame_max)
        self.heartbeat = info["heartbeat"]
        self.returns_rejected = info.get("returns_rejected") is True
        self._reader.limit = max(2 * self.frame_max, self.frame_max + FRAME_RESERVE)
        self.opened.succeed(self)
