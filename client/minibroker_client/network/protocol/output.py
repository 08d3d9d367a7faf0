"""A connection's unsent frames, which a signal handler or a finalizer may add to at any point.

Such code runs in the thread that it interrupts, so no lock excludes it. Python runs it only at a
call, at a loop's backward jump or when a container is created. Related updates here have none of
these between them, so it sees either all of them or none. Only `OutputBuffer` and
`SocketWriter` may change this state. See "The send path" in docs/design/client.md.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, Protocol

from minibroker.wire.native import LARGE_BODY_SIZE, PUBLISH, coalesce, frame

from ...transport.publishes import PublishTracker
from .shell import PendingAnswer, ProtocolShell

BATCH = 64 << 10
"""Maximum size of a batch of publishes, in bytes. A single message may be larger."""
OVERHEAD = 5


class SendingChannel(Protocol):
    """The channel state that is checked or updated together with the buffer."""

    number: int
    closed: bool
    publish_tracker: PublishTracker

    def _closed_error(self) -> Exception: ...


class OutputBuffer:
    """The frames that the shell has not taken yet. Except for `put`, callers must hold `guard`."""

    def __init__(self, shell: ProtocolShell) -> None:
        self.shell = shell
        self.guard = shell.guard
        self.out: list[bytes | memoryview] = []
        """Pending output."""
        self.batch: list[Any] = []
        """Publishes held back to be sent in one frame, if the protocol supports batches."""
        self.size = 0
        """The approximate size of `out` and `batch` in bytes; non-zero whenever either has data."""
        self.in_doubt = 0
        """Number of publishes sent without confirms since data last arrived from the broker."""
        self._batch_route: list[Any] = []
        self._batch_channel = self._batch_size = 0

    def put(
        self,
        data: bytes,
        pending: PendingAnswer | None = None,
        waiting: deque[PendingAnswer] | None = None,
    ) -> None:
        """Add a frame to the output buffer and, atomically, its pending reply to `waiting`."""
        pieces, size, replies = (data,), len(data), () if pending is None else (pending,)
        with self.guard:
            if self.batch:
                self.flush_batch()
            if waiting is not None:
                waiting += replies
            self.out += pieces
            self.size += size

    def add_frames(self, channel: SendingChannel, pieces: Sequence[bytes], size: int) -> None:
        """Add frames that have no reply. Raises the channel's error if it is closed."""
        if self.batch:
            self.flush_batch()
        if channel.closed:
            raise channel._closed_error()
        self.out += pieces
        self.size += size

    def add_publish(
        self,
        channel: SendingChannel,
        pieces: Sequence[bytes | memoryview],
        size: int,
        confirming: bool,
    ) -> int:
        """Add the frames of a publish, and return its sequence number (0 outside confirm mode)."""
        if self.batch:
            self.flush_batch()
        if channel.closed:
            raise channel._closed_error()
        number = 0
        if confirming:
            confirms = channel.publish_tracker
            number = confirms.last = confirms.last + 1
            confirms.outstanding[number] = None
        else:
            self.in_doubt += 1
        self.out += pieces
        self.size += size
        return number

    def add_to_batch(self, channel: SendingChannel, route: list[Any], body: bytes) -> int:
        """Batch a confirm-mode publish of the native protocol, and return its sequence number."""
        size, more = len(body) + OVERHEAD, len(route[2]) + len(route[0]) + len(route[1])
        if route == (previous := self._batch_route):
            route = previous  # a comparison can run Python code, so below there is only `is`
        without_route, with_route = (body,), (route, body)
        if self.batch and (
            self._batch_channel != channel.number or self._batch_size + size + more >= BATCH
        ):
            self.flush_batch()
        if channel.closed:
            raise channel._closed_error()
        confirms = channel.publish_tracker
        number = confirms.last = confirms.last + 1
        confirms.outstanding[number] = None
        if self.batch and self._batch_route is route:
            self.batch += without_route
        else:
            self._batch_route, self._batch_channel = route, channel.number
            self.batch += with_route
            size += more
        self._batch_size += size
        self.size += size
        return number

    def flush_batch(self) -> None:
        """Encode the batched publishes as one frame in `out`."""
        while self.batch:
            batch, size = self.batch, self._batch_size
            pieces = (frame([PUBLISH, self._batch_channel, batch]),)
            empty: list[Any] = []
            if self.batch is batch and self._batch_size == size:  # no signal handler interfered
                self.out += pieces
                self.batch, self._batch_size = empty, 0

    def take_pieces(self) -> list[bytes | memoryview]:
        """Return and clear all pending output, in few chunks. The caller must hold the guard."""
        self.flush_batch()
        out, self.out = self.out, []
        size, self.size = self.size, 0
        return self.joined(out, size)

    def discard_output(self) -> None:
        """Discard all pending output."""
        self.out, self.size, self.batch, self._batch_size = [], 0, [], 0

    @staticmethod
    def joined(pieces: list[bytes | memoryview], size: int) -> list[bytes | memoryview]:
        """Join chunks for writing, without copying large ones.

        `size` is their approximate total.
        """
        return [b"".join(pieces)] if size < LARGE_BODY_SIZE else list(coalesce(pieces))
