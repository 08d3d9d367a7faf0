"""Reads the body for `minibroker publish`, and stops at the broker's size limit."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from typing import BinaryIO

from ...admin.api import RequestRejected

CHUNK_SIZE = 1 << 20


def read_body(source: BinaryIO, max_size: Callable[[], int]) -> bytes:
    """Read a stream to its end. Raises `RequestRejected` as soon as it exceeds `max_size()` bytes.

    `max_size` costs a request, so it is not called for a small body, which the broker checks.
    """
    chunks = [source.read(CHUNK_SIZE)]
    if len(chunks[0]) < CHUNK_SIZE:
        return chunks[0]
    size, limit = CHUNK_SIZE, max_size()
    while size + _known_remainder(source) <= limit:
        if len(chunks[-1]) < CHUNK_SIZE:
            return b"".join(chunks)
        chunks.append(source.read(CHUNK_SIZE))
        size += len(chunks[-1])
    raise RequestRejected(
        f"the input is too large: this command can publish at most {limit} bytes to this broker"
    )


def _known_remainder(source: BinaryIO) -> int:
    """Return the number of unread bytes of a regular file, or 0 for any other stream."""
    try:
        status = os.fstat(source.fileno())
        return max(status.st_size - source.tell(), 0) if stat.S_ISREG(status.st_mode) else 0
    except OSError:
        return 0
