"""Parses the bytes from a broker into confirms, deliveries and other methods.

A fast path reads each delivery that has arrived completely in one step. Source: AMQP 0-9-1 section
4.2.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import BODY, FRAME_END, HEADER
from minibroker.wire.amqp.frames import Piece
from minibroker.wire.amqp.reading import STOP, CommandAssembler, FrameReader

from ...transport.base import Fetched
from .channel import ACK, ProtocolChannel
from .deliveries import Route, cache_put
from .replies import pop_pending

if TYPE_CHECKING:
    from .connection import ProtocolConnection

MAX_CACHED_PROPERTIES = 128
"""Maximum size in bytes of encoded properties that are cached."""
DELIVER = 60 << 16 | 60
_read_frame = struct.Struct(">BHI").unpack_from
_read_method = struct.Struct(">II").unpack_from
_read_tag = struct.Struct(">QB").unpack_from
_read_size = struct.Struct(">Q").unpack_from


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
        """Handle the delivery or the confirm at offset `at`, if any.

        Returns the offset after the handled frames, or `at` if the fast path does not apply.
        """
        channel = self._channels.get(number)
        if channel is None or len(data) - at < 21 or number in self._contents.waiting:
            return at
        if data[at] == BODY:  # without its method, which `CommandAssembler` reports
            return at
        size, code = _read_method(data, at + 3)
        if code == DELIVER:
            return self._deliver(channel, data, at, at + 7 + size)
        if code == ACK and size == 13 and data[at + 20] == FRAME_END:
            tag, bits = _read_tag(data, at + 11)
            channel.publish_tracker.record_confirm(tag, bool(bits & 1), True)
            return at + 21
        return at

    def _deliver(self, channel: ProtocolChannel, data: bytes, at: int, stop: int) -> int:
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
            self._connection.on_discarded(body_size)
            return after
        channel.last_tag = tag
        self._inbox.append(
            channel.new_delivery(
                tag + channel.tag_offset, bool(redelivered & 1), route, body, consumer
            )
        )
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
            pop_pending(channel.waiting, method).succeed(Fetched(delivery, method.message_count))
