"""An append-only log of records, stored as a sequence of segments.

A position is the number of bytes appended since the log was created. A record's position never
changes, even if its file is rewritten. Only one thread appends at a time, and only one thread
syncs, rolls or replaces segments. They are the same thread unless `Log.concurrent` is set.
Meanwhile, another thread may read records and update usage counts while it holds `Log.lock`.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from operator import attrgetter

from ...errors import LogCorrupt
from . import frame, record
from .filesystem import TEMP_SUFFIX, File, FileSystem, write_pieces
from .segment import HEADER_SIZE, Segment, encode_header

SEGMENT_SIZE = 64 << 20
"""The default size, in bytes, at which a new segment is started."""
FRAME_HEADER = frame.HEADER_SIZE
"""The distance in bytes from the start of a frame to its first record."""
FRAME_END = len(frame.END)
"""The distance in bytes from the end of a frame's last record to the next frame."""
MAX_PREALLOCATION = 4 << 20
"""Maximum number of bytes that are preallocated for a segment at a time."""
PREALLOCATION_FACTOR = 8
"""Limits preallocation to this multiple of the segment's content, but at least
`MIN_PREALLOCATION`.
"""
MIN_PREALLOCATION = 64 << 10
MAX_OPEN_FILES = 32
"""Maximum number of segment files kept open for reading. A log has one file per 64 MiB."""
MIN_READ_SIZE, MAX_READ_SIZE = 4 << 10, 256 << 10
"""The bounds of the read-ahead size, in bytes."""
_base_of = attrgetter("base")


class OpenFileCache:
    """An LRU cache of the segment files that are open for reading. Not thread-safe."""

    __slots__ = ("_files", "_open")

    def __init__(self, files: FileSystem) -> None:
        self._files = files
        self._open: OrderedDict[str, File] = OrderedDict()

    def file(self, segment: Segment) -> File:
        """Return a segment's file, opening it if necessary. Raises `OSError` if that fails."""
        name = segment.name
        file = self._open.get(name)
        if file is None:
            file = self._open[name] = self._files.open(name)
            if len(self._open) > MAX_OPEN_FILES:
                self._open.popitem(last=False)[1].close()
        else:
            self._open.move_to_end(name)
        return file

    def evict(self, segment: Segment) -> None:
        """Close a segment's cached file, because the file has been replaced or deleted."""
        file = self._open.pop(segment.name, None)
        if file is not None:
            with suppress(OSError):
                file.close()

    def close(self) -> None:
        """Close all cached files."""
        while self._open:
            self._open.popitem()[1].close()


def read_records(file: File, segment: Segment, positions: Sequence[int]) -> list[tuple[int, bytes]]:
    """Return the kind and payload of the records at the given ascending positions in one segment.

    Records that are close together are fetched with a single read.

    Raises:
        LogCorrupt: A record is corrupt or missing.
        OSError: The file cannot be read.
    """
    spread = (positions[-1] - positions[0]) // max(len(positions) - 1, 1)
    # If the records are far apart, reading ahead would mostly fetch unneeded data.
    ahead = (
        min(MAX_READ_SIZE, 2 * abs(spread) * len(positions) + MIN_READ_SIZE)
        if spread < MAX_READ_SIZE // 8
        else MIN_READ_SIZE
    )
    records: list[tuple[int, bytes]] = []
    start, window = 0, b""
    for position in positions:
        offset = segment.offset(position)
        if offset is None:
            raise LogCorrupt(f"no record at position {position}", segment.name, 0)
        end = start + len(window)
        if offset < start or offset + record.HEADER_SIZE > end:
            start, window = offset, file.read(offset, ahead)
            end = start + len(window)
        if offset + record.HEADER_SIZE <= end:
            length = record.HEADER_SIZE + record.HEADER.unpack_from(window, offset - start)[0]
            if offset + length > end and offset + length <= segment.size:
                start, window = offset, file.read(offset, max(length, ahead))
        found = record.parse(window, offset - start)
        if found is None:
            raise LogCorrupt("the record is corrupt", segment.name, offset)
        records.append(found)
    return records


class Log:
    """The append-only log in one directory. Use `Recovery` to open an existing one.

    After any `OSError` while writing, call `sync`. It writes all data that may not be on disk into
    a new segment, and can be retried until it succeeds.
    """

    def __init__(
        self,
        files: FileSystem,
        identity: bytes,
        segments: list[Segment],
        end: int,
        segment_size: int = SEGMENT_SIZE,
    ) -> None:
        """Initialize the log from `segments`, in ascending order. Appending continues at `end`."""
        self.files = files
        self.identity = identity
        self.segments = segments
        self.segment_size = segment_size
        self.max_preallocation = MAX_PREALLOCATION
        self.end = end
        """The position after the last frame."""
        self.synced = end
        """The position up to which all data is on disk."""
        self.broken = False
        """Whether a write has failed, so that the next `sync` must start a new segment."""
        self.lock: AbstractContextManager[object] = nullcontext()
        """The lock of the log's owner. The log never holds it while it waits for an fsync."""
        self.concurrent = False
        """Whether a thread that holds `lock` may append while another thread syncs or rolls.

        It must not append to a `broken` log. An append then never waits for an fsync, because it
        does not roll: the last segment grows until the owner calls `roll`. See `needs_roll`.
        """
        self._unsynced: list[bytes] = []
        """The frames from `synced` to `end`. A frame with large bodies is in several pieces."""
        self._file: File | None = None
        self._allocated = 0
        """The preallocated size of `_file` in bytes, or 0 if it is closed or unknown."""
        self._next_file: File | None = None
        """The segment that `_split` is starting at `synced`. It receives a copy of each frame."""
        self._replaced: tuple[Segment, File] | None = None
        """The segment whose file `replace` is replacing, with the old file for readers."""
        self._rolled = False
        """Whether the last segment is finished, so that the next frame starts a new one."""
        self._readers = OpenFileCache(files)
        self._verify_directory = files.verify  # A `FilesWithReserve` replaces `self.files` later.

    # -- Writing

    def append(self, parts: Sequence[bytes], large: Sequence[frame.ChecksummedBody] = ()) -> None:
        """Write encoded records as one frame at `end`, without an fsync.

        Args:
            parts: The records, as byte strings to be concatenated.
            large: The parts that are written without a copy, with their known checksums.

        Raises:
            OSError: The write failed. The frame is kept in memory, and `sync` will write it.
        """
        position = self.end
        if large:
            pieces = frame.encode_pieces(position, self.synced, parts, large)
            size = sum(map(len, pieces))
        else:
            pieces = [frame.encode(position, self.synced, b"".join(parts))]
            size = len(pieces[0])
        self._unsynced += pieces  # Not `extend`: a call could be interrupted.
        self.end = end = position + size
        if self.broken:
            return
        try:
            file = self._file
            if file is None or large or (last := self.segments[-1]).size + size > self._allocated:
                self._write(position, pieces, size)
            else:
                file.write(last.size, pieces[0])
                last.size += size
                last.end = end
            if self._next_file is not None:
                write_pieces(self._next_file, HEADER_SIZE + position - self.synced, pieces)
        except BaseException:  # After an interrupt, the file is as uncertain as after a disk error.
            self.broken = True
            raise

    def sync(self, end: int | None = None) -> None:
        """Flush the frames before position `end` to disk, by default all of them.

        Later frames still count as unsynced, because the fsync may have started before their write.

        Raises:
            OSError: The write or the fsync failed.
        """
        with self.lock:  # Wait for a running append, which may fail.
            broken = self.broken
            if end is None:
                end = self.end
        try:
            if broken:
                self._rewrite_unsynced()
            elif end <= self.synced:
                return
            assert self._file is not None
            self._file.sync()
        except BaseException:
            self.broken = True
            raise
        with self.lock:
            self._set_synced(end)
            if broken:  # Otherwise an append may have failed during the fsync.
                self.broken = False

    def verify_directory(self) -> None:
        """Raise `OSError`, like a failed write, if the directory has been deleted or replaced."""
        try:
            self._verify_directory()
        except OSError:
            self.broken = True
            raise

    def _set_synced(self, position: int) -> None:
        frames = self._unsynced
        count, start = len(frames), self.end
        while start > position:
            count -= 1
            start -= len(frames[count])
        del frames[:count]
        self.synced = position

    @property
    def unsynced(self) -> int:
        """The number of appended bytes that may not be on disk yet."""
        return self.end - self.synced

    @property
    def needs_roll(self) -> bool:
        """Whether the last segment of a `concurrent` log is full."""
        segments = self.segments
        return self.concurrent and bool(segments) and segments[-1].size >= self.segment_size

    def allow_concurrent_appends(self) -> None:
        """Set `concurrent`, and create a segment if needed, because that syncs the directory."""
        self.start_segment()
        self.concurrent = True

    def start_segment(self) -> None:
        """Create the segment for the next frame now, if the last one is finished."""
        if self._needs_segment() and not self.broken:
            with suppress(OSError):  # The first append tries again and reports the error.
                self._create(self.end)

    def _needs_segment(self) -> bool:
        return not self.segments or self.segments[-1].index is not None or self._rolled

    def _write(self, position: int, pieces: list[bytes], size: int) -> None:
        segment = self._create(position) if self._needs_segment() else self.segments[-1]
        full = segment.end > segment.base and segment.size + size > self.segment_size
        if full and not self.concurrent:
            self.roll()
            segment = self._create(position)
        self._extend(segment, pieces)
        segment.end = position + size

    def roll(self) -> None:
        """Finish the last segment: release its preallocated space and sync it.

        The next frame starts a new segment. A `concurrent` log finishes the segment at `synced`
        instead, and moves any later frames into the new one.

        Raises:
            OSError: The segment cannot be finished.
        """
        if self.concurrent:
            if not self._needs_segment() and self.segments[-1].base < self.synced:
                self._split()
            return
        if self.broken:
            self.sync()
        if not self.segments or self.segments[-1].index is not None:
            return
        segment = self.segments[-1]
        try:
            file = self._active_file(segment)
            file.resize(segment.size)
            file.sync()
        except BaseException:
            self.broken = True
            raise
        self._set_synced(segment.end)
        self._rolled = segment.end > segment.base
        self._close_active_file()

    def _split(self) -> None:
        """Start a new segment at `synced`, while other threads continue to append.

        Recovery reads later frames from the old file until the new file has its name, and from the
        new file afterwards. Appends therefore write to both files during the rename.
        """
        old, new = self.segments[-1], Segment(self.synced, self.synced, HEADER_SIZE)
        temporary = new.name + TEMP_SUFFIX
        file: File | None = None
        try:
            file = self.files.create(temporary)
            with self.lock:
                file.write(0, b"".join((encode_header(new, self.identity), *self._unsynced)))
                self._next_file = file
            self.files.rename(temporary, new.name)
            with self.lock:
                old.end_at(new.base)
                new.end_at(self.end)
                self.segments += [new]
                file, self._file, self._next_file, self._allocated = self._file, file, None, 0
        except BaseException:
            with self.lock:  # The rename may have happened, so the old file must not be used.
                self.broken, self._next_file = True, None
            with suppress(OSError):
                self.files.delete(temporary)
            raise
        finally:
            if file is not None:
                with suppress(OSError):
                    file.close()
        truncate_segment(self.files, old)

    def _create(self, base: int) -> Segment:
        segment = Segment(base, base, HEADER_SIZE)
        self._close_active_file()
        file = self.files.create(segment.name)
        try:
            file.write(0, encode_header(segment, self.identity))
        except BaseException:
            file.close()
            raise
        self.segments += [segment]
        self._file, self._rolled = file, False
        return segment

    def _active_file(self, segment: Segment) -> File:
        if self._file is None:
            self._file = self.files.open(segment.name)
        return self._file

    def _extend(self, segment: Segment, pieces: list[bytes]) -> None:
        """Write frames at the end of the last segment, preallocating space as needed."""
        file = self._active_file(segment)
        needed = segment.size + sum(map(len, pieces))
        if needed > self._allocated:
            step = max(MIN_PREALLOCATION, needed * PREALLOCATION_FACTOR)
            step = min(step, self.max_preallocation)
            wanted = max(needed, min(needed + step, self.segment_size))
            try:
                file.resize(wanted)
            except OSError:
                if wanted == needed:
                    raise
                wanted = needed  # The disk is nearly full, so allocate only the required space.
                file.resize(wanted)
            self._allocated = wanted
        write_pieces(file, segment.size, pieces)
        segment.size = needed

    def _rewrite_unsynced(self) -> None:
        """Write all unsynced frames into a new segment, because a file is not trusted after a
        failure.

        After a failed fsync, the operating system may mark the unwritten pages as clean and never
        write them.
        """
        self.verify_directory()
        self._close_active_file()
        if self.segments and self.segments[-1].base >= self.synced:
            self._readers.evict(self.segments.pop())  # None of its data is known to be on disk.
        elif self.segments and self.segments[-1].index is None:
            last = self.segments[-1]
            last.end_at(self.synced)
            truncate_segment(self.files, last)
        segment = self._create(self.synced)
        self._extend(segment, [b"".join(self._unsynced)])
        segment.end = self.end

    def _close_active_file(self) -> None:
        file, self._file, self._allocated = self._file, None, 0
        if file is not None:
            with suppress(OSError):
                file.close()

    # -- Reading

    def find(self, position: int) -> Segment:
        """Return the segment that contains a position, in O(log n). Raises `LogCorrupt` if none
        does.
        """
        index = bisect_right(self.segments, position, key=_base_of) - 1
        if index >= 0 and position < self.segments[index].end:
            return self.segments[index]
        raise LogCorrupt(f"no segment contains position {position}", "log", position)

    def read(self, positions: Sequence[int]) -> list[tuple[int, bytes]]:
        """Return the kind and payload of the records at the given ascending positions.

        Raises:
            LogCorrupt: A record is corrupt or missing. The error gives the file and offset.
            OSError: A segment cannot be read.
        """
        records: list[tuple[int, bytes]] = []
        start = 0
        while start < len(positions):
            segment = self.find(positions[start])
            stop = bisect_left(positions, segment.end, start + 1)
            replaced = self._replaced
            file = (
                replaced[1] if replaced and replaced[0] is segment else self._readers.file(segment)
            )
            records += read_records(file, segment, positions[start:stop])
            start = stop
        return records

    # -- Space accounting

    def add_usage(self, position: int, entries: int, size: int) -> None:
        """Add to the live entry and byte counts of the segment at `position`. Values may be
        negative.
        """
        segment = self.find(position)
        segment.live_entries += entries
        segment.live_bytes += size

    @property
    def size(self) -> int:
        """The total size of all segments, in bytes."""
        return sum(segment.size for segment in self.segments)

    @property
    def live_bytes(self) -> int:
        """The total size of all live records, in bytes."""
        return sum(segment.live_bytes for segment in self.segments)

    @property
    def live_entries(self) -> int:
        """The number of store entries that refer to a record."""
        return sum(segment.live_entries for segment in self.segments)

    def remove_unused(self, before: int, busy: list[Segment]) -> list[Segment]:
        """Remove and return the segments that have no live entries and end at or below `before`.

        The caller must delete their files. Segments in `busy` are kept. So is the last segment that
        is known to be on disk, because nothing else would show where the log ends.
        """
        last_is_synced = not self.segments or self.segments[-1].base < self.synced
        unused = [
            segment
            for segment in self.segments[: -1 if last_is_synced else -2]
            if not segment.live_entries and segment.end <= before and segment not in busy
        ]
        if unused:
            self.segments[:] = [each for each in self.segments if each not in unused]
            for segment in unused:
                self._readers.evict(segment)
        return unused

    def replace(self, old: list[Segment], new: Segment, file_name: str) -> None:
        """Replace the segments `old` with the sparse segment `new`, which was written to
        `file_name`.

        The file is renamed over the first old segment, and the caller must delete the other old
        files. Other threads may read the log in the meantime.

        Raises:
            OSError: The rename failed or may not be on disk. The caller must then keep all old
                files, even if the log no longer uses them.
        """
        failed: OSError | None = None
        with closing(self.files.open(old[0].name)) as file:
            try:
                with self.lock:
                    self._replaced = old[0], file
                try:
                    self.files.rename(file_name, new.name)
                except OSError as error:
                    if file_name in self.files.list():
                        raise
                    failed = error  # The rename happened, but it may not be on disk.
                with self.lock:
                    self._swap(old, new)
            finally:
                with self.lock:
                    self._replaced = None
        if failed is not None:
            raise failed

    def _swap(self, old: list[Segment], new: Segment) -> None:
        new.live_entries = sum(segment.live_entries for segment in old)
        new.live_bytes = sum(segment.live_bytes for segment in old)
        for segment in old:
            self._readers.evict(segment)
        index = self.segments.index(old[0])
        self.segments[index : index + len(old)] = [new]

    def close(self) -> None:
        """Close all files, without syncing. Unsynced data is left to the operating system."""
        self._close_active_file()
        self._readers.close()


def truncate_segment(files: FileSystem, segment: Segment) -> None:
    """Truncate a dense segment's file to its valid content, ignoring errors.

    If this fails, the start of the next segment still marks the end, and the truncation is retried
    when the log is next opened.
    """
    with suppress(OSError), closing(files.open(segment.name)) as file:
        file.resize(segment.size)
        file.sync()
