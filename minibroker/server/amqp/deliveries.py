"""What lies in a connection's outbox, as frames.

A delivery is two packings, one of them with what is remembered of its consumer, exchange and
routing key; generic encoding takes four times as long.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from ...model.message import Message
from ...model.queues import Consumer, Entry
from ...wire.amqp import encoded_once
from ...wire.amqp.constants import BODY, FRAME_OVERHEAD, HEADER, METHOD
from ...wire.amqp.frames import BASIC, Piece, body_frames, content_frames
from ...wire.amqp.layout import encode_short_text
from ...wire.amqp.spec import MethodRecord
from ..channels import REMEMBERED

DELIVER = b"\x00\x3c\x00\x3c"
_pack_frame = struct.Struct(">BHI").pack
_pack_body = struct.Struct(">BBHI").pack
_END = b"\xce"


class Deliveries:
    """Encodes for one connection. Not thread-safe."""

    __slots__ = ("_begun", "frame_max", "most")

    def __init__(self, frame_max: int) -> None:
        self.frame_max = frame_max
        self.most = frame_max - FRAME_OVERHEAD if frame_max else 1 << 62
        """Bytes of a body that fit one frame."""
        self._begun: dict[tuple[Consumer, str, str], tuple[Callable[..., bytes], bytes, bytes]] = {}

    def forget(self) -> None:
        """Consumers have ended."""
        self._begun.clear()

    def deliver(self, entry: Entry, out: list[Piece]) -> None:
        """Append the frames of `basic.deliver`. Raises what `encode_properties` raises."""
        message = entry.message
        consumer = entry.consumer
        assert consumer is not None
        number = consumer.channel.number
        key = (consumer, message.exchange, message.routing_key)
        pack, head, route = self._begun.get(key) or self._begin(key, number)
        header = message.properties.encoded
        if header is None:
            header = encoded_once(message.properties)
        body = message.body
        size = len(body)
        begin = pack(head, entry.tag, entry.redelivered, route, 12 + len(header), BASIC, 0, size)
        if 0 < size <= self.most:
            out += (begin, header, _pack_body(0xCE, BODY, number, size), body, _END)
        else:
            out += (begin, header, _END, *body_frames(number, body, self.frame_max))

    def _begin(
        self, key: tuple[Consumer, str, str], number: int
    ) -> tuple[Callable[..., bytes], bytes, bytes]:
        """What packs the frame of the method and the next one's beginning, and what is constant."""
        consumer, exchange, routing_key = key
        tag = encode_short_text(consumer.tag)
        route = encode_short_text(exchange) + encode_short_text(routing_key)
        size = len(DELIVER) + len(tag) + 9 + len(route)
        head = _pack_frame(METHOD, number, size) + DELIVER + tag
        route += _END + bytes((HEADER, number >> 8, number & 0xFF))
        if len(self._begun) >= REMEMBERED:
            self._begun.clear()
        pack = struct.Struct(f">{len(head)}sQ?{len(route)}sIHHQ").pack
        begun = self._begun[key] = pack, head, route
        return begun

    def content(
        self, number: int, method: MethodRecord, message: Message, out: list[Piece]
    ) -> None:
        """Append the frames of a method that carries a message, `basic.return` or `get-ok`."""
        header = encoded_once(message.properties)
        out += content_frames(number, method, header, message.body, self.frame_max)
