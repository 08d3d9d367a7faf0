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
SEGMENTS = 64
"""The minimum number of segments that should fit on the disk."""
LEAST_SEGMENT = 64 << 10
LEAST_RESERVE, MOST_RESERVE = 64 << 10, 8 << 20
RESERVED = 5
"""A small disk reserves a fifth of its space: a checkpoint of tiny messages is a sixth of their
size.
"""


@dataclass(frozen=True, slots=True)
class Sizes:
    """The segment size and the size of the disk reserve, in bytes."""

    segment: int
    reserve: int

    @classmethod
    def suiting(cls, room: int | None, segment: int) -> Sizes:
        """Choose the sizes for a log that can use `capacity` bytes, or `None` if that is unknown.

        `segment` is the maximum segment size.
        """
        reserve = min(max(segment // 8, LEAST_RESERVE), MOST_RESERVE)
        if room is None:
            return cls(segment, reserve)
        if room < RESERVED * MOST_RESERVE:
            reserve = max(room // RESERVED, LEAST_RESERVE)
        return cls(min(segment, max(room // SEGMENTS, LEAST_SEGMENT)), reserve)


def room_of(files: FileSystem) -> int | None:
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
class Reserve:
    """A placeholder file of `size` bytes that is deleted to free space when the disk is full."""

    files: FileSystem
    size: int
    held: bool = False
    """Whether the file is allocated, so that its space can be released."""
    error: OSError | None = None
    """The disk error that last prevented the allocation or forced the release."""

    def hold(self) -> bool:
        """Allocate the reserve if there is enough space, and return whether it is allocated."""
        if not self.held:
            try:
                with closing(self.files.create(RESERVE_FILE)) as file:
                    file.resize(self.size)
            except OSError as error:
                self.error = error
                with suppress(OSError):
                    self.files.delete(RESERVE_FILE)
            else:
                self.held = True
        return self.held

    def release(self) -> None:
        """Delete the reserve file to free its space. Raises `OSError` on failure."""
        self.held = False
        self.files.delete(RESERVE_FILE)
