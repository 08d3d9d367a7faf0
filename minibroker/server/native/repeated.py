"""Publishes like the one before, and acks of single messages: compared as bytes, not decoded.

A client that publishes one message at a time sends the same frame again and again but for the body.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any

from ...errors import AMQPError, SyntaxInvalid
from ...wire.native import ACK, PUBLISH, frame, pack
from ..protocol import OPEN

if TYPE_CHECKING:
    from .batches import NativeChannel, Route
    from .native_connection import NativeConnection

SIZE = 4
HIGHEST = (1 << 64) - 1
_read_size = struct.Struct(">I").unpack_from
UINT64 = 0xCF
WIDTHS = {b"\xc4": 1, b"\xc5": 2}
"""How many bytes say the size of a body, by what stands before them."""
TAGS = struct.Struct(">BQBQ")
"""The two tags of an ack."""


class RepeatedFrames:
    """What repeats on one connection. Not thread-safe."""

    __slots__ = (
        "_ack",
        "_acking",
        "_begin",
        "_connection",
        "_head",
        "_item",
        "_publishing",
        "_route",
    )

    def __init__(self, connection: NativeConnection) -> None:
        self._connection = connection
        self._publishing: NativeChannel | None = None
        """The channel that published last."""
        self._item: list[Any] = []
        self._route: Route | None = None
        """How, as it came and as it was understood."""
        self._begin = b""
        """What such a message begins with, behind the size of its frame."""
        self._head = b""
        """The same from the size of the frame to that of the body, as it came last."""
        self._acking: NativeChannel | None = None
        """The channel that acked last."""
        self._ack = b""
        """What the frame of an ack begins with there."""

    def published(self, channel: NativeChannel, item: list[Any], route: Route) -> None:
        """A single message came, and was decoded. After two of a kind the next are compared."""
        if item != self._item:
            self._publishing, self._item = None, item
        elif channel is not self._publishing:
            self._publishing, self._route = channel, route
            self._begin = pack([PUBLISH, channel.number, [item, b""]])[:-2]
            self._head = b""

    def acked(self, channel: NativeChannel) -> None:
        """A single ack came, and was decoded."""
        if channel is not self._acking:
            self._acking = channel
            self._ack = frame([ACK, channel.number, [HIGHEST, HIGHEST]])[: -TAGS.size]

    def run(self, data: bytes) -> int:
        """Handle as much as repeats from the beginning on; where that ends."""
        connection = self._connection
        at, before = 0, -1
        while before < at < len(data) and connection.state is OPEN and not connection.full:
            before = at
            if self._publishing is not None and self._publishing.is_free:
                at = self._publish(self._publishing, data, at)
            if self._acking is not None and self._acking.is_free:
                at = self._settle(self._acking, data, at)
        return at

    def _publish(self, channel: NativeChannel, data: bytes, at: int) -> int:
        """Publish as long as messages differ in their bodies alone; where that ends."""
        assert self._route is not None
        exchange, routing_key, properties, mandatory = self._route
        connection, publish, head = self._connection, channel.model.publish, self._head
        gate = connection.gate
        try:
            while not gate.on:
                if not (head and data.startswith(head, at)):
                    head = self._head = self._head_at(data, at)
                    if not head:
                        break
                stop = at + SIZE + _read_size(head)[0]
                if stop > len(data):
                    break
                body, at = data[at + len(head) : stop], stop
                connection.publishes += 1
                publish(exchange, routing_key, body, properties, mandatory)
        except AMQPError as error:
            connection.refused(channel, error, 60, 40)
        except (TypeError, ValueError) as error:
            connection.refused(channel, SyntaxInvalid(str(error)), 60, 40)
        return at

    def _head_at(self, data: bytes, at: int) -> bytes:
        """What stands before the body of such a message; nothing where that is not one, or cut."""
        kind = at + SIZE + len(self._begin)
        body = kind + 1 + WIDTHS.get(data[kind : kind + 1], len(data))
        if body > len(data) or not data.startswith(self._begin, at + SIZE):
            return b""
        size = int.from_bytes(data[kind + 1 : body], "big")
        return data[at:body] if body + size == at + SIZE + _read_size(data, at)[0] else b""

    def _settle(self, channel: NativeChannel, data: bytes, at: int) -> int:
        """Ack one message, and the next ones where their acks follow it; where that ends."""
        begin, size = self._ack, len(self._ack) + TAGS.size
        if at + size > len(data) or not data.startswith(begin, at):
            return at
        mark, first, again, last = TAGS.unpack_from(data, at + len(begin))
        if not (mark == again == UINT64 and 0 < first == last):
            return at
        at += size
        while last < HIGHEST:
            tag = last + 1
            if not data.startswith(begin + TAGS.pack(UINT64, tag, UINT64, tag), at):
                break
            last, at = tag, at + size
        try:
            channel.ack_range(first, last)
        except AMQPError as error:
            self._connection.refused(channel, error, 60, 80)
        return at
