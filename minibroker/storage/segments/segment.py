"""One file of the log: its header, and where in it a position is.

A dense segment holds the frames of a range of positions, one behind the other. A sparse one holds
of such a range only the records that were still needed when it was written, and an index. Numbers
are little-endian.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Any
from zlib import crc32

from ...errors import LogDamaged, LogVersionUnknown
from .filesystem import File
from .record import numbers, to_bytes

MAGIC = b"\x89MBLOG\r\n"
VERSION = 4
DENSE, SPARSE = 1, 2
_FIELDS = struct.Struct("<8sHHQQQ16s")
_CRC = struct.Struct("<I")
HEADER_SIZE = _FIELDS.size + _CRC.size
_FOOTER = struct.Struct("<QI4s")
_END = b"\xf1idx"
SUFFIX = ".segment"


def segment_name(base: int) -> str:
    """The file name of the segment that begins at a position: in order when sorted."""
    return f"{base:020d}{SUFFIX}"


def is_segment(name: str) -> bool:
    """Whether a file name is that of a segment."""
    return is_numbered(name, SUFFIX)


def is_numbered(name: str, suffix: str) -> bool:
    """Whether a file name is a position with that suffix."""
    stem = name.removesuffix(suffix)
    return stem != name and stem.isascii() and stem.isdigit()


def position_of(name: str) -> int:
    """The position that the name of a segment or checkpoint tells."""
    return int(name.partition(".")[0])


@dataclass(slots=True, eq=False)
class Index:
    """Where the records of a sparse segment are: positions in ascending order, file offsets."""

    positions: array[int] = field(default_factory=lambda: array("Q"))
    offsets: array[int] = field(default_factory=lambda: array("I"))

    def encode(self) -> bytes:
        """As bytes, which stand at the end of the file."""
        data = to_bytes(self.positions) + to_bytes(self.offsets)
        return data + _FOOTER.pack(len(self.positions), crc32(data), _END)

    @classmethod
    def parse(cls, data: bytes, name: str, offset: int) -> Index:
        """From the bytes of a file that begin at `offset`. Raises LogDamaged."""
        damaged = LogDamaged("the index is damaged", name, offset)
        if len(data) < _FOOTER.size:
            raise damaged
        count, crc, end = _FOOTER.unpack_from(data, len(data) - _FOOTER.size)
        start = len(data) - _FOOTER.size - 12 * count
        content = data[max(start, 0) : len(data) - _FOOTER.size]
        if start < 0 or end != _END or crc32(content) != crc:
            raise damaged
        return cls(numbers(content[: 8 * count]), numbers(content[8 * count :], code="I"))


@dataclass(slots=True, eq=False)
class Segment:
    """One file. `base` and `end` are the positions it covers, `end` not included."""

    base: int
    end: int
    size: int
    """Bytes that its content takes in the file."""
    index: Index | None = None
    """Where the records are, in a sparse segment."""
    entries: int = 0
    """How many places in queues need one of its records."""
    weight: int = 0
    """Bytes of its records that are needed; what several places share counts in shares."""
    basis: int = 0
    """What `weight` is compared with to see whether the segment is worth rewriting."""

    @property
    def name(self) -> str:
        """Its file name."""
        return segment_name(self.base)

    def offset(self, position: int) -> int | None:
        """Where in the file a record is; None if a sparse segment does not have it."""
        if self.index is None:
            return self.place(position)
        place = bisect_left(self.index.positions, position)
        if place == len(self.index.positions) or self.index.positions[place] != position:
            return None
        return self.index.offsets[place]

    def place(self, position: int) -> int:
        """Where in the file of a dense segment a position is."""
        return position - self.base + HEADER_SIZE

    def end_at(self, end: int) -> None:
        """Let a dense segment end at a position, whatever stands behind it in its file."""
        self.end = end
        self.size = self.place(end)

    def _check(self) -> None:
        assert self.base <= self.end, f"{self!r} ends before it begins"
        assert (self.entries > 0) >= (self.weight > 0), f"{self!r} has weight without entries"
        assert self.entries >= 0, f"{self!r}: {self.entries} entries"
        assert self.weight >= 0, f"{self!r}: weight {self.weight}"


def read_index(file: File, segment: Segment) -> Index:
    """The index at the end of a sparse segment's file. Raises LogDamaged and OSError."""
    end = max(segment.size - _FOOTER.size, 0)
    start = end - 12 * int.from_bytes(file.read(end, _FOOTER.size)[:8], "little")
    if start < HEADER_SIZE:
        raise LogDamaged("the index is damaged", segment.name, end)
    index = Index.parse(file.read(start, segment.size - start), segment.name, start)
    if index.offsets and (max(index.offsets) >= start or min(index.offsets) < HEADER_SIZE):
        raise LogDamaged("the index leads out of the segment", segment.name, start)
    return index


def pack_header(layout: struct.Struct, magic: bytes, version: int, *values: object) -> bytes:
    """How segments and checkpoints begin: magic, version, some values, and their checksum."""
    fields = layout.pack(magic, version, *values)
    return fields + _CRC.pack(crc32(fields))


def unpack_header(
    layout: struct.Struct, magic: bytes, known: int, data: bytes, name: str
) -> list[Any] | None:
    """The values that `pack_header` got; None: they are damaged.

    Raises LogVersionUnknown for a version above `known`.
    """
    fields, crc = data[: layout.size], data[layout.size : layout.size + _CRC.size]
    if not fields.startswith(magic) or crc != _CRC.pack(crc32(fields)):
        return None
    _, version, *values = layout.unpack(fields)
    if version > known:
        raise LogVersionUnknown(f"{name} has format {version}, known is up to {known}")
    return values


def encode_header(segment: Segment, identity: bytes) -> bytes:
    """The header of a segment's file. `identity` tells the logs of brokers apart: 16 bytes."""
    kind = DENSE if segment.index is None else SPARSE
    end = 0 if segment.index is None else segment.end
    return pack_header(_FIELDS, MAGIC, VERSION, kind, segment.base, end, segment.basis, identity)


def parse_header(data: bytes, name: str, size: int) -> tuple[Segment, bytes]:
    """The segment that a file's first bytes tell of, and the identity.

    A sparse one comes with an empty index. Raises LogDamaged that names the file, and
    LogVersionUnknown for a newer format.
    """
    values = unpack_header(_FIELDS, MAGIC, VERSION, data, name)
    if values is not None:
        kind, base, end, basis, identity = values
        if segment_name(base) == name:
            index = Index() if kind == SPARSE else None
            end = base + size - HEADER_SIZE if index is None else end
            return Segment(base, end, size, index, basis=basis), identity
    raise LogDamaged("the header of the segment is damaged", name, 0)


def was_written(data: bytes, name: str) -> bool:
    """Whether damaged first bytes of a file were a header once, and not only begun to be one."""
    if len(data) < HEADER_SIZE or not any(data[_FIELDS.size : HEADER_SIZE]):
        return False
    magic, _, _, base, *_ = _FIELDS.unpack_from(data)
    return magic == MAGIC or segment_name(base) == name
