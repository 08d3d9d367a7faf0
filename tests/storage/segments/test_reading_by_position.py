"""Reading records by position, with read-ahead and a bounded number of open files."""

from __future__ import annotations

from array import array
from typing import TYPE_CHECKING

import pytest

from faulty import FaultyFiles
from minibroker.errors import LogCorrupt
from minibroker.storage.segments import log, record
from minibroker.storage.segments.segment import HEADER_SIZE, Index, Segment

if TYPE_CHECKING:
    from collections.abc import Sequence

    from minibroker.storage.segments.filesystem import File


class RecordingFile:
    """A file wrapper that records each read."""

    def __init__(self, file: File) -> None:
        self.file = file
        self.reads: list[tuple[int, int]] = []

    def read(self, offset: int, size: int) -> bytes:
        self.reads.append((offset, size))
        return self.file.read(offset, size)

    def write(self, offset: int, data: bytes) -> None:
        raise NotImplementedError

    def sync(self) -> None:
        raise NotImplementedError

    def resize(self, size: int) -> None:
        raise NotImplementedError

    def close(self) -> None:
        self.file.close()


def build_segment(*sizes: int) -> tuple[RecordingFile, Segment, list[int], list[tuple[int, bytes]]]:
    """Build a dense segment. Return its file, the segment, the positions and the records."""
    content = bytearray(HEADER_SIZE)
    positions: list[int] = []
    records: list[tuple[int, bytes]] = []
    for number, size in enumerate(sizes):
        positions.append(1000 + len(content) - HEADER_SIZE)
        records.append((number % 200 + 1, bytes([number % 256]) * size))
        content += record.encode(*records[-1])
    segment = Segment(1000, 1000 + len(content) - HEADER_SIZE, len(content))
    files = FaultyFiles({segment.name: bytes(content)})
    return RecordingFile(files.open(segment.name)), segment, positions, records


def test_nearby_records_are_fetched_with_one_read() -> None:
    file, segment, positions, records = build_segment(*[100] * 50)
    assert log.read_records(file, segment, positions) == records
    assert len(file.reads) == 1


def test_single_record_needs_little_read_ahead() -> None:
    file, segment, positions, records = build_segment(*[100] * 5000)
    assert log.read_records(file, segment, positions[70:71]) == records[70:71]
    assert [size for _, size in file.reads] == [log.MIN_READ_SIZE]


def test_distant_records_are_read_separately() -> None:
    file, segment, positions, records = build_segment(*[100] * 2000)
    assert log.read_records(file, segment, positions[::500]) == records[::500]
    assert [size for _, size in file.reads] == [log.MIN_READ_SIZE] * 4


def test_many_records_are_read_in_chunks() -> None:
    file, segment, positions, records = build_segment(*[1000] * 2000)
    assert log.read_records(file, segment, positions) == records
    assert 5 < len(file.reads) < 20
    assert max(size for _, size in file.reads) == log.MAX_READ_SIZE


@pytest.mark.parametrize("size", [0, 1, 4086, 4087, 4088, 20_000, 300_000, 2_000_000])
def test_record_of_any_size_is_read_completely(size: int) -> None:
    file, segment, positions, records = build_segment(10, size, 20, size, 0)
    for some in (slice(None), slice(1, 2), slice(3, None), slice(None, None, 2)):
        assert log.read_records(file, segment, positions[some]) == records[some]


def test_positions_can_be_read_in_any_order() -> None:
    file, segment, positions, records = build_segment(*[100] * 3)
    found = log.read_records(file, segment, positions[::-1])
    assert found == records[::-1]


def test_position_missing_from_a_sparse_segment_is_corruption() -> None:
    file, segment, positions, records = build_segment(5, 6)
    segment.index = Index(
        array("Q", [7, positions[0]]), array("I", [HEADER_SIZE + 14, HEADER_SIZE])
    )
    assert log.read_records(file, segment, [7, positions[0]]) == records[::-1]
    with pytest.raises(LogCorrupt, match=f"no record at position {positions[1]}"):
        log.read_records(file, segment, [positions[1]])


def assert_corrupt(file: RecordingFile, segment: Segment, positions: Sequence[int]) -> None:
    with pytest.raises(LogCorrupt, match="the record is corrupt") as caught:
        log.read_records(file, segment, positions)
    assert caught.value.file == segment.name
    assert caught.value.offset == segment.offset(positions[-1])


def test_invalid_record_is_corruption_and_causes_no_large_read() -> None:
    file, segment, positions, _ = build_segment(50, 50, 50)
    assert_corrupt(file, segment, [positions[0], positions[1] + 1])
    assert_corrupt(file, segment, [segment.end - 5])
    assert_corrupt(file, segment, [segment.end + 100])
    assert max(size for _, size in file.reads) < 2 * log.MIN_READ_SIZE
    zeros = FaultyFiles({segment.name: bytes(500)})
    assert_corrupt(RecordingFile(zeros.open(segment.name)), segment, positions[:1])


def some_segments(count: int) -> tuple[FaultyFiles, list[Segment]]:
    segments = [Segment(base, base + 1, 60) for base in range(count)]
    return FaultyFiles({segment.name: b"%d" % segment.base for segment in segments}), segments


def test_only_the_most_recently_used_files_stay_open() -> None:
    files, segments = some_segments(log.MAX_OPEN_FILES + 3)
    opened = log.OpenFileCache(files)
    first = opened.file(segments[0])
    for segment in segments[1 : log.MAX_OPEN_FILES]:
        opened.file(segment)
    assert opened.file(segments[0]) is first
    for segment in segments:
        assert opened.file(segment).read(0, 9) == b"%d" % segment.base
    assert opened.file(segments[-1]) is opened.file(segments[-1])
    assert len(files.opened) == log.MAX_OPEN_FILES
    opened.close()
    assert files.opened == []


def test_reused_file_is_evicted_last() -> None:
    files, segments = some_segments(log.MAX_OPEN_FILES + 1)
    opened = log.OpenFileCache(files)
    first, second = opened.file(segments[0]), opened.file(segments[1])
    for segment in segments[2:-1]:
        opened.file(segment)
    opened.file(segments[0])
    opened.file(segments[-1])
    assert opened.file(segments[0]) is first
    assert opened.file(segments[1]) is not second
    opened.close()


def test_evicted_file_is_reopened() -> None:
    files, segments = some_segments(2)
    opened = log.OpenFileCache(files)
    opened.file(segments[0])
    files.create(segments[0].name).write(0, b"new")
    opened.evict(segments[0])
    opened.evict(segments[1])
    assert opened.file(segments[0]).read(0, 9) == b"new"
