"""Receiving and sending large bodies with few copies."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from io import BytesIO

MAX_BODY_SIZE = 512 << 20
"""Bodies above this size in bytes are rejected unread (RabbitMQ documentation, "Limits")."""
LARGE_BODY_SIZE = 64 << 10
"""The size in bytes from which a part of a body is written without a copy."""
RETAINED_FREE_MEMORY = 32 << 20
"""Bytes of freed memory that the allocator should keep for later large bodies."""
PREALLOCATION_FACTOR = 16
"""A large body gets its full buffer once that is at most this many times the bytes received."""


def coalesce(pieces: list[bytes | memoryview]) -> Iterator[bytes | memoryview]:
    """Join runs of small chunks, and yield large chunks unchanged to avoid copying them."""
    small: list[bytes | memoryview] = []
    for piece in pieces:
        if len(piece) < LARGE_BODY_SIZE:
            small.append(piece)
            continue
        if small:
            yield b"".join(small)
            small = []
        yield piece
    if small:
        yield b"".join(small)


@cache
def _reuse_large_blocks() -> None:
    """Make the allocator keep the memory of large bodies for reuse.

    glibc returns free memory to the operating system once it exceeds twice the size of the largest
    block freed so far (mallopt(3), M_MMAP_THRESHOLD). Every page of the next body then causes a
    page fault. Freeing one large block raises that threshold. Its pages are never touched.
    Calling `mallopt` would require ctypes, and would fix the threshold for the whole program.
    """
    bytes(RETAINED_FREE_MEMORY // 2)


class _Buffer(BytesIO):
    """A `BytesIO` that can be garbage-collected while a view of it exists, as in a traceback."""

    __slots__ = ()

    def __del__(self) -> None:
        """Do not call `close`, which would raise `BufferError`."""


class LargeBody:
    """A body that arrives in parts. It is assembled in its final buffer."""

    __slots__ = ("_buffer", "allocated", "remaining", "size")

    def __init__(self, size: int, allocate: bool = False) -> None:
        """With `allocate`, trust the announced size and allocate the final buffer immediately."""
        if size >= LARGE_BODY_SIZE:
            _reuse_large_blocks()
        self.size = size
        self.remaining = size
        """Bytes not yet received."""
        self.allocated = allocate
        """Whether the buffer has its final size."""
        self._buffer = _Buffer(bytes(size if allocate else 0))

    def add(self, part: bytes | memoryview) -> None:
        """Append the next part, which must not be longer than `remaining`.

        The final buffer is not allocated on the strength of the announced size alone.
        """
        at, size = self.size - self.remaining, len(part)
        if self.allocated:
            self._buffer.getbuffer()[at : at + size] = part
        elif (at + size) * PREALLOCATION_FACTOR >= self.size:
            self.next_buffer(size)[:] = part
        else:
            self._buffer.write(part)
        self.remaining -= size

    def next_buffer(self, size: int) -> memoryview:
        """Return a writable view of the next `size` bytes at most.

        Do not keep the view: it would make `whole` copy the body.
        """
        at = self.size - self.remaining
        if not self.allocated:
            start, self._buffer = self._buffer.getvalue(), _Buffer(bytes(self.size))
            self._buffer.getbuffer()[:at] = start
            self.allocated = True
        return self._buffer.getbuffer()[at : at + size]

    def whole(self) -> bytes:
        """Return the complete body. Call this once `remaining` is 0."""
        return self._buffer.getvalue()


class DiscardedBody(LargeBody):
    """A body whose bytes are only counted."""

    __slots__ = ()

    def add(self, part: bytes | memoryview) -> None:
        """Count the next part."""
        self.remaining -= len(part)
