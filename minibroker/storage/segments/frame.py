"""A frame: all records of one commit, written at once. What is torn, and what is damaged.

    0       4          12         20       24       28         32
    | magic | position | synced   | length | CRC-32 | CRC of   | records ... | end mark
    |       |          |          |        | of the | these 28 |             | 4 bytes
    |       |          |          |        | records|          |             |

`position` is the position of the frame in the log, so a frame cannot be taken for another one.
`synced` is the position up to which the log was on the disk for certain when the frame was
written: what is broken below that was damaged later, above it a write may have been torn. Numbers
are little-endian.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from zlib import crc32

from ...errors import LogDamaged
from .filesystem import File
from .segment import Segment

MAGIC = b"\xf1MBf"
END = b"\xf1end"
"""What a frame ends with: a write that was cut short leaves zeros, or nothing, here."""
_FIELDS = struct.Struct("<4sQQII")
_CRC = struct.Struct("<I")
HEADER_SIZE = _FIELDS.size + _CRC.size
OVERHEAD = HEADER_SIZE + len(END)
SECTOR = 512
"""Bytes that a disk writes as a whole, at the least."""


@dataclass(slots=True)
class Header:
    """The header of a frame."""

    position: int
    synced: int
    length: int
    crc: int

    @property
    def end(self) -> int:
        """The position behind the frame."""
        return self.position + OVERHEAD + self.length


def encode(position: int, synced: int, records: bytes) -> bytes:
    """A frame as bytes."""
    fields = _FIELDS.pack(MAGIC, position, synced, len(records), crc32(records))
    return b"".join((fields, _CRC.pack(crc32(fields)), records, END))


def parse(data: bytes, offset: int = 0) -> Header | None:
    """The header at an offset, None if there is none or it is damaged."""
    if len(data) - offset < HEADER_SIZE:
        return None
    fields = data[offset : offset + _FIELDS.size]
    if _CRC.unpack_from(data, offset + _FIELDS.size)[0] != crc32(fields):
        return None
    magic, position, synced, length, crc = _FIELDS.unpack(fields)
    return Header(position, synced, length, crc) if magic == MAGIC else None


def resembles(data: bytes, position: int, offset: int) -> bool:
    """Whether damaged bytes, at this offset of their file, were a header for this position once.

    Then they were changed, for a write that was cut short leaves zeros where the checksum is, or
    in one of two sectors.
    """
    if len(data) < HEADER_SIZE or not any(data[_FIELDS.size : HEADER_SIZE]):
        return False
    split = -offset % SECTOR
    if 0 < split < HEADER_SIZE and not (any(data[:split]) and any(data[split:])):
        return False
    magic, found, _, _, _ = _FIELDS.unpack_from(data)
    return bool(magic == MAGIC or found == position)


def is_torn(records: bytes, end: bytes, offset: int) -> bool:
    """Whether records with a wrong checksum, at this offset of their file, may be a torn write.

    Such a write leaves zeros at its end, or in whole sectors; anything else was written and
    changed afterwards.
    """
    if not any(end):
        return True
    data = records + end  # the last sector may end within the mark
    first = -offset % SECTOR
    return any(not any(data[start : start + SECTOR]) for start in range(first, len(data), SECTOR))


BLOCK = 1 << 20
"""Bytes that are read at a time."""


@dataclass(slots=True)
class Frames:
    """The frames of one dense segment, from a position on, up to `limit`.

    After iterating, `end` is the position behind the last good frame, and `torn` whether something
    lies behind it that was never written to its end. Iterating raises LogDamaged for anything that
    was whole once, and where frames do not lead up to the limit; OSError when reading fails.
    """

    file: File
    segment: Segment
    start: int
    size: int
    """Bytes of the file, which may be more than the segment's content."""
    limit: int | None = None
    """The position at which the next segment takes over; None for the last one."""
    may_end_before: bool = False
    """Whether the segment may end before the limit: what came next may be deleted since, and what
    is left behind the end be of a write that failed."""
    end: int = 0
    torn: bool = False
    synced: int = 0
    """What the last good frame knew to be on the disk."""
    _window: tuple[int, bytes] = field(init=False, default=(0, b""))

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        """The position of the first record, and the records, of each frame in turn."""
        self.end = self.start
        while self.limit is None or self.end < self.limit:
            records = self._next()
            if records is None:
                break
            yield self.end + HEADER_SIZE, records
            self.end += OVERHEAD + len(records)
        if self.limit is not None and self.end != self.limit and not self.may_end_before:
            raise self._damaged("frames are missing before the next segment")

    def _next(self) -> bytes | None:
        """The records of the frame at `end`; None where the log ends."""
        offset = self.segment.place(self.end)
        head = self._read(offset, HEADER_SIZE)
        header = parse(head)
        if header is None or header.position != self.end:
            if resembles(head, self.end, offset) and not self._is_cut(head, offset):
                raise self._damaged("the header of the frame is damaged")
            self._end_here("a frame is missing", torn=any(head))
            return None
        if self.may_end_before and self.limit is not None and header.end > self.limit:
            return None  # it was given up: others were written from its position on
        # Of a corrupt length that passed its checksum nothing may be allocated.
        length = min(header.length + len(END), self.size - offset - HEADER_SIZE)
        data = self._read(offset + HEADER_SIZE, length)
        records, mark = data[: header.length], data[header.length :]
        if len(records) == header.length and crc32(records) == header.crc:
            self.synced = header.synced
            return records
        whole = len(data) == header.length + len(END)
        if whole and not is_torn(records, mark, offset + HEADER_SIZE):
            raise self._damaged("the records of the frame are damaged")
        self._end_here("the records of the frame are damaged", torn=True)
        return None

    def _read(self, offset: int, size: int) -> bytes:
        """As the file's own, reading ahead: small frames stand close together."""
        start, window = self._window
        if offset < start or offset + size > start + len(window):
            start, window = offset, self.file.read(offset, max(size, BLOCK))
            self._window = start, window
        return window[offset - start : offset - start + size]

    def _end_here(self, what: str, torn: bool) -> None:
        """The log ends at `end`, unless a later frame knew that it was on the disk."""
        offset = self.segment.place(self.end)
        for later in frames_behind(self.file, self.segment, offset + 1, self.size):
            torn = True
            if later.synced > self.end:
                raise self._damaged(what)
        self.torn = torn or self._is_used(offset)

    def _is_cut(self, head: bytes, offset: int) -> bool:
        """Whether writing a header ended within its checksum: nothing but zeros follows."""
        return not head[-1] and not self._is_used(offset + len(head))

    def _is_used(self, offset: int) -> bool:
        """Whether anything but zeros stands in the file from an offset on."""
        for start in range(offset, self.size, BLOCK):
            if any(self.file.read(start, min(BLOCK, self.size - start))):
                return True
        return False

    def _damaged(self, what: str) -> LogDamaged:
        return LogDamaged(what, self.segment.name, self.segment.place(self.end))


def frames_behind(file: File, segment: Segment, offset: int, size: int) -> Iterator[Header]:
    """The headers of frames that stand in the file from an offset on."""
    overlap = HEADER_SIZE - 1
    for start in range(offset, size, BLOCK):
        data = file.read(start, min(BLOCK + overlap, size - start))
        place = data.find(MAGIC)
        while place >= 0:
            header = parse(data, place)
            if header is not None and segment.place(header.position) == start + place:
                yield header
            place = data.find(MAGIC, place + 1)
