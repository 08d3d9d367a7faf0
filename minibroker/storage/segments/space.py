"""The sizes of segments and of the disk reserve.

Space is reclaimed a whole segment at a time, so a disk must hold many segments, and a small disk
needs small ones.
"""

from __future__ import annotations

from dataclasses import dataclass

from .filesystem import FileSystem

MIN_SEGMENTS_PER_DISK = 64
"""The minimum number of segments that should fit on the disk."""
MIN_SEGMENT_SIZE = 64 << 10
MIN_RESERVE, MAX_RESERVE = 64 << 10, 8 << 20
RESERVE_DIVISOR = 5
"""A small disk reserves a fifth of its space: a checkpoint of tiny messages is a sixth of their
size.
"""


@dataclass(frozen=True, slots=True)
class Sizes:
    """The segment size and the size of the disk reserve, in bytes."""

    segment: int
    reserve: int

    @classmethod
    def for_capacity(cls, capacity: int | None, segment: int) -> Sizes:
        """Choose the sizes for a log that can use `capacity` bytes, or `None` if that is unknown.

        `segment` is the maximum segment size.
        """
        reserve = min(max(segment // 8, MIN_RESERVE), MAX_RESERVE)
        if capacity is None:
            return cls(segment, reserve)
        if capacity < RESERVE_DIVISOR * MAX_RESERVE:
            reserve = max(capacity // RESERVE_DIVISOR, MIN_RESERVE)
        return cls(min(segment, max(capacity // MIN_SEGMENTS_PER_DISK, MIN_SEGMENT_SIZE)), reserve)


def free_space(files: FileSystem) -> int | None:
    """Return the free disk space in bytes, or `None` if it is unknown."""
    try:
        return files.free()
    except OSError:
        return None


def capacity_of(files: FileSystem) -> int | None:
    """Return the size of the log's files plus the free disk space, or `None` if it is unknown."""
    left = free_space(files)
    try:
        return None if left is None else int(left) + sum(files.list().values())
    except OSError:
        return None
