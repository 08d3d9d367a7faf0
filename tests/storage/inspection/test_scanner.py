"""Scanning past corruption: which bytes are skipped, and that message bodies are never searched."""

from __future__ import annotations

from array import array

import pytest

from faulty import FaultyFiles
from minibroker.storage.inspection.scanner import (
    CorruptRange,
    LogScanner,
    Record,
    dense_items,
    newest_identity,
    scan_records,
    sparse_items,
)
from minibroker.storage.journal.kinds import MESSAGE, USER_ADDED
from minibroker.storage.segments import frame, record
from minibroker.storage.segments.segment import HEADER_SIZE, Index, Segment, segment_name

from .logs import checkpoint_of, corrupted, segments_of, small_log, sparse_of

RECORDS = [record.encode(MESSAGE, bytes([65 + number]) * 40) for number in range(4)]
SIZE = len(RECORDS[0])


def read(data: bytes, search: bool = False) -> list[Record | CorruptRange]:
    return list(scan_records(data, "file", 0, 32, search))


def letters(items: list[Record | CorruptRange]) -> str:
    """Return the first letter of each record, and a dot for each corrupt range."""
    return "".join(
        "." if isinstance(item, CorruptRange) else chr(item.payload[0]) for item in items
    )


def flipped(data: bytes, *offsets: int) -> bytes:
    """Return `data` with one bit flipped at each offset."""
    changed = bytearray(data)
    for offset in offsets:
        changed[offset] ^= 4
    return bytes(changed)


def test_intact_records_are_yielded_with_offset_and_position() -> None:
    items = read(b"".join(RECORDS))
    assert letters(items) == "ABCD"
    assert items[2] == Record("file", 2 * SIZE, 32 + 2 * SIZE, MESSAGE, b"C" * 40)


@pytest.mark.parametrize("offset", range(4, SIZE))
def test_corrupt_record_is_skipped_using_its_length(offset: int) -> None:
    items = read(flipped(b"".join(RECORDS), SIZE + offset))
    assert letters(items) == "A.CD"
    hole = items[1]
    assert isinstance(hole, CorruptRange)
    assert (hole.start, hole.end) == (SIZE, 2 * SIZE)


@pytest.mark.parametrize("offset", range(4))
def test_corrupt_length_is_recovered_using_the_checksum(offset: int) -> None:
    assert letters(read(flipped(b"".join(RECORDS), SIZE + offset))) == "A.BCD"


def test_rest_is_skipped_if_length_and_checksum_are_corrupt() -> None:
    assert letters(read(flipped(b"".join(RECORDS), SIZE, SIZE + 20))) == "A."


def test_search_resumes_at_records_that_parse_to_the_end() -> None:
    assert letters(read(flipped(b"".join(RECORDS), SIZE, SIZE + 20), search=True)) == "A.CD"


def test_record_inside_a_body_is_not_mistaken_for_a_record() -> None:
    forged = record.encode(MESSAGE, b"X" + record.encode(USER_ADDED, b"forged"))
    items = read(flipped(b"".join([RECORDS[0], forged, RECORDS[1]]), SIZE, SIZE + 10))
    assert letters(items) == "A."


def test_zeros_are_not_records() -> None:
    assert letters(read(bytes(90))) == "."


def test_sparse_segment_resumes_after_corruption_using_its_index(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Without the index, each corrupt record would cost a scan of the entire file."""
    monkeypatch.delattr("minibroker.storage.inspection.scanner._skip_corrupt_record")
    data = bytes(HEADER_SIZE) + RECORDS[0] + bytes(2 * SIZE) + RECORDS[3]
    offsets = range(HEADER_SIZE, len(data), SIZE)
    segment = Segment(0, 9, len(data), Index(array("Q", [1, 2, 3, 4]), array("I", offsets)))
    items = list(sparse_items(FaultyFiles({segment.name: data}).open(segment.name), segment))
    assert letters(items) == "A..D"
    assert [item[1:3] for item in items[1:3]] == [tuple(offsets[1:3]), tuple(offsets[2:4])]


class Frames:
    """A dense segment with a frame for each record."""

    def __init__(self) -> None:
        self.segment = Segment(0, 0, HEADER_SIZE)
        self.data = bytes(HEADER_SIZE)
        self.starts: list[int] = []
        for number, each in enumerate(RECORDS):
            self.starts.append(len(self.data))
            position = len(self.data) - HEADER_SIZE
            self.data += frame.encode(position, position if number else 0, each)

    def read(self, data: bytes, limit: int | None = None) -> tuple[str, frame.FrameReader]:
        """Scan `data` as the segment, and return the record summary and the frame reader."""
        files = FaultyFiles({segment_name(0): data})
        dense = frame.FrameReader(files.open(segment_name(0)), self.segment, 0, len(data), limit)
        return letters(list(dense_items(dense))), dense


def test_corrupt_byte_in_a_frame_loses_at_most_one_record() -> None:
    frames = Frames()
    start, end = frames.starts[1], frames.starts[2]
    for offset in range(start, end - 4):
        found, dense = frames.read(flipped(frames.data, offset))
        assert found in {"A.BCD", "A.CD"}, f"offset {offset - start}"
        assert dense.end == len(frames.data) - HEADER_SIZE
        assert not dense.torn


def test_preallocated_space_is_not_corruption() -> None:
    frames = Frames()
    found, dense = frames.read(frames.data + bytes(1000))
    assert found == "ABCD"
    assert not dense.torn


def test_incomplete_write_is_torn() -> None:
    frames = Frames()
    found, dense = frames.read(frames.data[:-30] + bytes(1000))
    assert found == "ABC"
    assert dense.torn
    assert dense.end == frames.starts[3] - HEADER_SIZE


def test_only_the_last_segment_can_have_a_torn_write() -> None:
    frames = Frames()
    found, dense = frames.read(frames.data[:-30], limit=len(frames.data) - HEADER_SIZE)
    assert found == "ABC."
    assert not dense.torn


# -- selecting the log's files


Contents = dict[str, bytes]


def test_all_segments_are_found_in_order(closed_log: Contents) -> None:
    scanner = LogScanner(FaultyFiles(closed_log), int(checkpoint_of(closed_log)[:20]))
    assert [segment.name for segment in scanner.recovery.segments] == segments_of(closed_log)
    assert scanner.problems == []
    items = list(scanner.items())
    assert all(isinstance(item, Record) for item in items)
    assert scanner.recovery.end == int(checkpoint_of(closed_log)[:20])


def test_segments_with_corrupt_headers_are_still_read(closed_log: Contents) -> None:
    since = int(checkpoint_of(closed_log)[:20])
    before = list(LogScanner(FaultyFiles(closed_log), since).items())
    contents = closed_log
    for name in segments_of(closed_log):
        contents = corrupted(contents, name, 10)
    scanner = LogScanner(FaultyFiles(contents), since)
    assert [problem.reason for problem in scanner.problems] == [
        "the segment header is corrupt"
    ] * len(segments_of(closed_log))
    assert list(scanner.items()) == before


def test_segment_with_a_corrupt_index_is_listed_separately(closed_log: Contents) -> None:
    name = sparse_of(closed_log)
    scanner = LogScanner(FaultyFiles(corrupted(closed_log, name, len(closed_log[name]) - 1)))
    assert [segment.name for segment in scanner.recovery.unindexed] == [name]


def test_segment_that_was_never_synced_is_obsolete() -> None:
    contents = small_log(vhosts=20)
    scanner = LogScanner(FaultyFiles({**contents, "00000000000000090000.segment": bytes(512)}))
    assert scanner.recovery.obsolete_files == ["00000000000000090000.segment"]
    assert scanner.problems == []


def test_identity_comes_from_the_newest_readable_checkpoint(closed_log: Contents) -> None:
    name = checkpoint_of(closed_log)
    identity = newest_identity(FaultyFiles(closed_log))
    assert identity is not None
    broken = {**closed_log, "99999999999999999999.checkpoint": b"x"}
    assert newest_identity(FaultyFiles(broken)) == identity
    assert newest_identity(FaultyFiles({name: b"x"})) is None


def test_records_can_be_read_by_their_positions(closed_log: Contents) -> None:
    scanner = LogScanner(FaultyFiles(closed_log), int(checkpoint_of(closed_log)[:20]))
    items = [item for item in scanner.items() if isinstance(item, Record)]
    log = scanner.log()
    for item in items:
        assert log.read([item.position]) == [(item.kind, item.payload)]
    log.close()
