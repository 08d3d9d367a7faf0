"""Segment files: the header format, and the mapping from log positions to file offsets.

A dense segment contains the consecutive frames of a range of positions. A sparse segment contains
only the records of its range that were live when it was written, followed by an index. Integers are
little-endian.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_left
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from zlib import crc32

from ...errors import LogCorrupt, LogVersionUnknown
from .filesystem import File
from .record import from_bytes, to_bytes

MAGIC = b"\x89MBLOG\r\n"
VERSION = 5
DENSE, SPARSE = 1, 2
_FIELDS = struct.Struct("<8sHHQQQ16s")
_CRC = struct.Struct("<I")
HEADER_SIZE = _FIELDS.size + _CRC.size
_FOOTER = struct.Struct("<QI4s")
_END = b"\xf1idx"
SUFFIX = ".segment"


def segment_name(base: int) -> str:
    """Return the file name of the segment that starts at a position. The names sort by position."""
    return f"{base:020d}{SUFFIX}"


def is_segment(name: str) -> bool:
    """Return whether `name` is the file name of a segment."""
    return is_numbered(name, SUFFIX)


def is_numbered(name: str, suffix: str) -> bool:
    """Return whether `name` consists of a decimal position followed by `suffix`."""
    stem = name.removesuffix(suffix)
    return stem != name and stem.isascii() and stem.isdigit()


def position_of(name: str) -> int:
    """Return the position in the file name of a segment or checkpoint."""
    return int(name.partition(".")[0])


@dataclass(slots=True, eq=False)
class Index:
    """The index of a sparse segment: record positions in ascending order, and their
    file offsets.
    """

    positions: array[int] = field(default_factory=lambda: array("Q"))
    offsets: array[int] = field(default_factory=lambda: array("I"))

    def encode(self) -> bytes:
        """Encode the index as it is stored at the end of the segment file."""
        data = to_bytes(self.positions) + to_bytes(self.offsets)
        return data + _FOOTER.pack(len(self.positions), crc32(data), _END)

    @classmethod
    def parse(cls, data: bytes, name: str, offset: int) -> Index:
        """Decode an index that was read from file `name` at `offset`. Raises `LogCorrupt` if
        invalid.
        """
        corrupt = LogCorrupt("the index is corrupt", name, offset)
        if len(data) < _FOOTER.size:
            raise corrupt
        count, crc, end = _FOOTER.unpack_from(data, len(data) - _FOOTER.size)
        start = len(data) - _FOOTER.size - 12 * count
        content = data[max(start, 0) : len(data) - _FOOTER.size]
        if start < 0 or end != _END or crc32(content) != crc:
            raise corrupt
        return cls(from_bytes(content[: 8 * count]), from_bytes(content[8 * count :], code="I"))


@dataclass(slots=True, eq=False)
class Segment:
    """One file of the log, which covers the positions from `base` up to, but excluding, `end`."""

    base: int
    end: int
    size: int
    """The size of the file's content in bytes, without preallocated space."""
    index: Index | None = None
    """The record index of a sparse segment, or `None` for a dense segment."""
    live_entries: int = 0
    """The number of store entries that refer to a record in this segment."""
    live_bytes: int = 0
    """The size of the live records, in bytes. Each store counts its share of a shared record."""
    initial_live_bytes: int = 0
    """A sparse segment's `live_bytes` when it was written, the baseline for rewriting it again."""

    @property
    def name(self) -> str:
        """The segment's file name."""
        return segment_name(self.base)

    def offset(self, position: int) -> int | None:
        """Return the file offset of the record at `position`, or `None` if a sparse segment lacks
        it.
        """
        if self.index is None:
            return self.dense_offset(position)
        index = bisect_left(self.index.positions, position)
        if index == len(self.index.positions) or self.index.positions[index] != position:
            return None
        return self.index.offsets[index]

    def dense_offset(self, position: int) -> int:
        """Return the file offset of a position in a dense segment."""
        return position - self.base + HEADER_SIZE

    def end_at(self, end: int) -> None:
        """Set the end position of a dense segment, ignoring any later data in its file."""
        self.end = end
        self.size = self.dense_offset(end)


def read_index(file: File, segment: Segment) -> Index:
    """Read the index at the end of a sparse segment's file.

    Raises:
        LogCorrupt: The index is corrupt.
        OSError: The file cannot be read.
    """
    end = max(segment.size - _FOOTER.size, 0)
    start = end - 12 * int.from_bytes(file.read(end, _FOOTER.size)[:8], "little")
    if start < HEADER_SIZE:
        raise LogCorrupt("the index is corrupt", segment.name, end)
    index = Index.parse(file.read(start, segment.size - start), segment.name, start)
    if index.offsets and (max(index.offsets) >= start or min(index.offsets) < HEADER_SIZE):
        raise LogCorrupt("the index points outside the segment", segment.name, start)
    return index


def pack_header(layout: struct.Struct, magic: bytes, version: int, *values: object) -> bytes:
    """Encode a segment or checkpoint header: magic bytes, version, `values` and a checksum."""
    fields = layout.pack(magic, version, *values)
    return fields + _CRC.pack(crc32(fields))


def unpack_header(
    layout: struct.Struct, magic: bytes, max_version: int, data: bytes, name: str
) -> list[Any] | None:
    """Return the values that were passed to `pack_header`, or `None` if the header is corrupt.

    Raises:
        LogVersionUnknown: The header's version is higher than `max_version`.
    """
    fields, crc = data[: layout.size], data[layout.size : layout.size + _CRC.size]
    if not fields.startswith(magic) or crc != _CRC.pack(crc32(fields)):
        return None
    _, version, *values = layout.unpack(fields)
    if version > max_version:
        raise LogVersionUnknown(
            f"{name} has format version {version}, but this MiniBroker only supports versions up "
            f"to {max_version}"
        )
    return values


def encode_header(segment: Segment, identity: bytes) -> bytes:
    """Encode a segment's file header. `identity` is the 16 bytes that identify the log."""
    kind = DENSE if segment.index is None else SPARSE
    end = 0 if segment.index is None else segment.end
    return pack_header(
        _FIELDS, MAGIC, VERSION, kind, segment.base, end, segment.initial_live_bytes, identity
    )


def parse_header(data: bytes, name: str, size: int) -> tuple[Segment, bytes]:
    """Decode a segment's file header, and return the segment and the log identity.

    A sparse segment is returned with an empty index.

    Raises:
        LogCorrupt: The header is corrupt.
        LogVersionUnknown: The segment has a newer format.
    """
    values = unpack_header(_FIELDS, MAGIC, VERSION, data, name)
    if values is not None:
        kind, base, end, basis, identity = values
        if segment_name(base) == name:
            index = Index() if kind == SPARSE else None
            end = base + size - HEADER_SIZE if index is None else end
            return Segment(base, end, size, index, initial_live_bytes=basis), identity
    raise LogCorrupt("the segment header is corrupt", name, 0)


def has_older_format(directory: Path) -> bool:
    """Return whether opening a directory would lock out the older release that has written it."""
    for path in sorted(
        (each for each in directory.iterdir() if is_segment(each.name)), reverse=True
    ):
        # Another user's running broker may have unreadable files, and may delete them.
        with suppress(OSError, struct.error), path.open("rb") as file:
            magic, version, *_ = _FIELDS.unpack(file.read(_FIELDS.size))
            if magic == MAGIC:
                return bool(version < VERSION)
    return False


def was_header(data: bytes, name: str) -> bool:
    """Return whether a file's invalid first bytes were once a complete header, not a torn write."""
    if len(data) < HEADER_SIZE or not any(data[_FIELDS.size : HEADER_SIZE]):
        return False
    magic, _, _, base, *_ = _FIELDS.unpack_from(data)
    return magic == MAGIC or segment_name(base) == name
