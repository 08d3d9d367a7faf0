"""Encodes a connection's outgoing messages as AMQP 0-9-1 frames.

A delivery takes two `struct.pack` calls, one of which uses a template cached per consumer, exchange
and length of the routing key. The generic encoder takes four times as long.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from ...model.message import Message
from ...model.queues import Consumer, Entry
from ...wire.amqp import encode_properties_cached
from ...wire.amqp.constants import BODY, FRAME_OVERHEAD, HEADER, METHOD
from ...wire.amqp.frames import BASIC, Piece, body_frames, content_frames
from ...wire.amqp.layout import encode_short_string
from ...wire.amqp.spec import BasicGetOk, MethodRecord
from ..channels import CACHE_SIZE
from ..large_headers import Shorten

DELIVER = b"\x00\x3c\x00\x3c"
_pack_frame = struct.Struct(">BHI").pack
_pack_body = struct.Struct(">4sI").pack
_pack_mark = struct.Struct(">cBH").pack
_END = b"\xce"
type Template = tuple[Callable[..., bytes], bytes, bytes, bytes, bytes]
"""A function that packs the method frame and the start of the header frame, its three constant
arguments, and the bytes between the properties and the size of the body frame.
"""


class DeliveryEncoder:
    """Encodes the deliveries of one connection. Not thread-safe."""

    __slots__ = ("_max_header", "_shorten", "_templates", "frame_max", "max_body_per_frame")

    def __init__(self, frame_max: int, shorten: Shorten) -> None:
        self.frame_max = frame_max
        self.max_body_per_frame = frame_max - FRAME_OVERHEAD if frame_max else 1 << 62
        """Maximum number of body bytes in one frame."""
        self._max_header = self.max_body_per_frame - 12
        self._shorten = shorten
        self._templates: dict[tuple[Consumer | None, str, int], Template] = {}

    def clear_cache(self) -> None:
        """Drop the cached templates. Called when consumers are cancelled."""
        self._templates.clear()

    def deliver(self, entry: Entry, out: list[Piece]) -> None:
        """Append the frames of a `basic.deliver` to `out`.

        Raises the errors of `encode_properties`.
        """
        message = entry.message
        routing_key = message.routing_key.encode()
        key = (entry.consumer, message.exchange, len(routing_key))
        try:
            pack, head, route, header_mark, body_mark = self._templates[key]
        except KeyError:
            pack, head, route, header_mark, body_mark = self._build_template(key)
        header = message.properties.encoded
        if header is None:
            header = encode_properties_cached(message.properties)
        if len(header) > self._max_header and (entry.redelivered or entry.queue.kind == "stream"):
            header = self._shorten(message.properties, encode_properties_cached, self._max_header)
        body = message.body
        size = len(body)
        begin = pack(
            head, entry.tag, entry.redelivered, route, routing_key,
            header_mark, 12 + len(header), BASIC, size,
        )  # fmt: skip
        if 0 < size <= self.max_body_per_frame:
            out += (begin, header, _pack_body(body_mark, size), body, _END)
        else:
            number = int.from_bytes(body_mark[2:], "big")
            out += (begin, header, _END, *body_frames(number, body, self.frame_max))

    def _build_template(self, key: tuple[Consumer | None, str, int]) -> Template:
        """Build and cache the template for one consumer, exchange and routing key length."""
        consumer, exchange, key_length = key
        assert consumer is not None
        number = consumer.channel.number
        tag = encode_short_string(consumer.tag)
        route = encode_short_string(exchange) + bytes((key_length,))
        size = len(DELIVER) + len(tag) + 9 + len(route) + key_length
        head = _pack_frame(METHOD, number, size) + DELIVER + tag
        if len(self._templates) >= CACHE_SIZE:
            self._templates.clear()
        pack = struct.Struct(f">{len(head)}sQ?{len(route)}s{key_length}s4sIH2xQ").pack
        header_mark, body_mark = (_pack_mark(_END, kind, number) for kind in (HEADER, BODY))
        template = self._templates[key] = pack, head, route, header_mark, body_mark
        return template

    def content(
        self, number: int, method: MethodRecord, message: Message, out: list[Piece]
    ) -> None:
        """Append the frames of a `basic.return` or `basic.get-ok` and its message to `out`."""
        header = encode_properties_cached(message.properties)
        if len(header) > self._max_header and isinstance(method, BasicGetOk) and method.redelivered:
            header = self._shorten(message.properties, encode_properties_cached, self._max_header)
        out += content_frames(number, method, header, message.body, self.frame_max)
