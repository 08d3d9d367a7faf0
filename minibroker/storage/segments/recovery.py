"""Opening a log: which files belong to it, where it ends, and what was damaged.

The owner says from which position on it needs the records.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field

from ...errors import LogDamaged
from . import record
from .filesystem import PIECE, File, FileSystem, is_temporary
from .frame import Frames
from .log import SEGMENT_SIZE, Log, cut
from .segment import (
    HEADER_SIZE,
    Segment,
    is_segment,
    parse_header,
    position_of,
    read_index,
    segment_name,
    was_written,
)


def refuse(error: LogDamaged) -> None:
    """What a broker does with a log that is damaged."""
    raise error


@dataclass(slots=True)
class Recovery:
    """The log of a directory while it is opened.

    `since` is the position from which on its owner needs the frames, `identity` what every file
    has to carry (None: whatever the first one carries). First iterate `frames`, then `finish`.
    Everything raises LogVersionUnknown and OSError; nothing is changed before `finish`.
    """

    files: FileSystem
    since: int = 0
    identity: bytes | None = None
    damaged: Callable[[LogDamaged], None] = refuse
    """Told of each file that is off. Where it returns, the others are looked at all the same."""
    sizes: dict[str, int] = field(init=False, default_factory=dict)
    """All files, with their bytes."""
    segments: list[Segment] = field(init=False, default_factory=list)
    """In ascending order; all but those of before `since` without a gap."""
    superfluous: list[str] = field(init=False, default_factory=list)
    """Files that the log does not need any more."""
    unindexed: list[Segment] = field(init=False, default_factory=list)
    """Sparse segments whose index is damaged: nothing is found in them."""
    has_gap: bool = field(init=False, default=False)
    """Whether a segment is missing behind `since`."""
    end: int = field(init=False, default=0)
    torn: tuple[str, int] | None = field(init=False, default=None)
    """File and offset of a write that was never finished, and will be cut off."""
    _synced: int = field(init=False, default=0)
    """The position up to which everything is on the disk for certain."""

    def __post_init__(self) -> None:
        self.end = self._synced = self.since
        self.sizes = self.files.list()
        self.superfluous = list(filter(is_temporary, self.sizes))
        names = sorted(filter(is_segment, self.sizes))
        for name in names:
            segment = self._read_header(name, last=name == names[-1])
            before = self.segments[-1] if self.segments else None
            if segment is None:
                continue
            if before is not None and before.index is not None and segment.base < before.end:
                # Merged into the one before it; only deleting it was not done any more.
                self.superfluous.append(name)
            else:
                self.segments.append(segment)
        for segment, after in zip(self.segments, self.segments[1:], strict=False):
            if segment.index is None and after.base < segment.end:
                segment.end_at(after.base)  # what came behind was given up, and written again
        self._check_gaps()

    # -- which segments there are

    def _read_header(self, name: str, last: bool) -> Segment | None:
        size = self.sizes[name]
        with closing(self.files.open(name)) as file:
            head = file.read(0, HEADER_SIZE)
            try:
                segment, identity = parse_header(head, name, size)
            except LogDamaged as error:
                if last and _never_finished(file, name, head, size):
                    self.superfluous.append(name)
                    return None
                self.damaged(error)
                return _guess_segment(file, name, size)
            if self.identity is None:
                self.identity = identity
            if identity != self.identity:
                what = "the segment belongs to the log of another broker"
                self.damaged(LogDamaged(what, name, 0))
                return None
            try:
                if segment.index is not None:
                    segment.index = read_index(file, segment)
            except LogDamaged as error:
                self.damaged(error)
                self.unindexed.append(segment)
        return segment

    def _after_checkpoint(self) -> list[Segment]:
        """The segments that end behind `since`, and always the last one."""
        return [each for each in self.segments[:-1] if each.end > self.since] + self.segments[-1:]

    def _check_gaps(self) -> None:
        position = self.since
        for segment in self._after_checkpoint():
            if segment.index is not None and segment.end > self.since:
                what = (
                    "the frames of the segment are gone, and so is the checkpoint that tells them"
                )
                self.damaged(LogDamaged(what, segment.name, 0))
            if segment.base > position:
                self.has_gap = True
                what = "the log has a gap: a segment is missing"
                self.damaged(LogDamaged(what, segment_name(position), 0))
            position = max(segment.end, position)

    # -- what is in them

    def frames(self) -> Iterator[tuple[int, bytes]]:
        """The frames from `since` on: the position of the first record, and the records."""
        for segment in self._after_checkpoint():
            if segment.index is None:
                start, size = max(segment.base, self.since), self.sizes[segment.name]
                if segment.place(start) > size:
                    raise LogDamaged("the segment is shorter than it was", segment.name, size)
                with self.reading(segment, start) as frames:
                    yield from frames

    @contextmanager
    def reading(self, segment: Segment, start: int) -> Iterator[Frames]:
        """The frames of a dense segment from a position on; once read, they say how it ends."""
        last, size = segment is self.segments[-1], self.sizes[segment.name]
        limit = None if last else segment.end
        with closing(self.files.open(segment.name)) as file:
            frames = Frames(file, segment, start, size, limit, self._may_end_before(segment))
            yield frames
        self.end = max(self.end, frames.end)
        if last or frames.may_end_before:
            segment.end_at(frames.end)
        if last:
            self._synced = max(self._synced, frames.synced)
            if frames.torn:
                self.torn = segment.name, segment.size

    def verify(self) -> None:
        """Read also what lies before `since`. Raises LogDamaged for the first thing that is off."""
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
            frames = Frames(file, segment, segment.base, size, limit, may_end_before)
            for _ in frames:
                pass
        if may_end_before:
            segment.end_at(frames.end)

    def _may_end_before(self, segment: Segment) -> bool:
        """Whether nobody knows where a dense segment from before the checkpoint ends.

        What a failed write left may stand behind its end, and the next segment, which said so, be
        deleted. It is known only if another segment begins just where the file ends.
        """
        size = self.sizes[segment.name]
        return segment.end <= self.since and all(
            segment.place(each.base) != size for each in self.segments
        )

    def _verify_sparse(self, segment: Segment) -> None:
        assert segment.index is not None
        with closing(self.files.open(segment.name)) as file:
            data = file.read(0, segment.size)
        for offset in segment.index.offsets:
            if record.parse(data, offset) is None:
                raise LogDamaged("the record is damaged", segment.name, offset)

    # -- what to go on with

    def log(self, identity: bytes, segment_size: int = SEGMENT_SIZE) -> Log:
        """The log as it is; `identity` is for one that has no segment yet.

        All frames have to be read by then. To write to it takes `finish`.
        """
        return Log(self.files, self.identity or identity, self.segments, self.end, segment_size)

    def finish(self, identity: bytes, segment_size: int = SEGMENT_SIZE) -> Log:
        """Cut off what was torn, delete what is superfluous, and give the log to go on with."""
        for name in self.superfluous:
            self.files.delete(name)
        if self.segments and self.segments[-1].index is None:
            last = self.segments[-1]
            with closing(self.files.open(last.name)) as file:
                file.resize(last.size)
                self._write_again(file, last)
                file.sync()  # what is read back from memory now counts as being on the disk
        for segment in self.segments[:-1]:
            if segment.index is None and segment.size < self.sizes[segment.name]:
                cut(self.files, segment)  # what a failed write left behind it
        return self.log(identity, segment_size)

    def _write_again(self, file: File, last: Segment) -> None:
        """Write what was never synced for certain: after a sync that failed in another process the
        system may have it in memory, take it for written, and not write it in the next sync.
        """
        start = last.place(self._synced) if self._synced > last.base else 0
        for offset in range(start, last.size, PIECE):
            file.write(offset, file.read(offset, min(PIECE, last.size - offset)))


def _never_finished(file: File, name: str, head: bytes, size: int) -> bool:
    """Whether the last segment was begun and never synced: nothing in it was promised."""
    if was_written(head, name):
        return False
    base = position_of(name)
    frames = Frames(file, Segment(base, base, 0), base, size)
    try:
        list(frames)
    except LogDamaged:  # a later frame knew that this was on the disk
        return False
    return frames.end == base


def _guess_segment(file: File, name: str, size: int) -> Segment:
    """A segment of which nothing but the name and the rest of the file is known."""
    base = position_of(name)
    segment = Segment(base, base + max(size - HEADER_SIZE, 0), size)
    with suppress(LogDamaged):
        segment.index = read_index(file, segment)
        segment.end = segment.index.positions[-1] + 1 if segment.index.positions else base
    return segment
