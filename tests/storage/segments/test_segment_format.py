"""The segment header, segment file names, and the index of a sparse segment."""

from __future__ import annotations

import sys
from array import array
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.errors import LogCorrupt, LogVersionUnknown
from minibroker.storage.segments import record, segment
from minibroker.storage.segments.segment import HEADER_SIZE, Index, Segment

from ...support.invariants import check_invariants
from .small_logs import IDENTITY

NUMBERS = st.integers(0, 2**64 - 1)


def index(**offsets: int) -> Index:
    """Build an index from keywords: `p1=10` maps position 1 to offset 10."""
    positions = [int(name[1:]) for name in offsets]
    return Index(array("Q", positions), array("I", offsets.values()))


@given(st.integers(0, 2**63), st.integers(0, 2**20), NUMBERS)
def test_dense_segment_end_is_derived_from_the_file_size(
    base: int, length: int, basis: int
) -> None:
    original = Segment(base, base, HEADER_SIZE, initial_live_bytes=basis)
    head = segment.encode_header(original, IDENTITY)
    assert len(head) == HEADER_SIZE
    found, identity = segment.parse_header(head, original.name, HEADER_SIZE + length)
    assert (found.base, found.end, found.initial_live_bytes) == (base, base + length, basis)
    assert found.size == HEADER_SIZE + length
    assert found.index is None
    assert identity == IDENTITY


def test_sparse_segment_header_contains_its_end() -> None:
    original = Segment(100, 900, 300, index(p100=60), initial_live_bytes=40)
    head = segment.encode_header(original, IDENTITY)
    found, _ = segment.parse_header(head, original.name, 300)
    assert (found.base, found.end, found.size, found.initial_live_bytes) == (100, 900, 300, 40)
    assert found.index is not None
    assert len(found.index.positions) == 0


def test_header_with_a_flipped_bit_is_corrupt_and_not_torn() -> None:
    original = Segment(100, 100, HEADER_SIZE)
    whole = segment.encode_header(original, IDENTITY)
    for bit in range(8 * HEADER_SIZE):
        head = bytearray(whole)
        head[bit // 8] ^= 1 << bit % 8
        with pytest.raises(LogCorrupt, match="offset 0: the segment header") as caught:
            segment.parse_header(bytes(head), original.name, 500)
        assert caught.value.file == original.name
        assert segment.was_header(bytes(head), original.name)


def test_header_under_the_wrong_file_name_is_corrupt() -> None:
    head = segment.encode_header(Segment(100, 100, HEADER_SIZE), IDENTITY)
    with pytest.raises(LogCorrupt):
        segment.parse_header(head, segment.segment_name(101), 500)


def test_incomplete_header_counts_as_never_written() -> None:
    original = Segment(100, 100, HEADER_SIZE)
    head = segment.encode_header(original, IDENTITY)
    for part in (b"", head[:-1], head[:-4] + bytes(4), bytes(HEADER_SIZE)):
        assert not segment.was_header(part, original.name)
        with pytest.raises(LogCorrupt):
            segment.parse_header(part, original.name, len(part))
    assert not segment.was_header(b"?" * HEADER_SIZE, original.name)


def test_newer_format_version_is_named_in_the_error() -> None:
    original = Segment(100, 100, HEADER_SIZE)
    fields = bytearray(segment.encode_header(original, IDENTITY)[:-4])
    fields[8] = segment.VERSION + 1
    head = bytes(fields) + crc32(fields).to_bytes(4, "little")
    versions = f"format version {segment.VERSION + 1}, .* up to {segment.VERSION}"
    with pytest.raises(LogVersionUnknown, match=f"{original.name} has {versions}"):
        segment.parse_header(head, original.name, 500)


def test_file_names_sort_by_position() -> None:
    bases = [0, 9, 10, 99, 2**63, 2**64 - 1]
    names = [segment.segment_name(base) for base in bases]
    assert names == sorted(names)
    assert names[0] == "00000000000000000000.segment"
    assert all(map(segment.is_segment, names))


@pytest.mark.parametrize(
    "name", ["lock", "segment", ".segment", "x.segment", "1.segment.tmp", "٣.segment"]
)
def test_other_file_names_are_not_segments(name: str) -> None:
    assert not segment.is_segment(name)


def test_dense_segment_computes_the_offset_from_the_position() -> None:
    original = Segment(100, 200, HEADER_SIZE + 100)
    assert original.offset(100) == HEADER_SIZE
    assert original.offset(150) == HEADER_SIZE + 50


def test_in_a_sparse_segment_a_position_is_looked_up() -> None:
    original = Segment(100, 200, 500, index(p100=60, p150=70, p199=90))
    assert [original.offset(position) for position in (100, 150, 199)] == [60, 70, 90]
    assert [original.offset(position) for position in (99, 101, 151, 200)] == [None] * 4


@given(st.lists(st.tuples(NUMBERS, st.integers(0, 2**32 - 1)), max_size=20))
def test_an_index_is_read_back(rows: list[tuple[int, int]]) -> None:
    original = Index(array("Q", [row[0] for row in rows]), array("I", [row[1] for row in rows]))
    found = Index.parse(original.encode(), "a file", 7)
    assert (found.positions, found.offsets) == (original.positions, original.offsets)


def test_an_index_is_the_same_bytes_on_a_machine_of_the_other_endianness(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    encoded = index(p1=2, p3=4).encode()
    other = "little" if sys.byteorder == "big" else "big"
    swapped = Index(array("Q", [1, 3]), array("I", [2, 4]))
    swapped.positions.byteswap()
    swapped.offsets.byteswap()
    monkeypatch.setattr(record, "byteorder", other)
    assert swapped.encode() == encoded
    found = Index.parse(encoded, "a file", 0)
    assert (found.positions, found.offsets) == (swapped.positions, swapped.offsets)


def test_index_with_a_flipped_bit_is_corrupt() -> None:
    encoded = index(p1=2, p3=4).encode()
    for bit in range(8 * len(encoded)):
        changed = bytearray(encoded)
        changed[bit // 8] ^= 1 << bit % 8
        with pytest.raises(LogCorrupt, match="a file, offset 7: the index is corrupt"):
            Index.parse(bytes(changed), "a file", 7)


def test_truncated_index_is_corrupt() -> None:
    encoded = index(p1=2).encode()
    for size in range(len(encoded)):
        with pytest.raises(LogCorrupt):
            Index.parse(encoded[:size], "a file", 0)


def test_segment_checks_its_invariants() -> None:
    check_invariants(Segment(0, 0, 60))
    check_invariants(Segment(0, 9, 69, live_entries=1, live_bytes=9))
    check_invariants(Segment(0, 9, 69, live_entries=1))
    for wrong in (
        Segment(9, 0, 60),
        Segment(0, 9, 69, live_bytes=9),
        Segment(0, 9, 69, live_entries=-1),
        Segment(0, 9, 69, live_entries=1, live_bytes=-1),
    ):
        with pytest.raises(AssertionError):
            check_invariants(wrong)
