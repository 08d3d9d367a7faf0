"""Read-only scanning of segments and checkpoints, record by record, skipping corrupt data.

`LogScanner` reads a log's files with `Recovery`, but collects the problems instead of raising the
first one. A segment with a corrupt header is still read, because its file name gives its start
position.

Intact records are identified by their checksums and their expected locations. The scanner never
searches inside message bodies, because a published body may look like a record.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing
from itertools import pairwise
from typing import NamedTuple
from zlib import crc32

from ...errors import LogCorrupt
from ..journal import checkpoint, kinds
from ..segments import frame, record
from ..segments.filesystem import File, FileSystem
from ..segments.frame import FrameReader, find_frames
from ..segments.log import FRAME_END, FRAME_HEADER, Log
from ..segments.recovery import Recovery
from ..segments.segment import HEADER_SIZE, Segment

INCOMPLETE_CHECKPOINT = "the checkpoint has no valid end record"


class Problem(NamedTuple):
    """The location and description of a piece of corruption."""

    file: str
    offset: int
    reason: str

    @classmethod
    def from_error(cls, error: LogCorrupt) -> Problem:
        """Create a problem from a `LogCorrupt` error."""
        return cls(error.file, error.offset, error.what)

    def __str__(self) -> str:
        return f"{self.file}, offset {self.offset}: {self.reason}"


class Record(NamedTuple):
    """An intact record. `position` is its log position, or 0 in a checkpoint."""

    file: str
    offset: int
    position: int
    kind: int
    payload: bytes


class CorruptRange(NamedTuple):
    """An unreadable range of a file, from offset `start` up to `end`."""

    file: str
    start: int
    end: int
    reason: str
    kind: int = 0
    """The apparent record kind, or 0 if it is unknown."""
    payload: bytes = b""
    """The payload as it was read, which is partly wrong."""

    @property
    def problem(self) -> Problem:
        """This range as a `Problem` for reports."""
        return Problem(self.file, self.start, self.reason)


type Item = Record | CorruptRange


# -- Consecutive records


def scan_records(
    data: bytes, file: str, offset: int, position: int, search: bool
) -> Iterator[Item]:
    """Yield the intact records and the corrupt ranges in `data`.

    Args:
        data: A sequence of encoded records.
        file: The name of the file that contains the data.
        offset: The offset of the data in that file.
        position: The log position of the first record, or 0 for a checkpoint.
        search: If corruption hides the start of the next record, search for it. This is only safe
            for data without message bodies.
    """
    at = 0
    while at < len(data):
        found = record.parse(data, at)
        end = at + record.HEADER_SIZE
        if found is None:
            end, found = _skip_corrupt_record(data, at, search)
            reason = "the record is corrupt" if found is None else "the record length is corrupt"
            kind = data[at + 8] if len(data) - at >= record.HEADER_SIZE else 0
            partial_payload = data[at + record.HEADER_SIZE : end]
            yield CorruptRange(
                file,
                offset + at,
                offset + end,
                reason,
                kind if found is None else 0,
                partial_payload,
            )
        else:
            end += len(found[1])
        if found is not None:
            yield Record(file, offset + at, position and position + at, *found)
        at = end


def _is_record_boundary(data: bytes, at: int) -> bool:
    return at == len(data) or (at < len(data) and record.parse(data, at) is not None)


def _skip_corrupt_record(
    data: bytes, at: int, search: bool
) -> tuple[int, tuple[int, bytes] | None]:
    """Return the offset after a corrupt record, and the record itself if only its
    length was wrong.
    """
    start = at + record.HEADER_SIZE
    if start > len(data):
        return len(data), None
    length, crc, kind = record.HEADER.unpack_from(data, at)
    if _is_record_boundary(data, start + length):
        return start + length, None
    running = kind
    for end in range(start, len(data) + 1):
        if running == crc and end > start and _is_record_boundary(data, end):
            return end, (kind, data[start:end])
        running = crc32(data[end : end + 1], running)
    if search:
        for end in range(at + 1, len(data)):
            if record.parse(data, end) is not None and _parses_to_end(data, end):
                return end, None
    return len(data), None


def _parses_to_end(data: bytes, at: int) -> bool:
    for offset, _, payload in record.scan(data, at):
        at = offset + record.HEADER_SIZE + len(payload)
    return at == len(data)


# -- Checkpoints and segments


def checkpoint_items(files: FileSystem, name: str) -> Iterator[Item]:
    """Yield the records and corrupt ranges of a checkpoint.

    Raises:
        LogVersionUnknown: The checkpoint has a newer format.
        OSError: The file cannot be read.
    """
    start = checkpoint.HEADER_SIZE
    try:
        checkpoint.read(files, name)
    except LogCorrupt as error:
        yield CorruptRange(name, 0, start, error.what)
    with closing(files.open(name)) as file:
        data = file.read(start, files.list()[name])
    count, ended = 0, False
    for item in scan_records(data, name, start, 0, search=True):
        if isinstance(item, CorruptRange):
            yield item
        elif item.kind != kinds.END:
            count, ended = count + 1, False
            yield item
        else:
            ended = int.from_bytes(item.payload, "little") == count
    if not ended:
        end = start + len(data)
        yield CorruptRange(name, end, end, INCOMPLETE_CHECKPOINT)


def sparse_items(file: File, segment: Segment) -> Iterator[Item]:
    """Yield the records that a sparse segment's index lists. Raises `OSError` if a read fails."""
    assert segment.index is not None
    data = file.read(0, segment.size)
    spans = pairwise([*segment.index.offsets, segment.size])
    for position, (offset, end) in zip(segment.index.positions, spans, strict=True):
        found = record.parse(data, offset)
        if found is None:
            yield CorruptRange(segment.name, offset, end, "the record is corrupt")
        else:
            yield Record(segment.name, offset, position, *found)


def dense_items(frames: FrameReader) -> Iterator[Item]:
    """Yield the records of a dense segment, including the intact records in corrupt frames.

    Afterwards, `frames.end` and `frames.torn` describe the end of the segment.

    Raises:
        OSError: The file cannot be read.
    """
    segment = frames.segment
    frames.end = frames.start
    while frames.limit is None or frames.start < frames.limit:
        try:
            for first, data in frames:
                yield from scan_records(
                    data, segment.name, segment.dense_offset(first), first, search=False
                )
            return
        except LogCorrupt as error:
            position = frames.end
            after = yield from _scan_corrupt_frame(frames, position, error.what)
        frames.start, frames.end, frames.torn = after, after, False
        if after <= position or segment.dense_offset(after) >= frames.size:
            return


def _scan_corrupt_frame(
    frames: FrameReader, position: int, reason: str
) -> Generator[Item, None, int]:
    """Yield the records and corrupt ranges of a corrupt frame, and return the position after it."""
    file, segment = frames.file, frames.segment
    offset = segment.dense_offset(position)
    header = frame.parse(file.read(offset, FRAME_HEADER))
    header_intact = header is not None and header.position == position
    if header is not None and header_intact and segment.dense_offset(header.end) <= frames.size:
        after, size = header.end, header.length
    else:
        after, size = _next_frame(frames, offset)
    start = offset + FRAME_HEADER
    data = file.read(start, size) if size > 0 else b""
    items = list(scan_records(data, segment.name, start, position + FRAME_HEADER, search=False))
    if header_intact and any(isinstance(item, CorruptRange) for item in items):
        yield from items
    elif items and isinstance(items[0], CorruptRange):
        yield items[0]._replace(start=offset, reason=reason)
        yield from items[1:]
    else:
        yield CorruptRange(segment.name, offset, min(start, segment.dense_offset(after)), reason)
        yield from items
    return after


def _next_frame(frames: FrameReader, offset: int) -> tuple[int, int]:
    """Return the position of the frame after a corrupt one, and the maximum size of its records.

    The size is that of the corrupt frame's records, as derived from the distance between the
    frames.
    """
    file, segment, limit = frames.file, frames.segment, frames.limit
    stop = frames.size if limit is None else min(frames.size, segment.dense_offset(limit))
    found = next(find_frames(file, segment, offset + 1, stop), None)
    if found is not None:
        stop = segment.dense_offset(found.position)
    elif limit is None:
        stop = offset + len(file.read(offset, stop - offset).rstrip(b"\0"))
    stop = max(stop, offset)
    after = stop - HEADER_SIZE + segment.base
    if limit is not None and found is None:
        after = max(after, limit)
    return after, stop - offset - FRAME_HEADER - FRAME_END


# -- Data directories


class LogScanner:
    """A scanner for all segments in a data directory.

    `since` is the position of the checkpoint, or 0 if there is none. The constructor and all
    methods may raise `LogVersionUnknown` and `OSError`.
    """

    def __init__(self, files: FileSystem, since: int = 0) -> None:
        self.problems: list[Problem] = []
        self.recovery = Recovery(files, since, newest_identity(files), self._note)
        """The log's files and, once `items` is exhausted, where and how the log ends."""

    def _note(self, error: LogCorrupt) -> None:
        self.problems.append(Problem.from_error(error))

    def items(self, start: int = 0) -> Iterator[Item]:
        """Yield the records and corrupt ranges of all segments that end at or after position
        `start`.
        """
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
                reason = "the segment is truncated"
                self.problems.append(Problem(segment.name, min(segment.size, frames.size), reason))

    def log(self) -> Log:
        """Return a read-only `Log` for reading records by position. The caller must close it."""
        return self.recovery.log(bytes(16))


def newest_identity(files: FileSystem) -> bytes | None:
    """Return the log identity from the newest checkpoint that has an intact header, if any."""
    for name in checkpoint.find(files):
        try:
            return checkpoint.read(files, name).identity
        except LogCorrupt:
            continue
    return None
