"""The way in of messages that come as they nearly always do: three whole frames in one piece.

Anything else is left to the general way, which knows every error. Here the broker spends the
largest part of its time, so it is one loop without a call that is not needed.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from typing import TYPE_CHECKING

from ...model.counts import SIZES, count_size
from ...wire.amqp import decode_method
from ...wire.amqp.spec import BasicPublish
from ..channels import REMEMBERED, PropertiesMemo

if TYPE_CHECKING:
    from ...wire.properties import Properties
    from .content import FramedChannel

PUBLISH = 60 << 16 | 40
BASIC = 60 << 16
END = 0xCE
_read_method = struct.Struct(">II").unpack_from
_read_header = struct.Struct(">IIQ").unpack_from
_read_size = struct.Struct(">I").unpack_from
SHORTEST = 39
"""Bytes of the shortest publish that there is."""
HEADER_SIZE = 24
"""Bytes that are read from the end of the method on."""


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

    __slots__ = ("_kind", "_last", "_methods", "_properties")

    def __init__(self, properties: PropertiesMemo) -> None:
        self._methods: dict[bytes, tuple[str, str, bool]] = {}
        self._properties = properties
        self._last = b"", b""
        """Method and properties of the last message."""
        self._kind: _Kind | None = None
        """What the last two messages were, if they were of a kind."""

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
        has been read to its end by then: `channel.connection.at` says where.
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
        connection, publish = channel.connection, channel.model.publish
        gate, sizes = connection.gate, channel.model.vhost.host.sizes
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
            if last >= end or data[last] != END:
                break
            connection.at = at = last + 1  # also where this one is refused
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
        if code != PUBLISH or end - stop < HEADER_SIZE or data[stop : stop + 4] != header_mark:
            return at
        size, code, length = _read_header(data, stop + 4)
        header_stop: int = stop + 8 + size
        last = header_stop
        if length:
            last += 8 + length
        if last >= end or data[last] != END or code != BASIC:
            return at
        if size < 14 or size - 8 > most or length > most:
            return at
        if length and (
            data[header_stop : header_stop + 4] != body_mark
            or _read_size(data, header_stop + 4)[0] != length
        ):
            return at
        channel.connection.at = last + 1  # also where this one cannot be read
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
        count_size(channel.model.vhost.host.sizes, length)
        channel.model.publish(target[0], target[1], body, properties, target[2])
        return last + 1
