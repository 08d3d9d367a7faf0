"""Parses the bytes from a broker into confirms, deliveries and other methods.

A fast path reads each message that has arrived completely in one step. Source: AMQP 0-9-1 section
4.2.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import BODY, FRAME_END, HEADER, METHOD
from minibroker.wire.amqp.frames import Piece
from minibroker.wire.amqp.reading import STOP, CommandAssembler, FrameReader

from ...transport.base import Fetched
from .channel import ACK, ProtocolChannel
from .deliveries import Route, SocketDelivery, cache_put
from .replies import pop_pending

if TYPE_CHECKING:
    from .connection import ProtocolConnection

MAX_CACHED_PROPERTIES = 128
"""Maximum size in bytes of encoded properties that are cached."""
DELIVER = 60 << 16 | 60
GET_OK = 60 << 16 | 71
MIN_GET_OK = 19
"""The size in bytes of a `basic.get-ok` with an empty exchange and routing key."""
_GET_OK_RECORD = spec.BasicGetOk(0, False, "", "", 0)
_read_frame = struct.Struct(">B2xI").unpack_from
_read_method = struct.Struct(">B2xII").unpack_from
_read_header = struct.Struct(">B2xI4xQ").unpack_from
_read_tag = struct.Struct(">QB").unpack_from


class InputReader:
    """Passes a connection's input on to the connection, its channels and its inbox."""

    def __init__(self, connection: ProtocolConnection) -> None:
        self._connection = connection
        self._channels, self._inbox = connection.channels, connection.inbox
        self.frames = FrameReader(
            self._handle_frame, self._fast_path, connection.frame_max, self._handle_frame
        )
        self._contents = CommandAssembler()
        self._routes: dict[tuple[bytes, bytes], Route] = {}

    def direct_buffer(self) -> memoryview | None:
        """Return the buffer for the next bytes of a large body. See `FrameReader.direct_buffer`."""
        return self.frames.direct_buffer(self._contents.body_of)

    def _fast_path(self, number: int, data: bytes, at: int) -> int:
        """Handle the message or the confirm at offset `at`, if any.

        Returns the offset after the handled frames, or `at` if the fast path does not apply.
        """
        channel = self._channels.get(number)
        if channel is None or len(data) - at < 21 or number in self._contents.waiting:
            return at
        kind, size, code = _read_method(data, at)
        if kind != METHOD:  # a body without its method, which `CommandAssembler` reports
            return at
        if code == DELIVER:
            return self._message(channel, data, at, at + 7 + size, at + 12 + data[at + 11])
        if code == ACK and size == 13 and data[at + 20] == FRAME_END:
            tag, bits = _read_tag(data, at + 11)
            channel.publish_tracker.record_confirm(tag, bool(bits & 1), True)
            return at + 21
        if code == GET_OK and size >= MIN_GET_OK and channel.waiting:
            return self._message(channel, data, at, at + 7 + size, at + 11)
        return at

    def _message(
        self, channel: ProtocolChannel, data: bytes, at: int, stop: int, tag_at: int
    ) -> int:
        """Read the `basic.deliver` or `basic.get-ok` from `at` to `stop`, and its content.

        The delivery tag is at `tag_at`. Only a `basic.deliver` has a consumer tag before it.
        Returns the offset after the content, or `at` if it is incomplete.
        """
        end = len(data)
        header = stop + 1
        if header + 22 > end or data[stop] != FRAME_END:
            return at
        kind, size, body_size = _read_header(data, header)
        header_end = header + 7 + size
        if kind != HEADER or header_end >= end or tag_at + 11 > stop:
            return at
        after: int = header_end + 1
        body = b""
        if body_size:
            begin_body = after + 7
            after = begin_body + body_size + 1
            if after > end or _read_frame(data, header_end + 1) != (BODY, body_size):
                return at
            body = data[begin_body : after - 1]
        tag, bits = _read_tag(data, tag_at)
        is_fetched = tag_at == at + 11
        key = data[tag_at + 9 : stop - 4 if is_fetched else stop], data[header + 19 : header_end]
        route = self._routes.get(key) or self._new_route(key)
        channel.last_tag = tag
        tag += channel.tag_offset
        if is_fetched:
            delivery = SocketDelivery(tag, bits & 1 == 1, route, body)
            _reply_to_get(channel, delivery, int.from_bytes(data[stop - 4 : stop]))
        elif (consumer := channel.by_key.get(data[at + 12 : tag_at])) is not None:
            self._inbox.append(channel.new_delivery(tag, bits & 1 == 1, route, body, consumer))
        else:
            self._connection.on_discarded(body_size)
        return after

    def _new_route(self, key: tuple[bytes, bytes]) -> Route:
        names, properties = key
        size = names[0]
        route = Route(
            names[1 : size + 1].decode(errors="replace"),
            names[size + 2 :].decode(errors="replace"),
            properties,
        )
        if len(properties) <= MAX_CACHED_PROPERTIES:
            cache_put(self._routes, key, route)
        return route

    def _handle_frame(
        self, kind: int, number: int, payload: bytes, pieces: Sequence[Piece] = ()
    ) -> str | None:
        """Handle one frame, and dispatch the command that it completes, if any."""
        connection = self._connection
        command = self._contents.take(kind, number, payload, pieces)
        if command is not None:
            if not connection.opened.done:
                connection.handshake(command.method)
            elif command.header is None:
                connection.method(number, command.method)
            elif (channel := self._channels.get(number)) is not None:
                self._complete(channel, command.method, command.header, command.body or b"")
        return STOP if connection.closed else None

    def _complete(self, channel: ProtocolChannel, method: Any, header: bytes, body: bytes) -> None:
        route = Route(method.exchange, method.routing_key, header)
        if isinstance(method, spec.BasicReturn):
            channel.returned(route, method.reply_code, method.reply_text, body)
            return
        channel.last_tag = method.delivery_tag
        delivery = channel.new_delivery(
            method.delivery_tag + channel.tag_offset, method.redelivered, route, body
        )
        if isinstance(method, spec.BasicDeliver):
            delivery.consumer = channel.consumers.get(method.consumer_tag)
            if delivery.consumer is not None:
                self._inbox.append(delivery)
            else:
                self._connection.on_discarded(len(body))
        elif channel.waiting:
            _reply_to_get(channel, delivery, method.message_count)


def _reply_to_get(channel: ProtocolChannel, delivery: SocketDelivery, message_count: int) -> None:
    pop_pending(channel.waiting, _GET_OK_RECORD).succeed(Fetched(delivery, message_count))
