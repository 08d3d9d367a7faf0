"""Disk space management: segment sizing and the disk reserve.

Space is reclaimed a whole segment at a time, so a disk must hold many segments, and a small disk
needs small ones.

If the log could not be written at all, it could not even record acks, and a full disk would stay
full. The disk reserve provides the space for acks, a checkpoint and one rewritten segment.
"""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import dataclass

from .filesystem import FileSystem

RESERVE_FILE = "reserve"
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


def capacity_of(files: FileSystem) -> int | None:
    """Return the size of the log's files plus the free disk space, in bytes, or `None` if unknown.

    A file system reports its free space through an optional `free` method, which returns a number
    of bytes or `None`.
    """
    free = getattr(files, "free", None)
    try:
        left = None if free is None else free()
        return None if left is None else int(left) + sum(files.list().values())
    except OSError:
        return None


@dataclass(slots=True, eq=False)
class DiskReserve:
    """A placeholder file of `size` bytes that is deleted to free space when the disk is full."""

    files: FileSystem
    size: int
    allocated: bool = False
    """Whether the file is allocated, so that its space can be released."""
    error: OSError | None = None
    """The disk error that last prevented the allocation or forced the release."""

    def allocate(self) -> bool:
        """Allocate the reserve if there is enough space, and return whether it is allocated."""
        if not self.allocated:
            try:
                with closing(self.files.create(RESERVE_FILE)) as file:
                    file.resize(self.size)
            except OSError as error:
                self.error = error
                with suppress(OSError):
                    self.files.delete(RESERVE_FILE)
            else:
                self.allocated = True
        return self.allocated

    def release(self) -> None:
        """Delete the reserve file to free its space. Raises `OSError` on failure."""
        self.allocated = False
        self.files.delete(RESERVE_FILE)
