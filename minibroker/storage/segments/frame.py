"""Frames, each of which holds the records of one commit, and the detection of torn writes.

    0       4          12         20       24       28         32
    | magic | position | synced   | length | CRC-32 | CRC of   | records ... | end mark
    |       |          |          |        | of the | these 28 |             | 4 bytes
    |       |          |          |        | records|          |             |

`position` is the frame's own log position, so that one frame cannot be mistaken for another.
`synced` is the position up to which the log was known to be on disk when the frame was written.
Unreadable data below that position is corruption; above it, the cause may be a torn write. Integers
are little-endian.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from zlib import crc32

from ...errors import LogCorrupt
from .checksums import reseeded
from .filesystem import File
from .segment import Segment

MAGIC = b"\xf1MBf"
END = b"\xf1end"
"""The end mark of a frame. After a torn write, it is missing or reads as zeros."""
_FIELDS = struct.Struct("<4sQQII")
_CRC = struct.Struct("<I")
_pack_fields, _pack_crc = _FIELDS.pack, _CRC.pack
HEADER_SIZE = _FIELDS.size + _CRC.size
OVERHEAD = HEADER_SIZE + len(END)
SECTOR = 512
"""The smallest unit that a disk writes atomically, in bytes."""
ChecksummedBody = tuple[int, int, int]
"""A body's index in the parts of a frame, a seed, and the body's CRC-32 with that seed."""


@dataclass(slots=True)
class Header:
    """The decoded header of a frame."""

    position: int
    synced: int
    length: int
    crc: int

    @property
    def end(self) -> int:
        """The log position just after the frame."""
        return self.position + OVERHEAD + self.length


def encode(position: int, synced: int, records: bytes) -> bytes:
    """Encode a frame that contains the given encoded records."""
    fields = _pack_fields(MAGIC, position, synced, len(records), crc32(records))
    return b"".join((fields, _pack_crc(crc32(fields)), records, END))


def encode_pieces(
    position: int, synced: int, parts: Sequence[bytes], large: Sequence[ChecksummedBody]
) -> list[bytes]:
    """Encode the same frame as `encode`, in pieces, without copying or reading its large bodies."""
    pieces: list[bytes] = []
    crc = start = 0
    for index, seed, body_crc in large:
        before, body = b"".join(parts[start:index]), parts[index]
        crc = reseeded(body_crc, len(body), seed, crc32(before, crc))
        pieces += (before, body)
        start = index + 1
    rest = b"".join(parts[start:])
    length = sum(map(len, pieces)) + len(rest)
    fields = _pack_fields(MAGIC, position, synced, length, crc32(rest, crc))
    pieces[0] = b"".join((fields, _pack_crc(crc32(fields)), pieces[0]))
    return [*pieces, rest + END]


def parse(data: bytes, offset: int = 0) -> Header | None:
    """Return the frame header at `offset`, or `None` if it is missing or corrupt."""
    if len(data) - offset < HEADER_SIZE:
        return None
    fields = data[offset : offset + _FIELDS.size]
    if _CRC.unpack_from(data, offset + _FIELDS.size)[0] != crc32(fields):
        return None
    magic, position, synced, length, crc = _FIELDS.unpack(fields)
    return Header(position, synced, length, crc) if magic == MAGIC else None


def was_header(data: bytes, position: int, offset: int) -> bool:
    """Return whether invalid bytes were once a complete header for the frame at `position`.

    If so, they are corrupt and not torn, because a torn write leaves zeros in the checksum or in
    one of the two sectors that the header spans. `offset` is the location of the bytes in their
    file.
    """
    if len(data) < HEADER_SIZE or not any(data[_FIELDS.size : HEADER_SIZE]):
        return False
    split = -offset % SECTOR
    if 0 < split < HEADER_SIZE and not (any(data[:split]) and any(data[split:])):
        return False
    magic, found, _, _, _ = _FIELDS.unpack_from(data)
    return bool(magic == MAGIC or found == position)


def is_torn(records: bytes, end: bytes, offset: int) -> bool:
    """Return whether records with a wrong checksum could be the result of a torn write.

    A torn write leaves zeros in the end mark or in whole sectors. Any other mismatch means that the
    data was written completely and changed later. `offset` is the location of the records in their
    file.
    """
    if not any(end):
        return True
    data = records + end  # The last sector may end inside the end mark.
    first = -offset % SECTOR
    return any(not any(data[start : start + SECTOR]) for start in range(first, len(data), SECTOR))


READ_SIZE = 1 << 20
"""The number of bytes read at a time."""


@dataclass(slots=True)
class FrameReader:
    """An iterable over the frames of one dense segment, from position `start` up to `limit`.

    After iteration, `end` is the position after the last valid frame, and `torn` is true if a torn
    write follows it. Iteration raises `LogCorrupt` if data that was once intact is now invalid or
    if the frames do not reach the limit, and `OSError` if a read fails.
    """

    file: File
    segment: Segment
    start: int
    size: int
    """The file size in bytes, which may exceed the segment's content."""
    limit: int | None = None
    """The position at which the next segment starts, or `None` for the last segment."""
    may_end_before: bool = False
    """Whether the frames may end before the limit.

    This is the case if the next segment may have been deleted, and the rest of this file may be
    left over from a failed write.
    """
    end: int = 0
    torn: bool = False
    synced: int = 0
    """The `synced` position of the last valid frame."""
    _window: tuple[int, bytes] = field(init=False, default=(0, b""))

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        """Yield, for each frame, the position of its first record and its encoded records."""
        self.end = self.start
        while self.limit is None or self.end < self.limit:
            records = self._next()
            if records is None:
                break
            yield self.end + HEADER_SIZE, records
            self.end += OVERHEAD + len(records)
        if self.limit is not None and self.end != self.limit and not self.may_end_before:
            raise self._corrupt("frames are missing before the next segment")

    def _next(self) -> bytes | None:
        """Return the records of the frame at `end`, or `None` at the end of the log."""
        offset = self.segment.dense_offset(self.end)
        head = self._read(offset, HEADER_SIZE)
        header = parse(head)
        if header is None or header.position != self.end:
            if was_header(head, self.end, offset) and not self._is_truncated_header(head, offset):
                raise self._corrupt("the frame header is corrupt")
            self._end_here("a frame is missing", torn=any(head))
            return None
        if self.may_end_before and self.limit is not None and header.end > self.limit:
            return None  # This frame was abandoned, and other frames were written at its position.
        # Limit the read, in case a corrupt length has passed the checksum.
        length = min(header.length + len(END), self.size - offset - HEADER_SIZE)
        data = self._read(offset + HEADER_SIZE, length)
        records, mark = data[: header.length], data[header.length :]
        if len(records) == header.length and crc32(records) == header.crc:
            self.synced = header.synced
            return records
        complete = len(data) == header.length + len(END)
        if complete and not is_torn(records, mark, offset + HEADER_SIZE):
            raise self._corrupt("the frame's records are corrupt")
        self._end_here("the frame's records are corrupt", torn=True)
        return None

    def _read(self, offset: int, size: int) -> bytes:
        """Read from the file through a read-ahead buffer, because frames are often small."""
        start, window = self._window
        if offset < start or offset + size > start + len(window):
            start, window = offset, self.file.read(offset, max(size, READ_SIZE))
            self._window = start, window
        return window[offset - start : offset - start + size]

    def _end_here(self, reason: str, torn: bool) -> None:
        """Treat `end` as the end of the log, or raise `LogCorrupt` if a later frame shows it was
        synced.
        """
        offset = self.segment.dense_offset(self.end)
        for later in find_frames(self.file, self.segment, offset + 1, self.size):
            torn = True
            if later.synced > self.end:
                raise self._corrupt(reason)
        self.torn = torn or self._has_data_from(offset)

    def _is_truncated_header(self, head: bytes, offset: int) -> bool:
        """Return whether a write stopped inside the header's checksum, so that only
        zeros follow.
        """
        return not head[-1] and not self._has_data_from(offset + len(head))

    def _has_data_from(self, offset: int) -> bool:
        """Return whether the file contains any non-zero byte at or after `offset`."""
        for start in range(offset, self.size, READ_SIZE):
            if any(self.file.read(start, min(READ_SIZE, self.size - start))):
                return True
        return False

    def _corrupt(self, reason: str) -> LogCorrupt:
        return LogCorrupt(reason, self.segment.name, self.segment.dense_offset(self.end))


def find_frames(file: File, segment: Segment, offset: int, size: int) -> Iterator[Header]:
    """Search the file from `offset` up to `size`, and yield each valid frame header."""
    overlap = HEADER_SIZE - 1
    for start in range(offset, size, READ_SIZE):
        data = file.read(start, min(READ_SIZE + overlap, size - start))
        index = data.find(MAGIC)
        while index >= 0:
            header = parse(data, index)
            if header is not None and segment.dense_offset(header.position) == start + index:
                yield header
            index = data.find(MAGIC, index + 1)
