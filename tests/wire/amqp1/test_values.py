"""AMQP 1.0 values keep their type and value on the wire."""

from __future__ import annotations

import struct
import sys
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker.errors import SyntaxInvalid
from minibroker.wire.amqp1.values import (
    MAX_ITEMS,
    Array,
    Char,
    Described,
    RawDecimal,
    Symbol,
    Timestamp,
    UnsignedLong,
    decode,
    encode,
    skip,
    split_map,
)
from minibroker.wire.typed_values import (
    Byte,
    Float,
    Long,
    Short,
    UnsignedByte,
    UnsignedInt,
    UnsignedShort,
)

NAMES = st.text(st.characters(max_codepoint=127), max_size=300).map(Symbol)
SIMPLE = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(1 << 31), (1 << 31) - 1),
    st.integers(0, 255).map(UnsignedByte),
    st.integers(0, 0xFFFF).map(UnsignedShort),
    st.integers(0, (1 << 32) - 1).map(UnsignedInt),
    st.integers(0, (1 << 64) - 1).map(UnsignedLong),
    st.integers(-128, 127).map(Byte),
    st.integers(-(1 << 15), (1 << 15) - 1).map(Short),
    st.integers(-(1 << 63), (1 << 63) - 1).map(Long),
    st.integers(-(1 << 63), (1 << 63) - 1).map(Timestamp),
    st.floats(allow_nan=False),
    st.floats(allow_nan=False, width=32).map(Float),
    st.text(max_size=300),
    st.binary(max_size=300),
    st.uuids(),
    st.characters(exclude_categories=["Cs"]).map(Char),
    st.sampled_from([4, 8, 16]).map(lambda size: RawDecimal(bytes(range(size)))),
    NAMES,
)
ARRAYS = st.one_of(
    st.lists(NAMES),
    st.lists(st.text()),
    st.lists(st.binary()),
    st.lists(st.none()),
    st.lists(st.builds(Described, st.just(Symbol("a")), st.text())),
    st.lists(st.integers(0, (1 << 32) - 1).map(UnsignedInt)),
    st.lists(st.dictionaries(NAMES, st.text(), max_size=3)),
).map(Array)
VALUES = st.recursive(
    SIMPLE | ARRAYS,
    lambda inside: (
        st.lists(inside, max_size=5)
        | st.dictionaries(NAMES | st.integers(0, 9).map(UnsignedLong), inside, max_size=5)
        | st.builds(Described, NAMES | st.integers(0, 300).map(UnsignedLong), inside)
    ),
    max_leaves=20,
)


def types_of(value: object) -> object:
    """Return the types of a value and of its nested items, in the same structure."""
    if isinstance(value, dict):
        return [(types_of(key), types_of(each)) for key, each in value.items()]
    if isinstance(value, list | Described):
        return type(value), [types_of(each) for each in value]
    return type(value)


@given(VALUES)
@settings(deadline=None)
def test_a_value_round_trips_with_its_type(value: object) -> None:
    data = encode(value)
    found, end = decode(b"\x00" + data, 1)
    assert (found, types_of(found), end) == (value, types_of(value), len(data) + 1)


@given(VALUES, st.data())
@settings(deadline=None)
def test_a_truncated_value_is_rejected(value: object, data: st.DataObject) -> None:
    encoded = encode(value)
    with pytest.raises(SyntaxInvalid):
        decode(encoded[: data.draw(st.integers(0, len(encoded) - 1))])


@given(st.binary(max_size=60))
@settings(deadline=None)
def test_arbitrary_bytes_are_decoded_or_rejected(data: bytes) -> None:
    try:
        _, end = decode(data)
    except SyntaxInvalid:
        return
    assert 0 < end <= len(data)


def test_the_shortest_constructor_is_used() -> None:
    assert encode(UnsignedInt(0)) == b"\x43"
    assert encode(UnsignedInt(7)) == b"\x52\x07"
    assert encode(UnsignedLong(300)) == b"\x80" + (300).to_bytes(8, "big")
    assert encode([]) == b"\x45"
    assert encode(UUID(int=1)) == b"\x98" + UUID(int=1).bytes


def test_a_huge_array_of_zero_width_items_is_rejected() -> None:
    many = b"\xf0\x00\x00\x00\x05\x7f\xff\xff\xff\x41"  # 2**31 - 1 times true
    with pytest.raises(SyntaxInvalid, match="too many values"):
        decode(many)


def wide(code, count, items):
    return struct.pack(">BII", code, len(items) + 4, count) + items


def test_nested_arrays_of_zero_width_items_share_one_budget():
    arrays = wide(0xF0, 100, b"\xf0" + struct.pack(">IIB", 5, 100, 0x45) * 100)
    with pytest.raises(SyntaxInvalid, match="too many values"):
        decode(arrays)


def test_the_number_of_values_is_limited_however_long_the_input_is():
    assert len(decode(wide(0xD0, MAX_ITEMS, b"@" * MAX_ITEMS))[0]) == MAX_ITEMS
    with pytest.raises(SyntaxInvalid, match=f"the limit is {MAX_ITEMS}"):
        decode(wide(0xD0, MAX_ITEMS + 1, b"@" * (MAX_ITEMS + 1)))


@pytest.mark.parametrize("descriptor", [[], [1], {}, Array([1]), Described("a", 1)])
def test_a_descriptor_must_be_a_simple_value(descriptor):
    for value in (Described(descriptor, 1), Array([Described(descriptor, 1)])):
        with pytest.raises(SyntaxInvalid, match="not a simple value"):
            decode(encode(value))


def test_the_text_of_an_array_does_not_repeat_its_descriptor_for_every_item():
    data = encode(Array([Described("a" * 1000, None)] * 1000))
    assert len(repr(decode(data)[0])) < 10 * len(data)


def test_map_keys_with_colliding_hashes_are_rejected():
    keys = [UUID(int=number * sys.hash_info.modulus) for number in range(100)]
    with pytest.raises(SyntaxInvalid, match="UUID or described keys"):
        decode(encode(dict.fromkeys(keys)))


@given(VALUES)
@settings(deadline=None)
def test_a_value_can_be_skipped_and_passed_through_undecoded(value):
    data = encode(value)
    assert skip(b"@" + data + b"@", 1) == len(data) + 1
    with pytest.raises(SyntaxInvalid):
        skip(data[:-1], 0)
    encoded = encode({"a": value, 1: None})
    assert encode(split_map(encoded)) == encoded


def test_nesting_depth_is_limited() -> None:
    deep = b"\x45"
    for _ in range(200):
        deep = b"\xd0" + (len(deep) + 4).to_bytes(4, "big") + b"\x00\x00\x00\x01" + deep
    with pytest.raises(SyntaxInvalid, match="more than 100"):
        decode(deep)
