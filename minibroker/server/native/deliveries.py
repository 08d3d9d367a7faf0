"""Encodes outgoing messages for the native protocol, batching consecutive deliveries per frame.

This module also enforces credit: the number of body bytes that the client accepts before it grants
more. Deliveries beyond the credit wait here. That is at most one delivery window, because the model
pauses the consumers in the meantime.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from ...model.message import Message
from ...model.queues import Consumer, Entry
from ...wire.amqp.frames import Piece
from ...wire.amqp.spec import BasicGetOk, BasicReturn, MethodRecord
from ...wire.native import (
    DELIVER,
    GOT,
    LARGE_BODY_SIZE,
    RETURN,
    frame,
    pack_properties,
    part_frames,
)
from ..large_headers import Shorten

UNLIMITED_CREDIT = 1 << 62
FRAME_RESERVE = 1024
"""Bytes per frame reserved for everything other than bodies and properties."""
BODY_OVERHEAD = 5
"""Maximum size in bytes of the msgpack header of a body."""
ROUTE_OVERHEAD = 16
"""Maximum size in bytes of the msgpack headers in a route."""


class NativeDeliveryEncoder:
    """Encodes the deliveries of one native protocol connection. Not thread-safe."""

    def __init__(
        self, frame_max: int, shorten: Shorten, credit: int = 0, omit_cluster_id: bool = False
    ) -> None:
        self._shorten = shorten
        self._omit_cluster_id = omit_cluster_id
        """Whether the client has not asked for the `cluster_id` property in LOGIN."""
        self.max_content_per_frame = frame_max - FRAME_RESERVE
        """Maximum total size in bytes of the bodies and properties in one frame."""
        self.large_body_size = min(self.max_content_per_frame + 1, LARGE_BODY_SIZE)
        """Bodies of at least this many bytes are sent in PART frames."""
        self.has_large_pieces = False
        """Whether the output contains a large piece. The connection resets the flag."""
        self.credit = credit or UNLIMITED_CREDIT
        self.held: deque[Entry] = deque()
        """Deliveries waiting for credit, in order."""
        self._consumer: Consumer | None = None
        self._first = self._next = 0
        self._items: list[Any] = []
        self._size = 0
        self._last: tuple[Any, ...] = ()
        """The exchange, routing key, properties and `redelivered` flag of the last route."""

    def clear_cache(self) -> None:
        """Do nothing: this encoder caches nothing per consumer."""

    def deliver(self, entry: Entry, out: list[Piece]) -> None:
        """Add a delivery to the current frame. Raises the errors of `pack_properties`."""
        if self.credit <= 0 or self.held:
            self.held.append(entry)
            return
        message = entry.message
        body = message.body
        size = len(body)
        consumer, tag = entry.consumer, entry.tag
        if (
            consumer is not self._consumer
            or tag != self._next
            or self._size + size > self.max_content_per_frame
        ):
            self.finish(out)
            self._consumer = consumer
            self._first = tag
        last = self._last
        fits = (
            last
            and message.properties is last[2]
            and message.routing_key == last[1]
            and message.exchange == last[0]
            and entry.redelivered == last[3]
        ) or self._route(entry, out)
        self.credit -= size
        if size >= self.large_body_size or not fits:
            self._large(body, out)
            return
        self._items.append(body)
        self._size += size + BODY_OVERHEAD
        self._next = tag + 1

    def _route(self, entry: Entry, out: list[Piece]) -> bool:
        """Add a delivery's route to a frame, and return whether its body fits in, too."""
        message = entry.message
        properties = message.properties
        if self._omit_cluster_id and properties.cluster_id is not None:
            properties = properties.replace(cluster_id=None)
        packed = properties.packed
        if packed is None:
            try:
                packed = pack_properties(properties)
            except TypeError, ValueError:
                if not self._items:
                    self._consumer = None  # the frame is still empty
                raise
        exchange, key, fits = message.exchange, message.routing_key, True
        # A character takes up to four bytes.
        size = ROUTE_OVERHEAD + len(packed) + 4 * (len(exchange) + len(key))
        if self._size + size + len(message.body) > self.max_content_per_frame:
            consumer, limit = self._consumer, self.max_content_per_frame
            self.finish(out)
            self._consumer, self._first = consumer, entry.tag
            if len(packed) > limit:
                packed = self._shorten(properties, pack_properties, limit)
            fits = len(packed) + len(message.body) <= limit
        self._last = exchange, key, message.properties, entry.redelivered
        self._items.append([exchange, key, packed, entry.redelivered])
        self._size += size
        return fits

    def _large(self, body: bytes, out: list[Piece]) -> None:
        """Send a body in PART frames. Its route must be the last item of the current frame."""
        assert self._consumer is not None
        number = self._consumer.channel.number
        self._items.append(len(body))
        self.finish(out)
        self._parts(number, body, out)

    def _parts(self, number: int, body: bytes, out: list[Piece]) -> None:
        out += part_frames(number, body, self.max_content_per_frame)
        self.has_large_pieces = True

    def finish(self, out: list[Piece]) -> None:
        """Append the current DELIVER frame, if any, to `out`."""
        consumer = self._consumer
        if consumer is None:
            return
        if self._items:
            out.append(
                frame([DELIVER, consumer.channel.number, consumer.tag, self._first, self._items])
            )
        self._consumer = None
        self._items = []
        self._size = 0
        self._last = ()

    def grant(self, size: int) -> None:
        """Add `size` bytes of credit."""
        self.credit = min(self.credit + size, UNLIMITED_CREDIT)

    def release(self, out: list[Piece], drop: Callable[[Entry, Exception], None]) -> None:
        """Send waiting deliveries as far as the credit allows, skipping those already requeued.

        `drop` is called for each delivery that cannot be encoded.
        """
        waiting, self.held = self.held, deque()
        while waiting and self.credit > 0:
            entry = waiting.popleft()
            if _is_still_deliverable(entry):
                try:
                    self.deliver(entry, out)
                except (TypeError, ValueError) as error:
                    drop(entry, error)
        self.held = waiting

    def content(
        self, number: int, method: MethodRecord, message: Message, out: list[Piece]
    ) -> None:
        """Append the RETURN or GOT frames for a message to `out`."""
        self.finish(out)
        properties = message.properties
        if self._omit_cluster_id and properties.cluster_id is not None:
            properties = properties.replace(cluster_id=None)
        packed = pack_properties(properties)
        if len(packed) > self.max_content_per_frame:
            packed = self._shorten(properties, pack_properties, self.max_content_per_frame)
        body = message.body
        redelivered = isinstance(method, BasicGetOk) and method.redelivered
        route = [message.exchange, message.routing_key, packed, redelivered]
        if isinstance(method, BasicGetOk):
            head = [GOT, number, method.delivery_tag, method.message_count, route]
        else:
            assert isinstance(method, BasicReturn)
            head = [RETURN, number, method.reply_code, method.reply_text, route]
        fits = (
            len(body) < self.large_body_size
            and len(body) + len(packed) <= self.max_content_per_frame
        )
        out.append(frame([*head, body if fits else len(body)]))
        if not fits:
            self._parts(number, body, out)


def _is_still_deliverable(entry: Entry) -> bool:
    """Return whether a waiting delivery's channel is still open and has not requeued it."""
    consumer = entry.consumer
    if consumer is None or consumer.channel.closed:
        return False
    if consumer.channel.connection._is_bridge_source:  # it expects all tags, even evicted ones
        return True
    return consumer.no_ack or consumer.channel._unacked.get(entry.tag) is entry
