"""A record is either read back exactly as it was written, or rejected."""

from __future__ import annotations

from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.storage.segments import record

KINDS = st.integers(1, 255)
RECORDS = st.lists(st.tuples(KINDS, st.binary(max_size=50)), max_size=6)


@given(KINDS, st.binary(max_size=300), st.binary(max_size=20), st.binary(max_size=20))
def test_record_is_read_back_from_any_offset(
    kind: int, payload: bytes, before: bytes, behind: bytes
) -> None:
    data = before + record.encode(kind, payload) + behind
    assert record.parse(data, len(before)) == (kind, payload)


@given(RECORDS)
def test_consecutive_records_are_scanned_in_order(records: list[tuple[int, bytes]]) -> None:
    data = b"".join(record.encode(kind, payload) for kind, payload in records)
    found = list(record.scan(data))
    assert [(kind, payload) for _, kind, payload in found] == records
    assert all(record.parse(data, offset) == (kind, payload) for offset, kind, payload in found)


@given(KINDS, st.binary(max_size=60), st.data())
def test_record_with_a_flipped_bit_is_invalid(
    kind: int, payload: bytes, data: st.DataObject
) -> None:
    encoded = bytearray(record.encode(kind, payload))
    bit = data.draw(st.integers(0, 8 * len(encoded) - 1))
    encoded[bit // 8] ^= 1 << bit % 8
    assert record.parse(bytes(encoded)) is None


@given(KINDS, st.binary(max_size=60), st.data())
def test_truncated_record_is_invalid(kind: int, payload: bytes, data: st.DataObject) -> None:
    encoded = record.encode(kind, payload)
    assert record.parse(encoded[: data.draw(st.integers(0, len(encoded) - 1))]) is None


@pytest.mark.parametrize("size", [0, 8, 9, 10, 1000])
def test_zeros_are_not_a_record(size: int) -> None:
    assert record.parse(bytes(size)) is None
    assert list(record.scan(bytes(size))) == []


def test_scan_stops_at_a_corrupt_record() -> None:
    first, second = record.encode(1, b"first"), record.encode(2, b"second")
    assert list(record.scan(first + second[:-1])) == [(0, 1, b"first")]
    assert list(record.scan(first + bytes(40))) == [(0, 1, b"first")]


def test_layout_is_length_checksum_kind_and_payload() -> None:
    crc = crc32(b"payload", 5)
    expected = b"\x07\0\0\0" + crc.to_bytes(4, "little") + b"\x05payload"
    assert record.encode(5, b"payload") == expected
    assert record.HEADER_SIZE == 9
