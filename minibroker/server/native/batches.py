"""Native protocol channels: batched publishes, multi-part bodies and ranges of acks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ...common.publish_roles import COPY, JOB, PRODUCER
from ...errors import ChannelException, FrameInvalid, SyntaxInvalid, UnexpectedFrame
from ...model.access import AnswerPending
from ...model.admission import PublishDeferred
from ...model.flow_control import ADMITTED
from ...model.limits import MAX_BODY_SIZE
from ...wire.fields import short
from ...wire.native import LargeBody
from ...wire.properties import Properties
from ..channels import ServerChannel

if TYPE_CHECKING:
    from .native_connection import NativeConnection

WORK_PER_STEP = 256 << 10
"""The work after which the rest of a connection's batches waits for other clients. A message costs
`MESSAGE_WORK` plus the size of its properties, which a batch sends only once for many messages.
"""
MESSAGE_WORK = 16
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
                except PublishDeferred, AnswerPending, ChannelException:
                    self._defer_rest(payload, route, index + 1)  # a closing channel counts them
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
            else:
                self._begin_large_body(items, index, route)
        connection.work_left = left - (index + 1 - first) * work

    def _route(self, item: list[Any]) -> Route:
        self.model._role = PRODUCER
        if len(item) != 4:
            if len(item) != 5 or type(item[4]) is not int or item[4] not in {JOB, COPY}:
                raise SyntaxInvalid(f"a route must have 4 fields, not {len(item)}")
            self.model._role, item = item[4], item[:4]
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
        if index == len(payload[2]):
            return
        exchange, routing_key, properties, mandatory = route
        packed = properties.packed or b""
        role = [self.model._role] if self.model._role else []
        rest = [[exchange, routing_key, packed, mandatory, *role], *payload[2][index:]]
        self.connection.payloads.appendleft([*payload[:2], rest])

    # -- Multi-part bodies

    def _begin_large_body(self, items: list[Any], index: int, route: Route | None) -> None:
        size = items[index]
        if route is None or type(size) is not int or size < 0 or index != len(items) - 1:
            raise SyntaxInvalid(f"item {index} of PUBLISH is out of place: {short.repr(size)}")
        if size > MAX_BODY_SIZE:
            raise FrameInvalid(f"body size of {size} bytes exceeds the maximum of {MAX_BODY_SIZE}")
        if size > self.model.max_message_size:
            self.check_body_size(*route[:3], size)
        self.count_content(route[0], route[1], route[2], size)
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
