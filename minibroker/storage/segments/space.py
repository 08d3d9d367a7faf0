"""Room on the disk: how large the files of a log are, and what is kept free for when it is full.

A segment gives its room back as a whole, so a disk needs many of them, and a small one small ones.
A log that cannot be written cannot even say that a message was consumed, so a full disk would stay
full: what is kept free is for what consumers settle, a checkpoint, and a segment rewritten.
"""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import dataclass

from .filesystem import FileSystem

RESERVE_FILE = "reserve"
SEGMENTS = 64
"""How many segments a disk has room for, at the least."""
LEAST_SEGMENT = 64 << 10
LEAST_RESERVE, MOST_RESERVE = 64 << 10, 8 << 20
RESERVED = 5
"""A small disk keeps a fifth free: a checkpoint of the shortest messages takes a sixth of them."""


@dataclass(frozen=True, slots=True)
class Sizes:
    """Bytes of a segment, and of the room that is kept free for when the disk is full."""

    segment: int
    reserve: int

    @classmethod
    def suiting(cls, room: int | None, segment: int) -> Sizes:
        """For a log that has so much room, of which segments may take `segment` bytes at the most.

        None: it is not known how much there is.
        """
        reserve = min(max(segment // 8, LEAST_RESERVE), MOST_RESERVE)
        if room is None:
            return cls(segment, reserve)
        if room < RESERVED * MOST_RESERVE:
            reserve = max(room // RESERVED, LEAST_RESERVE)
        return cls(min(segment, max(room // SEGMENTS, LEAST_SEGMENT)), reserve)


def room_of(files: FileSystem) -> int | None:
    """Bytes that the files of a log have and may still take; None: it is not known.

    A file system may tell by a method `free`, which gives bytes or None.
    """
    free = getattr(files, "free", None)
    try:
        left = None if free is None else free()
        return None if left is None else int(left) + sum(files.list().values())
    except OSError:
        return None


@dataclass(slots=True, eq=False)
class Reserve:
    """An empty file of `size` bytes, which is deleted to make room when the disk is full."""

    files: FileSystem
    size: int
    held: bool = False
    """Whether the room is taken, and can be given back."""
    error: OSError | None = None
    """Why it could not be taken the last time."""

    def hold(self) -> bool:
        """Take the room, if there is that much: whether it is held now."""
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
        """Give the room back. Raises OSError."""
        self.held = False
        self.files.delete(RESERVE_FILE)
