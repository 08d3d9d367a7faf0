"""Native protocol channels: batched publishes, multi-part bodies and ranges of acks."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ...errors import AMQPError, FrameInvalid, SyntaxInvalid, UnexpectedFrame
from ...model.admission import PublishDeferred
from ...model.flow_control import ADMITTED
from ...model.limits import check_size
from ...wire.fields import short
from ...wire.native import ACK, PUBLISH, SIZE, LargeBody, frame, pack
from ...wire.properties import Properties
from ..channels import MAX_BODY_SIZE, ServerChannel
from ..protocol import OPEN

if TYPE_CHECKING:
    from .native_connection import NativeConnection

WORK_PER_STEP = 256 << 10
"""The work after which the rest of a connection's batches waits for other clients. A message costs
`MESSAGE_WORK` plus the size of its properties, which a batch sends only once for many messages.
"""
MESSAGE_WORK = 16
MAX_DELIVERY_TAG = (1 << 64) - 1
_read_size = struct.Struct(">I").unpack_from
UINT64 = 0xCF
WIDTHS = {b"\xc4": 1, b"\xc5": 2}
"""The size in bytes of a msgpack `bin` length field, by type marker."""
TAGS = struct.Struct(">BQBQ")
"""The first and last tag of an ack, each a msgpack `uint 64`."""
Route = tuple[str, str, Properties, bool]


@dataclass(slots=True)
class LargePublish:
    """A publish whose body arrives in PART frames."""

    route: Route
    body: LargeBody

    def unexpected(self) -> UnexpectedFrame:
        """Return the error for a method that arrives before the body is complete."""
        return UnexpectedFrame("expected a PART frame, got a method instead")


class NativeChannel(ServerChannel):
    """The server side of a native protocol channel."""

    __slots__ = ()

    connection: NativeConnection
    content: LargePublish | None

    @property
    def is_idle(self) -> bool:
        """Whether the channel is open and not in the middle of a multi-part body."""
        return not (self.closing or self.model.closed or self.content is not None)

    # -- Publishing

    def publish(self, payload: list[Any]) -> None:
        """Publish the messages of a PUBLISH frame. Raises `AMQPError` at the first rejected one."""
        if self.content is not None:
            raise UnexpectedFrame("expected a PART frame, got a PUBLISH instead")
        items = payload[2] if len(payload) == 3 else None
        if type(items) is not list:
            raise SyntaxInvalid("PUBLISH must contain exactly one array")
        connection, publish = self.connection, self.model.publish
        flow_control = connection.flow_control
        route: Route | None = None
        exchange = routing_key = properties = mandatory = None
        first = last = -1  # the indexes of the route's first body, and of the last one in this step
        work, left, index = 0, connection.work_left, 0
        for index, item in enumerate(items):
            if item.__class__ is bytes:
                if index > last or flow_control.blocks_all:
                    self._defer_rest(payload, route, index)
                    break
                try:
                    publish(exchange, routing_key, item, properties, mandatory)  # type: ignore[arg-type]  # set by the preceding route
                except PublishDeferred:
                    self._defer_rest(payload, route, index + 1)
                    raise
                except (TypeError, ValueError) as error:
                    raise SyntaxInvalid(str(error)) from error
            elif item.__class__ is list:
                route = exchange, routing_key, properties, mandatory = self._route(item)
                left -= (index - first) * work
                first, work = index + 1, MESSAGE_WORK + len(item[2])
                last = first + left // work
                if len(items) == 2:
                    connection.publishes += 1
                    connection.repeated.published(self, item, route)
            else:
                self._begin_large_body(items, index, route)
        connection.work_left = left - (index + 1 - first) * work

    def _route(self, item: list[Any]) -> Route:
        if len(item) != 4:
            raise SyntaxInvalid(f"a route must have 4 fields, not {len(item)}")
        exchange, routing_key, properties, mandatory = item
        if (
            type(exchange) is not str
            or type(routing_key) is not str
            or type(properties) is not bytes
            or type(mandatory) is not bool
        ):
            shown = short.repr(item)
            raise SyntaxInvalid(
                f"a route must be [exchange, routing key, properties, mandatory], not {shown}"
            )
        for name in (exchange, routing_key):
            if len(name) > 63 and len(name.encode()) > 255:
                raise SyntaxInvalid(f"{short.repr(name)} is longer than 255 bytes")
        return exchange, routing_key, self.connection.properties.get(properties), mandatory

    def _defer_rest(self, payload: list[Any], route: Route | None, index: int) -> None:
        """Put the rest of a batch back into the input queue, to be published later."""
        if route is None:
            raise SyntaxInvalid(f"item {index} of PUBLISH is out of place: a body before its route")
        exchange, routing_key, properties, mandatory = route
        packed = properties.packed or b""
        rest = [[exchange, routing_key, packed, mandatory], *payload[2][index:]]
        self.connection.payloads.appendleft([*payload[:2], rest])

    # -- Multi-part bodies

    def _begin_large_body(self, items: list[Any], index: int, route: Route | None) -> None:
        size = items[index]
        if route is None or type(size) is not int or size < 0 or index != len(items) - 1:
            raise SyntaxInvalid(f"item {index} of PUBLISH is out of place: {short.repr(size)}")
        if size > MAX_BODY_SIZE:
            raise FrameInvalid(f"body size of {size} bytes exceeds the maximum of {MAX_BODY_SIZE}")
        check_size(size, self.model.max_message_size)
        self.count_content(route[0], route[2], size)
        self.content = LargePublish(route, LargeBody(size))
        if not size:
            self._complete(self.content)

    def part(self, payload: list[Any]) -> None:
        """Handle a PART frame, and publish once the body is complete. Raises `AMQPError`."""
        large = self.content
        if large is None:
            raise UnexpectedFrame("PART frame without an announced body")
        data = payload[2] if len(payload) == 3 else None
        if type(data) is not bytes:
            raise SyntaxInvalid("PART must contain exactly one bin")
        more = len(data) - large.body.remaining
        if more > 0:
            raise FrameInvalid(f"body is {more} bytes longer than announced")
        large.body.add(data)
        if not large.body.remaining:
            self._complete(large)

    def body_buffer(self, size: int) -> memoryview | None:
        """Return the buffer for the next `size` body bytes, or `None` to use `part`."""
        large = self.content
        if large is None or self.closing or self.model.closed or size > large.body.remaining:
            return None
        return large.body.next_buffer(size) if large.body.allocated else None

    def _complete(self, large: LargePublish) -> None:
        self.end_content()
        exchange, routing_key, properties, mandatory = large.route
        body = large.body.whole()
        try:
            self.model.publish(exchange, routing_key, body, properties, mandatory, ADMITTED)
        except (TypeError, ValueError) as error:
            raise SyntaxInvalid(str(error)) from error

    # -- Acks

    def ack(self, payload: list[Any]) -> None:
        """Ack the tag ranges of an ACK frame. Raises `AMQPError` at the first unknown tag."""
        ranges = payload[2] if len(payload) == 3 else None
        if type(ranges) is not list or len(ranges) % 2:
            raise SyntaxInvalid(
                "ACK must contain exactly one array of first and last tags, in pairs"
            )
        for index in range(0, len(ranges), 2):
            first, last = ranges[index], ranges[index + 1]
            if type(first) is not int or type(last) is not int or not 0 < first <= last:
                shown = f"{short.repr(first)} to {short.repr(last)}"
                raise SyntaxInvalid(f"{shown} is not a valid range of delivery tags")
            self.ack_range(first, last)
        if len(ranges) == 2:
            self.connection.repeated.acked(self)


class RepeatedFrames:
    """The fast path for repeated single publishes and acks, which compares bytes without decoding.

    A client that publishes one message at a time sends frames that differ only in the body. Each
    connection has one instance. Not thread-safe.
    """

    def __init__(self, connection: NativeConnection) -> None:
        self._connection = connection
        self._publishing: NativeChannel | None = None
        """The channel whose publishes currently repeat."""
        self._item: list[Any] = []
        self._route: Route | None = None
        """The decoded form of the repeated route; `_item` is its raw form."""
        self._publish_prefix = b""
        """The bytes that such a publish starts with, after the frame size."""
        self._head = b""
        """The bytes of the last such publish from the frame size through the body size."""
        self._acking: NativeChannel | None = None
        """The channel that sent the last single ack."""
        self._ack_prefix = b""
        """The bytes that an ACK frame on that channel starts with."""

    def published(self, channel: NativeChannel, item: list[Any], route: Route) -> None:
        """Record a decoded single publish. Two with the same route enable the fast path."""
        if item != self._item:
            self._publishing, self._item = None, item
        elif channel is not self._publishing:
            self._publishing, self._route = channel, route
            self._publish_prefix = pack([PUBLISH, channel.number, [item, b""]])[:-2]
            self._head = b""

    def acked(self, channel: NativeChannel) -> None:
        """Record a decoded single ack, which enables the fast path for its channel."""
        if channel is not self._acking:
            self._acking = channel
            self._ack_prefix = frame([ACK, channel.number, [MAX_DELIVERY_TAG, MAX_DELIVERY_TAG]])[
                : -TAGS.size
            ]

    def run(self, data: bytes) -> int:
        """Handle repeated frames at the start of `data`, and return the offset after them."""
        connection = self._connection
        at, before = 0, -1
        while before < at < len(data) and connection.state is OPEN and not connection.full:
            before = at
            if self._publishing is not None and self._publishing.is_idle:
                at = self._publish(self._publishing, data, at)
            if self._acking is not None and self._acking.is_idle and connection.deferred is None:
                at = self._handle_acks(self._acking, data, at)
        return at

    def _publish(self, channel: NativeChannel, data: bytes, at: int) -> int:
        """Publish while frames differ only in the body, and return the offset after them."""
        assert self._route is not None
        exchange, routing_key, properties, mandatory = self._route
        connection, publish, head = self._connection, channel.model.publish, self._head
        flow_control = connection.flow_control
        try:
            while not flow_control.blocked:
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
            connection.handle_error(channel, error, 60, 40)
        except (TypeError, ValueError) as error:
            connection.handle_error(channel, SyntaxInvalid(str(error)), 60, 40)
        return at

    def _head_at(self, data: bytes, at: int) -> bytes:
        """Return the bytes before a matching publish's body; `b""` if truncated or different."""
        kind = at + SIZE + len(self._publish_prefix)
        body = kind + 1 + WIDTHS.get(data[kind : kind + 1], len(data))
        if body > len(data) or not data.startswith(self._publish_prefix, at + SIZE):
            return b""
        size = int.from_bytes(data[kind + 1 : body], "big")
        return data[at:body] if body + size == at + SIZE + _read_size(data, at)[0] else b""

    def _handle_acks(self, channel: NativeChannel, data: bytes, at: int) -> int:
        """Handle a run of acks of consecutive tags, and return the offset after it."""
        begin, size = self._ack_prefix, len(self._ack_prefix) + TAGS.size
        if at + size > len(data) or not data.startswith(begin, at):
            return at
        mark, first, again, last = TAGS.unpack_from(data, at + len(begin))
        if not (mark == again == UINT64 and 0 < first == last):
            return at
        at += size
        while last < MAX_DELIVERY_TAG:
            tag = last + 1
            if not data.startswith(begin + TAGS.pack(UINT64, tag, UINT64, tag), at):
                break
            last, at = tag, at + size
        try:
            channel.ack_range(first, last)
        except AMQPError as error:
            self._connection.handle_error(channel, error, 60, 80)
        return at
