"""The method codec: round trips and the rejection of malformed methods."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker.errors import CommandInvalid, FrameInvalid, SyntaxInvalid
from minibroker.wire.amqp import decode_method, encode_method, spec
from minibroker.wire.amqp.spec import BY_ID, LAYOUTS, method_name

from .records import domains, records
from .strategies import TABLES, corrupted, round_tripped

if TYPE_CHECKING:
    from minibroker.wire.amqp.spec import MethodRecord

METHODS = {record: records(record, domains(TABLES)) for record in LAYOUTS}
ANY = st.one_of(*METHODS.values())


@pytest.mark.sample(8)
@pytest.mark.parametrize("record", LAYOUTS, ids=lambda record: record.__name__)
@settings(max_examples=15)
@given(st.data())
def test_methods_round_trip(record: type[MethodRecord], data: st.DataObject) -> None:
    method = data.draw(METHODS[record])
    encoded = encode_method(method)
    assert struct.unpack_from(">HH", encoded) == LAYOUTS[record][:2]
    read = decode_method(encoded)
    assert type(read) is record
    assert list(read) == [round_tripped(value) for value in method]


def test_a_method_truncated_at_any_byte_is_rejected() -> None:
    for encoded in (encode_method(record()) for record in LAYOUTS):
        for cut in range(4, len(encoded)):
            with pytest.raises((FrameInvalid, SyntaxInvalid)):
                decode_method(encoded[:cut])


def test_a_method_with_trailing_bytes_is_rejected() -> None:
    for encoded in (encode_method(record()) for record in LAYOUTS):
        with pytest.raises(FrameInvalid, match="cannot decode"):
            decode_method(encoded + b"\x00\x00")


@pytest.mark.parametrize("ids", [(10, 12), (0, 0), (60, 121), (65535, 65535), (70, 10)])
def test_an_unknown_method_is_rejected_with_its_ids(ids: tuple[int, int]) -> None:
    assert ids not in BY_ID
    with pytest.raises(CommandInvalid, match=rf"unknown method {ids[0]}\.{ids[1]}$"):
        decode_method(struct.pack(">HH", *ids) + b"anything")


@pytest.mark.parametrize(
    "method",
    [
        spec.QueuePurge("q" * 256),
        spec.BasicAck(2**64),
        spec.BasicAck(-1),
        spec.BasicQos(0, 65536),
        spec.QueueDeclare("q", arguments={"x": 2**63}),
    ],
)
def test_an_invalid_field_value_is_not_encoded(method: MethodRecord) -> None:
    with pytest.raises((ValueError, struct.error)):
        encode_method(method)


@given(corrupted(ANY.map(encode_method)))
def test_arbitrary_bytes_are_decoded_or_rejected(data: bytes) -> None:
    if len(data) < 4:
        return
    try:
        method = decode_method(data)
    except FrameInvalid, SyntaxInvalid, CommandInvalid:
        return
    assert list(decode_method(encode_method(method))) == list(method)


def test_each_record_is_found_by_its_ids_and_listed() -> None:
    assert {ids[:2]: record for record, ids in LAYOUTS.items()} == BY_ID
    assert {record.__name__ for record in LAYOUTS} <= set(dir(spec))
    assert len(BY_ID) == 78


def test_the_name_of_a_method_is_that_of_its_record() -> None:
    for record, (class_id, method_id, layout) in LAYOUTS.items():
        name = method_name(class_id, method_id)
        assert name.replace("-", "").replace(".", "") == record.__name__.lower()
        round_tripped = [word for word, reserved in layout._fields if not reserved]
        assert len(round_tripped) == len(record._fields)  # type: ignore[attr-defined]  # a NamedTuple


def test_an_unknown_method_is_named_by_its_ids() -> None:
    assert method_name(60, 40) == "basic.publish"
    assert method_name(1, 2) == "1.2"
