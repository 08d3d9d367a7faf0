"""Reading segments and checkpoints record by record, going on behind what is damaged.

`LogScanner` goes through the files of a log as `Recovery` does, but collects the problems instead
of raising the first. A segment whose header is damaged is still read: its name says where it
begins.

What is whole is found by its checksums and by where it has to stand. Nothing is searched for inside
of bodies, where somebody may have published what looks like a record. It changes nothing.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing
from itertools import pairwise
from typing import NamedTuple, TypeAlias
from zlib import crc32

from ...errors import LogDamaged
from ..journal import checkpoint, kinds
from ..segments import frame, record
from ..segments.filesystem import File, FileSystem
from ..segments.frame import Frames, frames_behind
from ..segments.log import FRAME_END, FRAME_HEADER, Log
from ..segments.recovery import Recovery
from ..segments.segment import HEADER_SIZE, Segment

UNFINISHED = "the checkpoint does not end where it should"


class Problem(NamedTuple):
    """Something that is not what was written."""

    file: str
    offset: int
    what: str

    @classmethod
    def of(cls, error: LogDamaged) -> Problem:
        """The problem that an error tells of."""
        return cls(error.file, error.offset, error.what)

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


# -- checkpoints and segments


def checkpoint_items(files: FileSystem, name: str) -> Iterator[Item]:
    """What is in a checkpoint. Raises LogVersionUnknown and OSError."""
    start = checkpoint.HEADER_SIZE
    try:
        checkpoint.read(files, name)
    except LogDamaged as error:
        yield DamagedRange(name, 0, start, error.what)
    with closing(files.open(name)) as file:
        data = file.read(start, files.list()[name])
    count, ended = 0, False
    for item in records_of(data, name, start, 0, search=True):
        if isinstance(item, DamagedRange):
            yield item
        elif item.kind != kinds.END:
            count, ended = count + 1, False
            yield item
        else:
            ended = int.from_bytes(item.payload, "little") == count
    if not ended:
        end = start + len(data)
        yield DamagedRange(name, end, end, UNFINISHED)


def sparse_items(file: File, segment: Segment) -> Iterator[Item]:
    """The records of a sparse segment, as its index has them. Raises OSError."""
    assert segment.index is not None
    data = file.read(0, segment.size)
    spans = pairwise([*segment.index.offsets, segment.size])
    for position, (offset, end) in zip(segment.index.positions, spans, strict=True):
        found = record.parse(data, offset)
        if found is None:
            yield DamagedRange(segment.name, offset, end, "the record is damaged")
        else:
            yield Record(segment.name, offset, position, *found)


def dense_items(frames: Frames) -> Iterator[Item]:
    """The records of a dense segment, those in damaged frames included. Raises OSError.

    Afterwards `frames.end` and `frames.torn` say how the segment ends.
    """
    segment = frames.segment
    frames.end = frames.start
    while frames.limit is None or frames.start < frames.limit:
        try:
            for first, data in frames:
                yield from records_of(data, segment.name, segment.place(first), first, search=False)
            return
        except LogDamaged as error:
            position = frames.end
            after = yield from _damaged_frame(frames, position, error.what)
        frames.start, frames.end, frames.torn = after, after, False
        if after <= position or segment.place(after) >= frames.size:
            return


def _damaged_frame(frames: Frames, position: int, what: str) -> Generator[Item, None, int]:
    """Yields what is whole in the frame at a position, and returns the position behind it."""
    file, segment = frames.file, frames.segment
    offset = segment.place(position)
    header = frame.parse(file.read(offset, FRAME_HEADER))
    is_whole = header is not None and header.position == position
    if header is not None and is_whole and segment.place(header.end) <= frames.size:
        after, size = header.end, header.length
    else:
        after, size = _next_frame(frames, offset)
    start = offset + FRAME_HEADER
    data = file.read(start, size) if size > 0 else b""
    items = list(records_of(data, segment.name, start, position + FRAME_HEADER, search=False))
    if is_whole and any(isinstance(item, DamagedRange) for item in items):
        yield from items
    elif items and isinstance(items[0], DamagedRange):
        yield items[0]._replace(start=offset, what=what)
        yield from items[1:]
    else:
        yield DamagedRange(segment.name, offset, min(start, segment.place(after)), what)
        yield from items
    return after


def _next_frame(frames: Frames, offset: int) -> tuple[int, int]:
    """The position of the frame behind a damaged one, and how many bytes of records may lie
    between them.
    """
    file, segment, limit = frames.file, frames.segment, frames.limit
    stop = frames.size if limit is None else min(frames.size, segment.place(limit))
    found = next(frames_behind(file, segment, offset + 1, stop), None)
    if found is not None:
        stop = segment.place(found.position)
    elif limit is None:
        stop = offset + len(file.read(offset, stop - offset).rstrip(b"\0"))
    stop = max(stop, offset)
    after = stop - HEADER_SIZE + segment.base
    if limit is not None and found is None:
        after = max(after, limit)
    return after, stop - offset - FRAME_HEADER - FRAME_END


# -- a directory


class LogScanner:
    """The segments of a directory. `since` is the position of the checkpoint, 0 without one.

    Raises LogVersionUnknown and OSError.
    """

    def __init__(self, files: FileSystem, since: int = 0) -> None:
        self.problems: list[Problem] = []
        self.recovery = Recovery(files, since, newest_identity(files), self._note)
        """Which files there are; once `items` were read, also where and how the log ends."""

    def _note(self, error: LogDamaged) -> None:
        self.problems.append(Problem.of(error))

    def items(self, start: int = 0) -> Iterator[Item]:
        """Everything in the segments that end behind a position."""
        recovery = self.recovery
        for segment in recovery.segments:
            if segment.end < start and segment is not recovery.segments[-1]:
                continue
            if segment.index is not None:
                with closing(recovery.files.open(segment.name)) as file:
                    yield from sparse_items(file, segment)
                recovery.end = max(recovery.end, segment.end)
                continue
            with recovery.reading(segment, segment.base) as frames:
                yield from dense_items(frames)
            if frames.limit is None and frames.end < recovery.since:
                what = "the segment is shorter than it was"
                self.problems.append(Problem(segment.name, min(segment.size, frames.size), what))

    def log(self) -> Log:
        """To read records by their positions; to be closed. Nothing may be written to it."""
        return self.recovery.log(bytes(16))


def newest_identity(files: FileSystem) -> bytes | None:
    """The identity in the newest checkpoint whose header is whole."""
    for name in checkpoint.find(files):
        try:
            return checkpoint.read(files, name).identity
        except LogDamaged:
            continue
    return None
