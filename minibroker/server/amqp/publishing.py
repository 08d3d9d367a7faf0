"""The way in of messages: a method, a header, and a body in pieces.

`FramedChannel` takes them frame by frame, and knows every error. `Publisher` takes those that come
as they nearly always do: three whole frames in one piece. There the broker spends the largest part
of its time, so it is one loop without a call that is not needed.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ...errors import FrameInvalid, UnexpectedFrame
from ...model.channel import Channel
from ...model.counts import SIZES, count_size
from ...model.limits import check_size
from ...wire.amqp import decode_method, decode_properties
from ...wire.amqp.constants import FRAME_END, HEADER
from ...wire.amqp.frames import BASIC
from ...wire.amqp.spec import BasicPublish, MethodRecord
from ...wire.properties import Properties
from ..channels import ABSOLUTE_MAX, REMEMBERED, PropertiesMemo, ServerChannel

if TYPE_CHECKING:
    from .amqp_connection import AMQPConnection

PUBLISH = BASIC << 16 | 40
CLASS_AND_WEIGHT = BASIC << 16
HEADER_SIZE = 12
"""Bytes of a content header before its properties."""
SHORTEST = 39
"""Bytes of the shortest publish that there is."""
BEHIND_METHOD = 24
"""Bytes that are read from the end of the method on."""
_read_method = struct.Struct(">II").unpack_from
_read_header = struct.Struct(">HHQ").unpack_from
_read_header_frame = struct.Struct(">IIQ").unpack_from
_read_size = struct.Struct(">I").unpack_from


@dataclass(slots=True)
class Content:
    """A publish whose header and body are still coming."""

    method: BasicPublish
    properties: Properties | None = None
    """None while the header has not come."""
    size: int = 0
    """Bytes of the body."""
    waiting: int = 0
    """Bytes of it that have not come."""
    parts: list[bytes] = field(default_factory=list)

    def unexpected(self) -> UnexpectedFrame:
        """What is said to another frame than the one that is due."""
        if self.properties is None:
            return UnexpectedFrame(
                f"expected content header for class {BASIC}, got non content header frame instead"
            )
        return UnexpectedFrame("expected content body, got non content body frame instead")


class FramedChannel(ServerChannel):
    """A channel whose content comes in frames of AMQP."""

    __slots__ = ("marks",)

    connection: AMQPConnection
    content: Content | None

    def __init__(self, connection: AMQPConnection, number: int, model: Channel) -> None:
        super().__init__(connection, number, model)
        own = number.to_bytes(2, "big")
        self.marks = b"\x01" + own, b"\xce\x02" + own, b"\xce\x03" + own
        """How a method begins on it, a header, and a body: the latter two behind another frame."""

    def method(self, method: MethodRecord) -> None:
        """Do what a method asks for; a publish waits for its content."""
        if type(method) is BasicPublish:
            self.content = Content(method)
        else:
            super().method(method)

    def take_content(self, kind: int, payload: bytes) -> None:
        """A content header, or a piece of a body. Raises AMQPError."""
        content = self.content
        if content is None:
            raise UnexpectedFrame("expected method frame, got non method frame instead")
        if (kind == HEADER) is not (content.properties is None):
            raise content.unexpected()
        if kind == HEADER:
            class_id, _, size = _read_header(payload)
            if class_id != BASIC:
                text = f"expected content header for class {BASIC}, got one for class {class_id}"
                raise UnexpectedFrame(f"{text} instead")
            if size > ABSOLUTE_MAX:
                raise FrameInvalid(f"content of {size} bytes is over {ABSOLUTE_MAX}")
            content.properties = self.connection.properties.get(payload[HEADER_SIZE:])
            content.size = content.waiting = size
        else:
            content.waiting -= len(payload)
            if content.waiting < 0:
                raise FrameInvalid(f"content has {-content.waiting} bytes more than announced")
            if payload and content.size <= self.model.max_message_size:  # else it is only counted
                content.parts.append(payload)
        if not content.waiting:
            self._complete(content)

    def _complete(self, content: Content) -> None:
        self.content = None
        check_size(content.size, self.model.max_message_size)
        method, properties = content.method, content.properties
        assert properties is not None
        count_size(self.model.vhost.broker.sizes, content.size)
        self.model.publish(
            method.exchange,
            method.routing_key,
            b"".join(content.parts),
            properties,
            method.mandatory,
            immediate=method.immediate,
        )


def decoded(payload: bytes) -> Properties:
    """The properties of a content header, which know how they are encoded."""
    properties, end = decode_properties(payload)
    if end != len(payload):
        raise FrameInvalid(f"{len(payload) - end} bytes behind the properties")
    if properties.encoded is None:
        properties.encoded = payload
    return properties


class _Kind:
    """Publishes on a channel that differ in their bodies alone: the rest is compared, not read."""

    __slots__ = ("begin", "middle", "properties", "read", "size", "target")

    def __init__(
        self, target: tuple[str, str, bool], properties: Properties, begin: bytes, middle: bytes
    ) -> None:
        """`begin` is what comes before the size in the header, `middle` what comes between it and
        the size of the frame with the body.
        """
        self.target = target
        self.properties = properties
        self.begin = begin
        self.middle = middle
        layout = struct.Struct(f">{len(begin)}sQ{len(middle)}sI")
        self.read = layout.unpack_from
        self.size = layout.size


class Publisher:
    """Reads publishes for one connection, and remembers what repeats. Not thread-safe."""

    __slots__ = ("_kind", "_last", "_methods", "_properties", "at")

    def __init__(self, properties: PropertiesMemo) -> None:
        self._methods: dict[bytes, tuple[str, str, bool]] = {}
        self._properties = properties
        self._last = b"", b""
        """Method and properties of the last message."""
        self._kind: _Kind | None = None
        """What the last two messages were, if they were of a kind."""
        self.at = 0
        """Where the message ends that is published just now."""

    def _method(self, payload: bytes) -> tuple[str, str, bool] | None:
        """Exchange, routing key and mandatory; None for what the general way has to look at."""
        method = decode_method(b"\x00\x3c\x00\x28" + payload)
        assert isinstance(method, BasicPublish)
        if method.immediate:
            return None
        if len(self._methods) >= REMEMBERED:
            self._methods.clear()
        known = self._methods[payload] = (method.exchange, method.routing_key, method.mandatory)
        return known

    def run(self, channel: FramedChannel, data: bytes, at: int, most: int) -> int:
        """Publish what begins at `at`, one message after the other, and return where that ends.

        `most` is how long a body may be. Raises AMQPError for a message that is refused, which
        has been read to its end by then: `self.at` says where.
        """
        gate = channel.connection.gate
        while not gate.on:
            if self._kind is not None:
                at = self._alike(self._kind, channel, data, at, most)
                if gate.on:
                    break
            after = self._one(channel, data, at, most)
            if after == at:
                break
            at = after
        return at

    def _alike(self, kind: _Kind, channel: FramedChannel, data: bytes, at: int, most: int) -> int:
        """Publish as long as messages are of a kind."""
        gate, publish = channel.connection.gate, channel.model.publish
        sizes = channel.model.vhost.broker.sizes
        exchange, routing_key, mandatory = kind.target
        properties, read, size = kind.properties, kind.read, kind.size
        end = len(data)
        while end - at > size and not gate.on:
            begin, length, middle, again = read(data, at)
            if begin != kind.begin or middle != kind.middle or not 0 < length == again <= most:
                self._kind = None
                break
            start = at + size
            last = start + length
            if last >= end or data[last] != FRAME_END:
                break
            self.at = at = last + 1  # also where this one is refused
            sizes[bisect_left(SIZES, length)] += 1  # as count_size, without the call
            sizes[-1] += length
            publish(exchange, routing_key, data[start:last], properties, mandatory)
        return at

    def _one(self, channel: FramedChannel, data: bytes, at: int, most: int) -> int:
        """Publish a message of any kind: where it ends, `at` if it is not whole, or is unusual."""
        end = len(data)
        method_mark, header_mark, body_mark = channel.marks
        if end - at < SHORTEST or data[at : at + 3] != method_mark:
            return at
        size, code = _read_method(data, at + 3)
        stop = at + 7 + size
        if code != PUBLISH or end - stop < BEHIND_METHOD or data[stop : stop + 4] != header_mark:
            return at
        size, code, length = _read_header_frame(data, stop + 4)
        header_stop: int = stop + 8 + size
        last = header_stop
        if length:
            last += 8 + length
        if last >= end or data[last] != FRAME_END or code != CLASS_AND_WEIGHT:
            return at
        if size < 14 or size - 8 > most or length > most:
            return at
        if length and (
            data[header_stop : header_stop + 4] != body_mark
            or _read_size(data, header_stop + 4)[0] != length
        ):
            return at
        self.at = last + 1  # also where this one cannot be read
        key = data[at + 11 : stop]
        target = self._methods.get(key) or self._method(key)
        if target is None:
            return at
        encoded = data[stop + 20 : header_stop]
        properties = self._properties.get(encoded)
        if length and (key, encoded) == self._last:
            begin, middle = data[at : stop + 12], data[stop + 20 : header_stop + 4]
            self._kind = _Kind(target, properties, begin, middle)
        self._last = key, encoded
        body = data[header_stop + 8 : last] if length else b""
        count_size(channel.model.vhost.broker.sizes, length)
        channel.model.publish(target[0], target[1], body, properties, target[2])
        return last + 1
