"""A channel of a native connection: batches of publishes, bodies in parts, acks of ranges."""

from __future__ import annotations

from reprlib import Repr
from typing import TYPE_CHECKING, Any

from ...errors import FrameInvalid, SyntaxInvalid, UnexpectedFrame
from ...model.limits import check_size
from ...wire.native import LongBody
from ..channels import ABSOLUTE_MAX, ServerChannel

if TYPE_CHECKING:
    from ...wire.properties import Properties
    from .native_connection import NativeConnection

_repr = Repr()
_repr.maxstring = _repr.maxother = _repr.maxlong = 60
shown = _repr.repr
"""A value of a client in the text of an error."""

Route = tuple[str, str, "Properties", bool]


class LargePublish:
    """A publish whose body comes in parts."""

    __slots__ = ("body", "route")

    def __init__(self, route: Route, size: int) -> None:
        self.route = route
        self.body = LongBody(size)

    def unexpected_method(self) -> UnexpectedFrame:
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
            raise SyntaxInvalid(f"not exchange, routing key, properties, mandatory: {shown(item)}")
        for name in (exchange, routing_key):
            if len(name) > 63 and len(name.encode()) > 255:
                raise SyntaxInvalid(f"{shown(name)} is longer than 255 bytes")
        return exchange, routing_key, self.connection.properties.get(properties), mandatory

    def _wait(self, payload: list[Any], route: Route, index: int) -> None:
        """The broker takes no messages just now: the rest of the batch has to wait."""
        exchange, routing_key, properties, mandatory = route
        packed = properties.packed or b""
        rest = [[exchange, routing_key, packed, mandatory], *payload[2][index:]]
        self.connection.publish_later([*payload[:2], rest])

    # -- bodies in parts

    def _begin(self, items: list[Any], index: int, route: Route | None) -> None:
        size = items[index]
        if route is None or type(size) is not int or size < 0 or index != len(items) - 1:
            raise SyntaxInvalid(f"item {index} of PUBLISH is out of place: {shown(size)}")
        if size > ABSOLUTE_MAX:
            raise FrameInvalid(f"content of {size} bytes is over {ABSOLUTE_MAX}")
        check_size(size, self.model.max_message_size)
        self.content = LargePublish(route, size)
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

    def placed(self, size: int) -> None:
        """So many bytes came there. Raises AMQPError."""
        large = self.content
        assert large is not None
        large.body.waiting -= size
        if not large.body.waiting:
            self._complete(large)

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
                raise SyntaxInvalid(f"{shown(first)} to {shown(last)} is no range of delivery tags")
            self.ack_range(first, last)
        if len(ranges) == 2:
            self.connection.repeated.acked(self)
