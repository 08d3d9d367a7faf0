"""The position of a stream consumer, which the broker forgets when the consumer ends."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime

from minibroker.wire.properties import STREAM_OFFSET

from .base import Arguments, Delivery


def _starts_at_end(arguments: Arguments) -> bool:
    return (arguments or {}).get(STREAM_OFFSET) in (None, "next")


class StreamPosition:
    """Where a stream consumer resumes: at the oldest message that may be unacked.

    Args:
        arguments: The consumer's arguments.
        limit: Its prefetch limit.
    """

    def __init__(self, arguments: Arguments, limit: int) -> None:
        self.offsets = deque[int](maxlen=limit)
        """The offsets of the latest deliveries."""
        self._start = (arguments or {}).get(STREAM_OFFSET)
        """Where to resume before the first delivery."""
        if _starts_at_end(arguments):  # the broker does not reveal the offset of "next"
            self._start = datetime.now(UTC).replace(microsecond=0)

    def record(self, callback: Callable[[Delivery], None], delivery: Delivery) -> None:
        """Record the offset of a delivery, and pass the delivery to `callback`."""
        offset = (delivery.message.properties.headers or {}).get(STREAM_OFFSET)
        if isinstance(offset, int):
            self.offsets.append(offset)
        callback(delivery)

    def on_stream_deleted(self) -> None:
        """Resume at the start, because every message of a new stream is unread."""
        self.offsets.clear()
        self._start = "first"

    def resume(self, arguments: Arguments) -> Arguments:
        """Return the consumer's arguments with the offset at which it resumes."""
        return {**(arguments or {}), STREAM_OFFSET: min(self.offsets, default=self._start)}

    def hand_over(self, arguments: Arguments) -> Arguments:
        """Return the arguments for a replacement consumer, which may choose its own offset."""
        return self.resume(arguments) if _starts_at_end(arguments) else arguments
