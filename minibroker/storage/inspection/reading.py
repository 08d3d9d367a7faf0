"""Reading segments and checkpoints record by record, going on behind what is damaged.

`Survey` has all files of a log, with all that is off at once. A segment whose header is damaged is
still read: its name says where it begins.

What is whole is found by its checksums and by where it has to stand. Nothing is searched for inside
of bodies, where somebody may have published what looks like a record. It changes nothing.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias
from zlib import crc32

from ...errors import LogDamaged
from ..journal import checkpoint
from ..segments import FRAME_END, FRAME_HEADER, File, FileSystem, Log, Segment, frame, record
from ..segments.frame import Frames, frames_behind
from ..segments.recovery import Recovery
from ..segments.segment import HEADER_SIZE


class Problem(NamedTuple):
    """Something that is not what was written."""

    file: str
    offset: int
    what: str

    def __str__(self) -> str:
        return f"{self.file}, offset {self.offset}: {self.what}"


class Record(NamedTuple):
    """A whole record. `position` is that in the log; in a checkpoint it is 0."""

    file: str
    offset: int
    position: int
    kind: int
    payload: bytes


class DamagedRange(NamedTuple):
    """Bytes of a file that cannot be read, from `start` up to `end`."""

    file: str
    start: int
    end: int
    what: str
    kind: int = 0
    """What kind of record it seems to have been; 0: nobody knows."""
    payload: bytes = b""
    """What is there of its payload, of which some is wrong."""

    @property
    def problem(self) -> Problem:
        """As it is reported."""
        return Problem(self.file, self.start, self.what)


Item: TypeAlias = Record | DamagedRange


# -- records that stand one behind the other


def records_of(data: bytes, file: str, offset: int, position: int, search: bool) -> Iterator[Item]:
    """The records that bytes consist of, which begin at an offset of a file.

    `position` is that of the first one in the log, 0 for a checkpoint. With `search` more of them
    are looked for behind damage that hides where the next one begins: for what has no bodies.
    """
    at = 0
    while at < len(data):
        found = record.parse(data, at)
        end = at + record.HEADER_SIZE
        if found is None:
            end, found = _behind(data, at, search)
            what = "the record is damaged" if found is None else "the length of a record is damaged"
            kind = data[at + 8] if len(data) - at >= record.HEADER_SIZE else 0
            there = data[at + record.HEADER_SIZE : end]
            yield DamagedRange(
                file, offset + at, offset + end, what, kind if found is None else 0, there
            )
        else:
            end += len(found[1])
        if found is not None:
            yield Record(file, offset + at, position and position + at, *found)
        at = end


def _continues(data: bytes, at: int) -> bool:
    return at == len(data) or (at < len(data) and record.parse(data, at) is not None)


def _behind(data: bytes, at: int, search: bool) -> tuple[int, tuple[int, bytes] | None]:
    """Where it goes on behind a damaged record; and the record, if only its length was wrong."""
    start = at + record.HEADER_SIZE
    if start > len(data):
        return len(data), None
    length, crc, kind = record.HEADER.unpack_from(data, at)
    if _continues(data, start + length):
        return start + length, None
    running = kind
    for end in range(start, len(data) + 1):
        if running == crc and end > start and _continues(data, end):
            return end, (kind, data[start:end])
        running = crc32(data[end : end + 1], running)
    if search:
        for end in range(at + 1, len(data)):
            if record.parse(data, end) is not None and _leads_to_the_end(data, end):
                return end, None
    return len(data), None


def _leads_to_the_end(data: bytes, at: int) -> bool:
    for offset, _, payload in record.scan(data, at):
        at = offset + record.HEADER_SIZE + len(payload)
    return at == len(data)


# -- segments


def read_sparse(file: File, segment: Segment) -> Iterator[Item]:
    """The records of a sparse segment, as its index has them. Raises OSError."""
    assert segment.index is not None
    data = file.read(0, segment.size)
    for position, offset in zip(segment.index.positions, segment.index.offsets, strict=True):
        found = record.parse(data, offset)
        if found is not None:
            yield Record(segment.name, offset, position, *found)
            continue
        end = min(_behind(data, offset, False)[0], segment.size)
        after = [each for each in segment.index.offsets if each > offset]
        end = min([end, *after[:1]])
        yield DamagedRange(segment.name, offset, end, "the record is damaged")


@dataclass(slots=True)
class DenseRecords:
    """The records of a dense segment, those in damaged frames included.

    After iterating, `end` is the position behind the last frame, and `torn` whether a write behind
    it was never finished. Raises OSError.
    """

    file: File
    segment: Segment
    size: int
    """Bytes of the file."""
    limit: int | None
    """The position at which the next segment takes over; None for the last one."""
    may_end_before: bool = False
    """See `Frames`."""
    end: int = field(init=False, default=0)
    torn: bool = field(init=False, default=False)

    def __iter__(self) -> Iterator[Item]:
        self.end = self.segment.base
        while self.limit is None or self.end < self.limit:
            where = self.segment, self.end, self.size, self.limit
            frames = Frames(self.file, *where, self.may_end_before)
            try:
                for first, data in frames:
                    yield from self._records(data, first)
            except LogDamaged as error:
                self.end = yield from self._damaged(frames.end, error.what)
                if not frames.end < self.end < self.segment.base + self.size - HEADER_SIZE:
                    return
                continue
            self.end, self.torn = frames.end, frames.torn
            return

    def _records(self, data: bytes, first: int) -> Iterator[Item]:
        return records_of(data, self.segment.name, self.segment.place(first), first, search=False)

    def _damaged(self, position: int, what: str) -> Generator[Item, None, int]:
        """What is whole in a damaged frame, and the position behind it."""
        name, offset = self.segment.name, self.segment.place(position)
        header = frame.parse(self.file.read(offset, FRAME_HEADER))
        is_whole = header is not None and header.position == position
        if header is not None and is_whole and self.segment.place(header.end) <= self.size:
            after, size = header.end, header.length
        else:
            after, size = self._find_after(position)
        data = self.file.read(offset + FRAME_HEADER, size) if size > 0 else b""
        items = list(self._records(data, position + FRAME_HEADER))
        if is_whole and any(isinstance(item, DamagedRange) for item in items):
            yield from items
        elif items and isinstance(items[0], DamagedRange):
            yield items[0]._replace(start=offset, what=what)
            yield from items[1:]
        else:
            yield DamagedRange(
                name, offset, min(offset + FRAME_HEADER, self.segment.place(after)), what
            )
            yield from items
        return after

    def _find_after(self, position: int) -> tuple[int, int]:
        """The position of the next frame, and how many bytes of records there may be up to it."""
        offset = self.segment.place(position)
        stop = self.size
        if self.limit is not None:
            stop = min(stop, self.segment.place(self.limit))
        found = next(frames_behind(self.file, self.segment, offset + 1, stop), None)
        if found is None and self.limit is None:
            stop = offset + len(self.file.read(offset, stop - offset).rstrip(b"\0"))
        elif found is not None:
            stop = self.segment.place(found.position)
        stop = max(stop, offset)
        after = stop - HEADER_SIZE + self.segment.base
        if self.limit is not None and found is None:
            after = max(after, self.limit)
        return after, stop - offset - FRAME_HEADER - FRAME_END


# -- a directory


class Survey:
    """The segments of a directory. `since` is the position of the checkpoint, 0 without one.

    `identity` is what every file has to carry; None: whatever the first one does. Raises
    LogVersionUnknown and OSError.
    """

    def __init__(self, files: FileSystem, since: int = 0, identity: bytes | None = None) -> None:
        self.files = files
        self.since = since
        self.problems: list[Problem] = []
        self.found = Recovery(files, since, identity, self._add)
        """Which files there are."""
        self.segments = self.found.segments
        self.torn: tuple[str, int] | None = None
        """File and offset of a write that was never finished."""
        self.end = since
        """The position behind the log; known once `items` were read."""

    def _add(self, error: LogDamaged) -> None:
        self.problems.append(Problem(error.file, error.offset, error.what))

    # -- what is in them

    def items(self, start: int = 0) -> Iterator[Item]:
        """Everything in the segments that end behind a position."""
        for segment in self.segments:
            if segment.end < start and segment is not self.segments[-1]:
                continue
            with closing(self.files.open(segment.name)) as file:
                if segment.index is not None:
                    yield from read_sparse(file, segment)
                    self.end = max(self.end, segment.end)
                else:
                    yield from self._dense(file, segment)

    def _dense(self, file: File, segment: Segment) -> Iterator[Item]:
        last = segment is self.segments[-1]
        size = self.found.sizes[segment.name]
        may_end_before = self.found.may_end_before(segment)
        dense = DenseRecords(file, segment, size, None if last else segment.end, may_end_before)
        yield from dense
        self.end = max(self.end, dense.end)
        if not (last or may_end_before):
            return
        segment.end_at(dense.end)
        if not last:
            return
        if dense.torn:
            self.torn = segment.name, segment.size
        if dense.end < self.since:
            what = "the segment is shorter than it was"
            self.problems.append(Problem(segment.name, min(segment.size, size), what))

    def log(self) -> Log:
        """To read records by their positions; to be closed. Nothing may be written to it."""
        return Log(self.files, self.found.identity or bytes(16), self.segments, self.end)


def newest_identity(files: FileSystem) -> bytes | None:
    """The identity in the newest checkpoint whose header is whole."""
    for name in checkpoint.find(files):
        try:
            return checkpoint.read(files, name).identity
        except LogDamaged:
            continue
    return None
