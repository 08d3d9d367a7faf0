"""A channel of a native connection: batches of publishes, bodies in parts, acks of ranges."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ...errors import AMQPError, FrameInvalid, SyntaxInvalid, UnexpectedFrame
from ...model.limits import check_size
from ...wire.fields import short
from ...wire.native import ACK, PUBLISH, SIZE, LongBody, frame, pack
from ...wire.properties import Properties
from ..channels import ABSOLUTE_MAX, ServerChannel
from ..protocol import OPEN

if TYPE_CHECKING:
    from .native_connection import NativeConnection

HIGHEST = (1 << 64) - 1
_read_size = struct.Struct(">I").unpack_from
UINT64 = 0xCF
WIDTHS = {b"\xc4": 1, b"\xc5": 2}
"""How many bytes say the size of a body, by what stands before them."""
TAGS = struct.Struct(">BQBQ")
"""The two tags of an ack."""
Route = tuple[str, str, Properties, bool]


@dataclass(slots=True)
class LargePublish:
    """A publish whose body comes in parts."""

    route: Route
    body: LongBody

    def unexpected(self) -> UnexpectedFrame:
        """What is said to a method that comes before the body is whole."""
        return UnexpectedFrame("expected a part of a body, got a method instead")


class NativeChannel(ServerChannel):
    """One open channel, or one that the server has closed and the client not yet."""

    __slots__ = ()

    connection: NativeConnection
    content: LargePublish | None

    @property
    def is_free(self) -> bool:
        """Whether messages and acks are taken: it is open, and in the middle of none."""
        return not (self.closing or self.model.closed or self.content is not None)

    # -- publishing

    def publish(self, payload: list[Any]) -> None:
        """A batch of messages. Raises AMQPError for the first that is refused."""
        if self.content is not None:
            raise UnexpectedFrame("expected a part of a body, got a publish instead")
        items = payload[2] if len(payload) == 3 else None
        if type(items) is not list:
            raise SyntaxInvalid("PUBLISH has one array")
        gate, publish = self.connection.gate, self.model.publish
        route: Route | None = None
        exchange = routing_key = properties = mandatory = None
        for index, item in enumerate(items):
            if item.__class__ is bytes and route is not None:
                if gate.holds:
                    self._wait(payload, route, index)
                    return
                try:
                    publish(exchange, routing_key, item, properties, mandatory)  # type: ignore[arg-type]  # a route has set them
                except (TypeError, ValueError) as error:
                    raise SyntaxInvalid(str(error)) from error
            elif item.__class__ is list:
                route = exchange, routing_key, properties, mandatory = self._route(item)
                if len(items) == 2:
                    self.connection.publishes += 1
                    self.connection.repeated.published(self, item, route)
            else:
                self._begin(items, index, route)

    def _route(self, item: list[Any]) -> Route:
        if len(item) != 4:
            raise SyntaxInvalid(f"a route has 4 fields, not {len(item)}")
        exchange, routing_key, properties, mandatory = item
        if (
            type(exchange) is not str
            or type(routing_key) is not str
            or type(properties) is not bytes
            or type(mandatory) is not bool
        ):
            said = short.repr(item)
            raise SyntaxInvalid(f"not exchange, routing key, properties, mandatory: {said}")
        for name in (exchange, routing_key):
            if len(name) > 63 and len(name.encode()) > 255:
                raise SyntaxInvalid(f"{short.repr(name)} is longer than 255 bytes")
        return exchange, routing_key, self.connection.properties.get(properties), mandatory

    def _wait(self, payload: list[Any], route: Route, index: int) -> None:
        """The broker takes no messages just now: the rest of the batch has to wait."""
        exchange, routing_key, properties, mandatory = route
        packed = properties.packed or b""
        rest = [[exchange, routing_key, packed, mandatory], *payload[2][index:]]
        self.connection.payloads.appendleft([*payload[:2], rest])

    # -- bodies in parts

    def _begin(self, items: list[Any], index: int, route: Route | None) -> None:
        size = items[index]
        if route is None or type(size) is not int or size < 0 or index != len(items) - 1:
            raise SyntaxInvalid(f"item {index} of PUBLISH is out of place: {short.repr(size)}")
        if size > ABSOLUTE_MAX:
            raise FrameInvalid(f"content of {size} bytes is over {ABSOLUTE_MAX}")
        check_size(size, self.model.max_message_size)
        self.content = LargePublish(route, LongBody(size))
        if not size:
            self._complete(self.content)

    def part(self, payload: list[Any]) -> None:
        """A part of a body. Raises AMQPError."""
        large = self.content
        if large is None:
            raise UnexpectedFrame("a part of a body that was not announced")
        data = payload[2] if len(payload) == 3 else None
        if type(data) is not bytes:
            raise SyntaxInvalid("PART has one bin")
        more = len(data) - large.body.waiting
        if more > 0:
            raise FrameInvalid(f"content has {more} bytes more than announced")
        large.body.add(data)
        if not large.body.waiting:
            self._complete(large)

    def place(self, size: int) -> memoryview | None:
        """Where the next bytes of a part go, of which so many are to come; None: to `part`."""
        large = self.content
        if large is None or self.closing or self.model.closed or size > large.body.waiting:
            return None
        return large.body.room(size)

    def _complete(self, large: LargePublish) -> None:
        self.content = None
        exchange, routing_key, properties, mandatory = large.route
        try:
            self.model.publish(exchange, routing_key, large.body.whole(), properties, mandatory)
        except (TypeError, ValueError) as error:
            raise SyntaxInvalid(str(error)) from error

    # -- acks

    def ack(self, payload: list[Any]) -> None:
        """Acks of ranges of delivery tags. Raises AMQPError for the first that is unknown."""
        ranges = payload[2] if len(payload) == 3 else None
        if type(ranges) is not list or len(ranges) % 2:
            raise SyntaxInvalid("ACK has one array, of pairs of first and last")
        for index in range(0, len(ranges), 2):
            first, last = ranges[index], ranges[index + 1]
            if type(first) is not int or type(last) is not int or not 0 < first <= last:
                said = f"{short.repr(first)} to {short.repr(last)}"
                raise SyntaxInvalid(f"{said} is no range of delivery tags")
            self.ack_range(first, last)
        if len(ranges) == 2:
            self.connection.repeated.acked(self)


class RepeatedFrames:
    """Publishes like the one before, and acks of single messages: compared as bytes, not decoded.

    A client that publishes one message at a time sends the same frame again and again but for the
    body. One for a connection; not thread-safe.
    """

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
