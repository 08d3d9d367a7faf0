"""The fast path for the frames that a consumer sends for each message, whatever its content.

These are single acks, `basic.get`, and the `channel.flow` that requests a receipt. The first such
frame is decoded and validated as usual. Later ones are recognized by comparing bytes.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

from ...errors import AMQPError
from ...model.access import AnswerPending
from ...wire.amqp.spec import LAYOUTS, BasicGet, ChannelFlow
from ...wire.native import ACK, cached_method_frame, frame
from ..protocol import OPEN

if TYPE_CHECKING:
    from .batches import NativeChannel
    from .native_connection import NativeConnection

MAX_DELIVERY_TAG = (1 << 64) - 1
UINT64 = 0xCF
TAGS = struct.Struct(">BQBQ")
"""The first and last tag of an ack, each a msgpack `uint 64`."""
MAX_REQUESTS = 64
"""Maximum number of requests that one connection recognizes. A full table is cleared."""
MAX_REQUEST_SIZE = 300
"""An upper bound for the size of such a request, in bytes."""


class RepeatedFrames:
    """The repeated frames of one connection. Not thread-safe."""

    def __init__(self, connection: NativeConnection) -> None:
        self._connection = connection
        self._acking: NativeChannel | None = None
        """The channel that sent the last single ack."""
        self._ack_prefix = b""
        """The bytes that an ACK frame on that channel starts with."""
        self._requests: dict[bytes, tuple[int, BasicGet | ChannelFlow]] = {}
        """Channel numbers and methods by their frames."""

    def acked(self, channel: NativeChannel) -> None:
        """Record a decoded single ack, which enables the fast path for its channel."""
        if channel is not self._acking:
            widest = frame([ACK, channel.number, [MAX_DELIVERY_TAG, MAX_DELIVERY_TAG]])
            self._acking, self._ack_prefix = channel, widest[: -TAGS.size]

    def requested(self, number: int, method: BasicGet | ChannelFlow) -> None:
        """Record a decoded request on channel `number`."""
        if len(self._requests) >= MAX_REQUESTS:
            self._requests.clear()
        self._requests[cached_method_frame(number, method)] = number, method

    def run(self, data: bytes) -> bytes:
        """Handle the acks at the start of `data` and a request that ends it; return the rest."""
        at, before, channel = 0, -1, self._acking
        while channel is not None and before < at and data.startswith(self._ack_prefix, at):
            before = at
            if self._is_ready(channel):
                at = self._handle_acks(channel, data, at)
        rest = data[at:]
        request = self._requests.get(rest) if len(rest) <= MAX_REQUEST_SIZE else None
        return b"" if request is not None and self._handle_request(*request) else rest

    def _is_ready(self, channel: NativeChannel) -> bool:
        connection = self._connection
        return (
            connection.state is OPEN
            and connection.deferred is None
            and channel.number not in connection.parked
            and channel.content is None
            and not (channel.closing or channel.model.closed or connection.full)
        )

    def _handle_request(self, number: int, method: BasicGet | ChannelFlow) -> bool:
        channel: NativeChannel | None = self._connection.channels.get(number)
        if channel is None or not self._is_ready(channel):
            return False
        try:
            channel.method(method)
        except AMQPError as error:
            self._connection.handle_error(channel, error, *LAYOUTS[type(method)][:2])
        except AnswerPending:
            return False  # the general path waits for the answer
        return True

    def _handle_acks(self, channel: NativeChannel, data: bytes, at: int) -> int:
        """Handle a run of acks of consecutive tags, and return the offset after it."""
        begin, size = self._ack_prefix, len(self._ack_prefix) + TAGS.size
        if at + size > len(data):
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
