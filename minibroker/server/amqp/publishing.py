"""Reads published messages: a method frame, a content header and body frames.

`FramedChannel` assembles them frame by frame and detects every error. `PublishReader` is the fast
path for the usual case, in which three complete frames arrive in one read. The broker spends most
of its time there, so it is a single loop with as few calls as possible.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ...errors import FrameInvalid, UnexpectedFrame
from ...model.channel import Channel
from ...model.flow_control import ADMITTED
from ...model.limits import check_size
from ...model.statistics import SIZE_BUCKETS, count_size
from ...wire.amqp import decode_method, decode_properties
from ...wire.amqp.constants import FRAME_END, HEADER
from ...wire.amqp.frames import BASIC
from ...wire.amqp.property_list import check_header_count
from ...wire.amqp.spec import BasicPublish, MethodRecord
from ...wire.fields import MAX_VALUES
from ...wire.properties import Properties
from ..channels import CACHE_SIZE, MAX_BODY_SIZE, PropertiesCache, ServerChannel

if TYPE_CHECKING:
    from .amqp_connection import AMQPConnection

PUBLISH = BASIC << 16 | 40
CLASS_AND_WEIGHT = BASIC << 16
HEADER_SIZE = 12
"""Size in bytes of a content header, excluding the properties."""
MIN_PUBLISH_SIZE = 39
"""Size in bytes of the smallest possible publish."""
LOOKAHEAD_AFTER_METHOD = 24
"""Number of bytes that the fast path reads after the end of the method payload."""
SMALL_PART = 1024
"""Body frames are joined until they have this many bytes, because each part has an overhead."""
_read_method = struct.Struct(">II").unpack_from
_read_header = struct.Struct(">HHQ").unpack_from
_read_header_frame = struct.Struct(">IIQ").unpack_from
_read_size = struct.Struct(">I").unpack_from


@dataclass(slots=True)
class PartialPublish:
    """A publish whose content header or body has not fully arrived."""

    method: BasicPublish
    properties: Properties | None = None
    """`None` until the content header arrives."""
    size: int = 0
    """Body size in bytes."""
    remaining: int = 0
    """Body bytes not yet received."""
    parts: list[bytes] = field(default_factory=list)

    def add(self, payload: bytes) -> None:
        """Store the payload of a body frame."""
        if self.parts and len(self.parts[-1]) < SMALL_PART:
            self.parts[-1] += payload
        else:
            self.parts.append(payload)

    def unexpected(self) -> UnexpectedFrame:
        """Return the error for a frame that arrives instead of the expected header or body."""
        if self.properties is None:
            return UnexpectedFrame(
                f"expected content header for class {BASIC}, got non content header frame instead"
            )
        return UnexpectedFrame("expected content body, got non content body frame instead")


class FramedChannel(ServerChannel):
    """A channel that assembles published messages from AMQP 0-9-1 frames."""

    __slots__ = ("frame_prefixes",)

    connection: AMQPConnection
    content: PartialPublish | None

    def __init__(self, connection: AMQPConnection, number: int, model: Channel) -> None:
        super().__init__(connection, number, model)
        own = number.to_bytes(2, "big")
        self.frame_prefixes = b"\x01" + own, b"\xce\x02" + own, b"\xce\x03" + own
        """The first bytes of a method, header and body frame on this channel.

        The header and body prefixes include the end octet of the preceding frame.
        """

    def method(self, method: MethodRecord) -> None:
        """Handle a method. For `basic.publish`, start collecting its content."""
        if type(method) is BasicPublish:
            self.content = PartialPublish(method)
        else:
            super().method(method)

    def handle_content(self, kind: int, payload: bytes) -> None:
        """Handle a content header or body frame, and publish when complete. Raises `AMQPError`."""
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
            if size > MAX_BODY_SIZE:
                raise FrameInvalid(
                    f"body size of {size} bytes exceeds the maximum of {MAX_BODY_SIZE}"
                )
            content.properties = self.connection.properties.get(payload[HEADER_SIZE:])
            content.size = content.remaining = size
            stored = size if size <= self.model.max_message_size else 0
            if size:
                self.count_content(content.method.exchange, content.properties, stored)
        else:
            content.remaining -= len(payload)
            if content.remaining < 0:
                raise FrameInvalid(f"body is {-content.remaining} bytes longer than announced")
            # oversized: count, do not store
            if content.size <= self.model.max_message_size:
                content.add(payload)
        if not content.remaining:
            self._complete(content)

    def _complete(self, content: PartialPublish) -> None:
        self.end_content()
        check_size(content.size, self.model.max_message_size)
        method, properties = content.method, content.properties
        assert properties is not None
        count_size(self.model.vhost.broker.size_histogram, content.size)
        self.model.publish(
            method.exchange,
            method.routing_key,
            b"".join(content.parts),
            properties,
            method.mandatory,
            timeout=ADMITTED,
            immediate=method.immediate,
        )


def decode_header_properties(payload: bytes) -> Properties:
    """Decode the properties of a content header and cache the encoded bytes on them."""
    if len(payload) > MAX_VALUES:
        check_header_count(payload)
    properties, end = decode_properties(payload)
    if end != len(payload):
        raise FrameInvalid(f"{len(payload) - end} unexpected bytes after the properties")
    if properties.encoded is None:
        properties.encoded = payload
    return properties


class _PublishTemplate:
    """The constant bytes of publishes on one channel that differ only in their bodies.

    A matching publish is recognized by comparing bytes, without decoding it.
    """

    __slots__ = ("begin", "middle", "properties", "read", "size", "target")

    def __init__(
        self, target: tuple[str, str, bool], properties: Properties, begin: bytes, middle: bytes
    ) -> None:
        """Build the template.

        `begin` is the bytes before the body size in the content header. `middle` is the bytes
        between that size and the size of the body frame.
        """
        self.target = target
        self.properties = properties
        self.begin = begin
        self.middle = middle
        layout = struct.Struct(f">{len(begin)}sQ{len(middle)}sI")
        self.read = layout.unpack_from
        self.size = layout.size


class PublishReader:
    """The publish fast path of one connection. Caches repeated parts. Not thread-safe."""

    __slots__ = ("_last", "_methods", "_properties", "_template", "at")

    def __init__(self, properties: PropertiesCache) -> None:
        self._methods: dict[bytes, tuple[str, str, bool]] = {}
        self._properties = properties
        self._last = b"", b""
        """The encoded method and properties of the previous message."""
        self._template: _PublishTemplate | None = None
        """The template of the last two messages, if they differed only in their bodies."""
        self.at = 0
        """The offset just past the message currently being published."""

    def _decode_target(self, payload: bytes) -> tuple[str, str, bool] | None:
        """Decode and cache the exchange, routing key and `mandatory` flag of a `basic.publish`.

        Returns `None` if `immediate` is set, which only the general path handles.
        """
        method = decode_method(b"\x00\x3c\x00\x28" + payload)
        assert isinstance(method, BasicPublish)
        if method.immediate:
            return None
        if len(self._methods) >= CACHE_SIZE:
            self._methods.clear()
        known = self._methods[payload] = (method.exchange, method.routing_key, method.mandatory)
        return known

    def run(self, channel: FramedChannel, data: bytes, at: int, max_body: int) -> int:
        """Publish consecutive messages starting at offset `at`, and return the offset after them.

        `max_body` is the maximum body size per frame. Raises `AMQPError` if the broker rejects a
        message; `self.at` is then the offset after that message.
        """
        flow_control = channel.connection.flow_control
        while not flow_control.blocked:
            if self._template is not None:
                at = self._publish_matching(self._template, channel, data, at, max_body)
                if flow_control.blocked:
                    break
            after = self._publish_one(channel, data, at, max_body)
            if after == at:
                break
            at = after
        return at

    def _publish_matching(
        self,
        template: _PublishTemplate,
        channel: FramedChannel,
        data: bytes,
        at: int,
        max_body: int,
    ) -> int:
        """Publish messages for as long as they match the template; return the offset after them."""
        flow_control, publish = channel.connection.flow_control, channel.model.publish
        sizes = channel.model.vhost.broker.size_histogram
        exchange, routing_key, mandatory = template.target
        properties, read, size = template.properties, template.read, template.size
        end = len(data)
        while end - at > size and not flow_control.blocked:
            begin, length, middle, frame_size = read(data, at)
            if (
                begin != template.begin
                or middle != template.middle
                or not 0 < length == frame_size <= max_body
            ):
                self._template = None
                break
            start = at + size
            last = start + length
            if last >= end or data[last] != FRAME_END:
                break
            self.at = at = last + 1  # set first, in case the publish raises
            sizes[bisect_left(SIZE_BUCKETS, length)] += 1  # count_size, inlined
            sizes[-1] += length
            publish(exchange, routing_key, data[start:last], properties, mandatory)
        return at

    def _publish_one(self, channel: FramedChannel, data: bytes, at: int, max_body: int) -> int:
        """Publish one message; return the offset after it, or `at` if incomplete or unusual."""
        end = len(data)
        method_mark, header_mark, body_mark = channel.frame_prefixes
        if end - at < MIN_PUBLISH_SIZE or data[at : at + 3] != method_mark:
            return at
        size, code = _read_method(data, at + 3)
        stop = at + 7 + size
        if (
            code != PUBLISH
            or end - stop < LOOKAHEAD_AFTER_METHOD
            or data[stop : stop + 4] != header_mark
        ):
            return at
        size, code, length = _read_header_frame(data, stop + 4)
        header_stop: int = stop + 8 + size
        last = header_stop
        if length:
            last += 8 + length
        if last >= end or data[last] != FRAME_END or code != CLASS_AND_WEIGHT:
            return at
        if size < 14 or size - 8 > max_body or length > max_body:
            return at
        if length and (
            data[header_stop : header_stop + 4] != body_mark
            or _read_size(data, header_stop + 4)[0] != length
        ):
            return at
        self.at = last + 1  # set first, in case decoding raises
        key = data[at + 11 : stop]
        target = self._methods.get(key) or self._decode_target(key)
        if target is None:
            return at
        encoded = data[stop + 20 : header_stop]
        properties = self._properties.get(encoded)
        if length and (key, encoded) == self._last:
            begin, middle = data[at : stop + 12], data[stop + 20 : header_stop + 4]
            self._template = _PublishTemplate(target, properties, begin, middle)
        self._last = key, encoded
        body = data[header_stop + 8 : last] if length else b""
        count_size(channel.model.vhost.broker.size_histogram, length)
        channel.model.publish(target[0], target[1], body, properties, target[2])
        return last + 1
