"""Log recovery: determines which files belong to the log, where it ends and whether it is corrupt.

The caller specifies the position from which it needs the records.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field

from ...errors import LogCorrupt
from . import record
from .filesystem import CHUNK_SIZE, File, FileSystem, is_temporary
from .frame import FrameReader
from .log import SEGMENT_SIZE, Log, truncate_segment
from .segment import (
    HEADER_SIZE,
    Segment,
    encode_header,
    is_segment,
    parse_header,
    position_of,
    read_index,
    segment_name,
    was_header,
)


def raise_corruption(error: LogCorrupt) -> None:
    """Raise the error. This is the default corruption handler, which brokers use."""
    raise error


@dataclass(slots=True)
class Recovery:
    """The process of opening the log in a directory.

    `since` is the position from which the caller needs frames. `identity` is the log identity that
    every file must have, or `None` to take it from the first file.

    Iterate over `frames` first, then call `finish`. No file is changed before `finish`. The
    constructor and all methods may raise `LogVersionUnknown` and `OSError`.
    """

    files: FileSystem
    since: int = 0
    identity: bytes | None = None
    on_corruption: Callable[[LogCorrupt], None] = raise_corruption
    """Called for each corrupt file. If it returns instead of raising, the remaining
    files are read.
    """
    sizes: dict[str, int] = field(init=False, default_factory=dict)
    """The size in bytes of every file in the directory, by name."""
    segments: list[Segment] = field(init=False, default_factory=list)
    """The segments in ascending order. There may be gaps only before `since`."""
    obsolete_files: list[str] = field(init=False, default_factory=list)
    """Files that the log no longer needs."""
    unindexed: list[Segment] = field(init=False, default_factory=list)
    """Sparse segments whose records cannot be located because the index is corrupt."""
    has_gap: bool = field(init=False, default=False)
    """Whether a segment is missing after `since`."""
    end: int = field(init=False, default=0)
    torn: tuple[str, int] | None = field(init=False, default=None)
    """The file and offset of a torn write, which `finish` truncates."""
    _synced: int = field(init=False, default=0)
    """The position up to which all data is known to be on disk."""

    def __post_init__(self) -> None:
        self.end = self._synced = self.since
        self.sizes = self.files.list()
        self.obsolete_files = list(filter(is_temporary, self.sizes))
        names = sorted(filter(is_segment, self.sizes))
        for name in names:
            segment = self._read_header(name, last=name == names[-1])
            before = self.segments[-1] if self.segments else None
            if segment is None:
                continue
            if before is not None and before.index is not None and segment.base < before.end:
                # It was merged into the previous segment, but not yet deleted.
                self.obsolete_files.append(name)
            else:
                self.segments.append(segment)
        for segment, after in zip(self.segments, self.segments[1:], strict=False):
            if segment.index is None and after.base < segment.end:
                # The rest was abandoned and written again in the next segment.
                segment.end_at(after.base)
        self._check_gaps()

    # -- Finding the segments

    def _read_header(self, name: str, last: bool) -> Segment | None:
        size = self.sizes[name]
        with closing(self.files.open(name)) as file:
            head = file.read(0, HEADER_SIZE)
            try:
                segment, identity = parse_header(head, name, size)
            except LogCorrupt as error:
                if last and _was_never_synced(file, name, head, size):
                    self.obsolete_files.append(name)
                    return None
                self.on_corruption(error)
                return _guess_segment(file, name, size)
            if self.identity is None:
                self.identity = identity
            if identity != self.identity:
                reason = "the segment belongs to another broker's log"
                self.on_corruption(LogCorrupt(reason, name, 0))
                return None
            try:
                if segment.index is not None:
                    segment.index = read_index(file, segment)
            except LogCorrupt as error:
                self.on_corruption(error)
                self.unindexed.append(segment)
        return segment

    def _after_checkpoint(self) -> list[Segment]:
        """Return the segments that end after `since`, always including the last one."""
        return [each for each in self.segments[:-1] if each.end > self.since] + self.segments[-1:]

    def _check_gaps(self) -> None:
        position = self.since
        for segment in self._after_checkpoint():
            if segment.index is not None and segment.end > self.since:
                reason = "the segment was compacted, but the checkpoint that covers it is missing"
                self.on_corruption(LogCorrupt(reason, segment.name, 0))
            if segment.base > position:
                self.has_gap = True
                reason = "the log has a gap: a segment is missing"
                self.on_corruption(LogCorrupt(reason, segment_name(position), 0))
            position = max(segment.end, position)

    # -- Reading the segments

    def frames(self) -> Iterator[tuple[int, bytes]]:
        """Yield, for each frame from `since` on, the position of its first record and
        its records.
        """
        for segment in self._after_checkpoint():
            if segment.index is None:
                start, size = max(segment.base, self.since), self.sizes[segment.name]
                if segment.dense_offset(start) > size:
                    raise LogCorrupt("the segment is truncated", segment.name, size)
                with self.reading(segment, start) as frames:
                    yield from frames

    @contextmanager
    def reading(self, segment: Segment, start: int) -> Iterator[FrameReader]:
        """Open a frame reader for a dense segment at position `start`, and record its
        end on exit.
        """
        last, size = segment is self.segments[-1], self.sizes[segment.name]
        limit = None if last else segment.end
        with closing(self.files.open(segment.name)) as file:
            frames = FrameReader(file, segment, start, size, limit, self._may_end_before(segment))
            yield frames
        self.end = max(self.end, frames.end)
        if last or frames.may_end_before:
            segment.end_at(frames.end)
        if last:
            self._synced = max(self._synced, frames.synced)
            if frames.torn:
                self.torn = segment.name, segment.size

    def verify(self) -> None:
        """Verify the data before `since`, too. Raises `LogCorrupt` at the first corruption."""
        for segment in self.segments:
            if segment.index is not None:
                self._verify_sparse(segment)
            elif segment.base < self.since:
                self._verify_dense(segment)

    def _verify_dense(self, segment: Segment) -> None:
        size = self.sizes[segment.name]
        limit = min(segment.end, self.since)
        may_end_before = self._may_end_before(segment)
        with closing(self.files.open(segment.name)) as file:
            frames = FrameReader(file, segment, segment.base, size, limit, may_end_before)
            for _ in frames:
                pass
        if may_end_before:
            segment.end_at(frames.end)

    def _may_end_before(self, segment: Segment) -> bool:
        """Return whether the end of a dense segment from before the checkpoint is unknown.

        The file may have data from a failed write after the segment's real end, and the next
        segment, which marked that end, may have been deleted. The end is only known if another
        segment starts exactly where the file ends.
        """
        size = self.sizes[segment.name]
        return segment.end <= self.since and all(
            segment.dense_offset(each.base) != size for each in self.segments
        )

    def _verify_sparse(self, segment: Segment) -> None:
        assert segment.index is not None
        with closing(self.files.open(segment.name)) as file:
            data = file.read(0, segment.size)
        for offset in segment.index.offsets:
            if record.parse(data, offset) is None:
                raise LogCorrupt("the record is corrupt", segment.name, offset)

    # -- Resuming the log

    def log(self, identity: bytes, segment_size: int = SEGMENT_SIZE) -> Log:
        """Return the log without changing any file. `identity` is used if it has no segments yet.

        All frames must have been read first. To write to the log, call `finish` instead.
        """
        return Log(self.files, self.identity or identity, self.segments, self.end, segment_size)

    def finish(self, identity: bytes, segment_size: int = SEGMENT_SIZE) -> Log:
        """Truncate any torn write, delete obsolete files, and return the log, ready
        for appending.
        """
        for name in self.obsolete_files:
            self.files.delete(name)
        if self.segments and self.segments[-1].index is None:
            last = self.segments[-1]
            with closing(self.files.open(last.name)) as file:
                file.resize(last.size)
                self._rewrite_unsynced(file, last)
                self._upgrade_header(file, last)
                # The replayed data may have come from the page cache, but now counts as synced.
                file.sync()
        for segment in self.segments[:-1]:
            if segment.index is None and segment.size < self.sizes[segment.name]:
                truncate_segment(self.files, segment)  # Remove the remains of a failed write.
        return self.log(identity, segment_size)

    def _upgrade_header(self, file: File, last: Segment) -> None:
        """Give the last segment the current format version, because it will get new records.

        An older MiniBroker then reports the version, instead of taking them for corruption.
        """
        assert self.identity is not None
        header = encode_header(last, self.identity)
        if file.read(0, HEADER_SIZE) != header:
            file.write(0, header)  # within one sector, and so atomic

    def _rewrite_unsynced(self, file: File, last: Segment) -> None:
        """Write the data that is not known to be synced again.

        If an fsync failed in the previous process, the operating system may still cache this data
        but consider it clean, so that the next fsync would not write it.
        """
        start = last.dense_offset(self._synced) if self._synced > last.base else 0
        for offset in range(start, last.size, CHUNK_SIZE):
            file.write(offset, file.read(offset, min(CHUNK_SIZE, last.size - offset)))


def _was_never_synced(file: File, name: str, head: bytes, size: int) -> bool:
    """Return whether the last segment was created but never synced, and so has no durable data."""
    if was_header(head, name):
        return False
    base = position_of(name)
    frames = FrameReader(file, Segment(base, base, 0), base, size)
    try:
        list(frames)
    except LogCorrupt:  # A later frame shows that this data was on disk.
        return False
    return frames.end == base


def _guess_segment(file: File, name: str, size: int) -> Segment:
    """Reconstruct a segment with a corrupt header from its file name, size and index, if it has
    one.
    """
    base = position_of(name)
    segment = Segment(base, base + max(size - HEADER_SIZE, 0), size)
    with suppress(LogCorrupt):
        segment.index = read_index(file, segment)
        segment.end = segment.index.positions[-1] + 1 if segment.index.positions else base
    return segment
