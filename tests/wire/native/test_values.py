"""The msgpack encoding of field values and properties."""

from __future__ import annotations

import struct
from datetime import UTC, datetime
from decimal import Decimal
from types import MappingProxyType

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.errors import SyntaxInvalid
from minibroker.wire.amqp import decode_properties, decode_table, encode_properties, encode_table
from minibroker.wire.fields import FarTimestamp
from minibroker.wire.native import pack, pack_properties, unpack, unpack_properties
from minibroker.wire.properties import PLAIN, Properties
from minibroker.wire.typed_values import Byte, Float, Long, RawLongString, Short, UnsignedInt

from ..amqp.strategies import MOMENTS, TABLES
from ..amqp.strategies import properties as drawn


@given(TABLES)
def test_an_amqp_table_round_trips_with_all_its_types(table: dict[str, object]) -> None:
    carried, _ = decode_table(encode_table(table))  # type: ignore[arg-type]  # drawn to fit
    assert encode_table(unpack(pack(carried))) == encode_table(carried)


@pytest.mark.parametrize(
    "value",
    [
        datetime(2020, 1, 2, 3, 4, 5, tzinfo=UTC), Decimal("-12.5"), FarTimestamp(1 << 60),
        Byte(-5), Short(7), UnsignedInt(9), Long(11), Float(0.5), None, True, -1, 1.5, "é", b"\0",
        [1, [2, {"a": None}]], {"k": {"l": [Short(1)]}},
    ],
)  # fmt: skip
def test_a_value_round_trips(value: object) -> None:
    again = unpack(pack(value))
    assert again == value
    assert type(again) is type(value)


def test_a_string_that_is_not_utf_8_round_trips_byte_for_byte() -> None:
    [text] = unpack(pack([RawLongString(b"\xff\xfe")]))
    assert encode_table({"v": text}) == encode_table({"v": RawLongString(b"\xff\xfe")})


def test_subclasses_and_other_mappings_are_packed_as_their_base_types() -> None:
    class Number(int):
        pass

    class Text(str):
        __slots__ = ()

    class Real(float):
        pass

    class Raw(bytes):
        pass

    given_ = [(1, 2), MappingProxyType({"a": 1}), Number(3), Text("t"), Real(0.5), Raw(b"r")]
    assert unpack(pack(given_)) == [[1, 2], {"a": 1}, 3, "t", 0.5, b"r"]


@pytest.mark.parametrize(("value", "text"), [(object(), "not an AMQP field"), ({1, 2}, "set")])
def test_a_value_that_is_not_a_field_value_cannot_be_packed(value: object, text: str) -> None:
    with pytest.raises(TypeError, match=text):
        pack(value)


def test_a_number_over_64_bits_cannot_be_packed() -> None:
    with pytest.raises(ValueError, match="64 bits"):
        pack([1 << 64])


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"", "not msgpack"), (b"\xc1", "not msgpack"), (b"\x91", "not msgpack"),
        (b"\x01\x02", "not msgpack"), (b"\xdd\xff\xff\xff\xff", "not msgpack"),
        (b"\xdb\xff\xff\xff\xff", "not msgpack"), (b"\xa1\xff", "not UTF-8"),
        (b"\x91" * 3000 + b"\xc0", "not msgpack"), (b"\x81\x01\x02", "not msgpack"),
        (msgpack.packb(msgpack.ExtType(2, b"")), "extension type 2"),
        (msgpack.packb(msgpack.ExtType(1, b"")), "byte"),
        (msgpack.packb(msgpack.ExtType(1, b"V\x01wV")), "not one field"),
    ],
)  # fmt: skip
def test_malformed_msgpack_is_rejected(data: bytes, text: str) -> None:
    with pytest.raises(SyntaxInvalid, match=text):
        unpack(data)


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_decoded_or_rejected(data: bytes) -> None:
    try:
        unpack(data)
    except SyntaxInvalid as error:
        assert error.reply_text


def test_an_extension_is_the_field_as_amqp_writes_it() -> None:
    data = pack(Decimal("1.5"))
    assert data == b"\xc7\x06\x01D" + struct.pack(">BI", 1, 15)


@given(drawn(TABLES, MOMENTS, st.text(max_size=20)))
def test_properties_round_trip_in_both_encodings(properties: Properties) -> None:
    again = unpack_properties(pack_properties(properties))
    assert encode_properties(again) == encode_properties(properties)
    over_amqp, _ = decode_properties(encode_properties(properties))
    assert encode_properties(unpack_properties(pack_properties(over_amqp))) == encode_properties(
        properties
    )


def test_properties_are_packed_once_and_cache_their_received_bytes() -> None:
    properties = Properties(message_id="1")
    data = pack_properties(properties)
    assert pack_properties(properties) is data
    assert unpack_properties(data).packed is data


def test_no_properties_are_no_bytes() -> None:
    assert pack_properties(Properties()) == b""
    assert unpack_properties(b"") is PLAIN


@pytest.mark.parametrize(
    ("values", "text"),
    [
        ([], "not a map"), ({"colour": 1}, "'colour' is not known"), ({"type": 1}, "'type'"),
        ({"type": "x" * 256}, "longer"), ({"priority": 256}, "0 and 255"),
        ({"priority": True}, "an integer"), ({"headers": []}, "not a table"),
        ({"headers": {"k" * 256: 1}}, "field name"), ({"headers": {"a": 1 << 63}}, "64 bits"),
        ({"timestamp": 5}, "not a datetime"), ({"delivery_mode": []}, "."),
    ],
)  # fmt: skip
def test_invalid_properties_are_rejected_and_named(values: object, text: str) -> None:
    with pytest.raises(SyntaxInvalid, match=text):
        unpack_properties(msgpack.packb(values))


@pytest.mark.parametrize(
    "properties",
    [
        Properties(type="x" * 256),
        Properties(timestamp=datetime(2020, 1, 1)),  # noqa: DTZ001 -- on purpose
        Properties(priority=-1),
    ],
)
def test_values_that_amqp_cannot_encode_are_rejected_here_too(properties: Properties) -> None:
    with pytest.raises(ValueError, match="property"):
        pack_properties(properties)


def test_a_timestamp_keeps_its_type() -> None:
    when = datetime(2020, 1, 1, tzinfo=UTC)
    assert unpack_properties(pack_properties(Properties(timestamp=when))).timestamp == when


def test_packing_may_be_interrupted_by_more_packing() -> None:
    class Interrupting(int):
        def __int__(self) -> int:
            return unpack(pack(2))

    assert unpack(pack([1, Interrupting(), 3])) == [1, 2, 3]


def test_a_failure_does_not_affect_the_next_value() -> None:
    with pytest.raises(TypeError):
        pack([1, object()])
    assert pack(2) == b"\x02"
