"""Interoperability of methods, content headers and bodies with pamqp, in both directions."""

from __future__ import annotations

import warnings
from functools import cache
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pamqp import commands
from pamqp.body import ContentBody
from pamqp.commands import Basic
from pamqp.frame import marshal, unmarshal
from pamqp.header import ContentHeader
from pamqp.heartbeat import Heartbeat

from minibroker import Properties
from minibroker.wire.amqp import decode_method, encode_properties, spec
from minibroker.wire.amqp.constants import HEARTBEAT_FRAME
from minibroker.wire.amqp.frames import body_frames, header_frame, method_frame
from minibroker.wire.amqp.spec import LAYOUTS, method_name

from .records import SHORT_TEXTS, domains, numbers, records
from .strategies import NEAR_MOMENTS, SIMPLE, properties, round_tripped, tables

if TYPE_CHECKING:
    from minibroker.wire.amqp.spec import MethodRecord

NAMES = st.text("abcXYZ019-_.:@#,/+ ", max_size=127)
"""The names that pamqp accepts."""


def in_order(value: Any) -> Any:
    """Sort the keys of all nested tables, as pamqp does when it encodes them."""
    if isinstance(value, dict):
        return {name: in_order(value[name]) for name in sorted(value)}
    return [in_order(each) for each in value] if isinstance(value, list) else value


EQUAL = tables(st.booleans(), st.text(max_size=8)).map(in_order)
"""Tables that both codecs encode identically. pamqp uses different widths for numbers."""
TABLES = tables(SIMPLE)
KNOWN = [record for record, ids in LAYOUTS.items() if ids[0] not in {30, spec.JOBS_CLASS}]
"""The methods that pamqp supports: all except the `access` class."""
WITH_TABLES = [record for record in KNOWN if ("table", False) in LAYOUTS[record][2]._fields]
NAMED = {"exchange", "queue", "destination", "source", "virtual_host", "routing_key"}
RENAMED = {("ExchangeDeclare", "type"): "exchange_type"}
FILLED = {spec.ChannelOpen, spec.ChannelOpenOk}
"""The methods in which pamqp writes a value into a reserved field."""
CHANNELS = numbers(16)


@cache  # Hypothesis takes longer to validate a new strategy than to draw from it
def methods(
    record: type[MethodRecord], the_tables: st.SearchStrategy[Any]
) -> st.SearchStrategy[Any]:
    """Generate methods that pamqp accepts. It treats octets and delivery tags as signed."""
    narrow = {
        "octet": st.integers(0, 127),
        "longlong": numbers(63),
        "longstr": st.text(max_size=20).map(str.encode),
    }
    drawn = records(record, {**domains(the_tables), **narrow})
    fields: tuple[str, ...] = record._fields  # type: ignore[attr-defined]  # a NamedTuple
    names = st.fixed_dictionaries({name: NAMES for name in fields if name in NAMED})
    return st.builds(lambda method, named: method._replace(**named), drawn, names)


def to_pamqp(method: MethodRecord) -> Any:
    """Convert a method to the equivalent pamqp object."""
    class_id, method_id, _ = LAYOUTS[type(method)]
    kind = commands.INDEX_MAPPING[class_id << 16 | method_id]
    fields: dict[str, Any] = method._asdict()  # type: ignore[attr-defined]  # a NamedTuple
    name = type(method).__name__
    given = {RENAMED.get((name, field), field): _read(each) for field, each in fields.items()}
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        return kind(**given)


def _read(value: Any) -> Any:
    return value.decode() if isinstance(value, bytes) else value


def values(method: MethodRecord, peer: Any) -> tuple[list[Any], list[Any]]:
    """Return a method's expected field values after a round trip, and the pamqp object's values."""
    name = type(method).__name__
    fields: tuple[str, ...] = method._fields  # type: ignore[attr-defined]  # a NamedTuple
    return (
        [_read(round_tripped(value)) for value in method],
        [getattr(peer, RENAMED.get((name, field), field)) for field in fields],
    )


def test_pamqp_has_the_same_names_for_methods() -> None:
    for record in KNOWN:
        class_id, method_id, _ = LAYOUTS[record]
        kind: Any = commands.INDEX_MAPPING[class_id << 16 | method_id]
        ours = method_name(class_id, method_id).replace("-", "").replace(".", "")
        assert ours == kind.name.replace(".", "").lower()


def check_that_each_reads_the_other(method: MethodRecord, channel: int) -> None:
    ours = method_frame(channel, method)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        size, number, peer = unmarshal(ours)
    assert (size, number) == (len(ours), channel)
    mine, other = values(method, peer)
    assert mine == other
    written = marshal(to_pamqp(method), channel)
    assert [_read(value) for value in decode_method(written[7:-1])] == mine


@pytest.mark.sample(8)
@pytest.mark.parametrize("record", KNOWN, ids=lambda record: record.__name__)
@settings(max_examples=20)
@given(st.data())
def test_methods_are_encoded_and_decoded_as_in_pamqp(
    record: type[MethodRecord], data: st.DataObject
) -> None:
    method, channel = data.draw(methods(record, EQUAL)), data.draw(CHANNELS)
    if record not in FILLED:
        assert method_frame(channel, method) == marshal(to_pamqp(method), channel)
    check_that_each_reads_the_other(method, channel)


@pytest.mark.sample(2)
@pytest.mark.parametrize("record", WITH_TABLES, ids=lambda record: record.__name__)
@settings(max_examples=20)
@given(st.data())
def test_each_reads_the_tables_that_the_other_writes(
    record: type[MethodRecord], data: st.DataObject
) -> None:
    check_that_each_reads_the_other(data.draw(methods(record, TABLES)), data.draw(CHANNELS))


@given(CHANNELS, numbers(64), properties(tables(SIMPLE), NEAR_MOMENTS, SHORT_TEXTS))
def test_pamqp_reads_content_headers(channel: int, size: int, written: Properties) -> None:
    ours = header_frame(channel, size, encode_properties(written))
    consumed, number, peer = unmarshal(ours)
    assert (consumed, number) == (len(ours), channel)
    assert isinstance(peer, ContentHeader)
    assert [peer.class_id, peer.weight, peer.body_size] == [60, 0, size]
    assert peer.properties.message_id == written.message_id
    assert (peer.properties.headers or None) == (round_tripped(written.headers) or None)


@given(CHANNELS, numbers(64), st.text(min_size=1, max_size=50))
def test_content_headers_have_the_bytes_of_pamqp(channel: int, size: int, text: str) -> None:
    written = Properties(content_type=text, delivery_mode=2, priority=4)
    peer = Basic.Properties(content_type=text, delivery_mode=2, priority=4)
    assert header_frame(channel, size, encode_properties(written)) == marshal(
        ContentHeader(0, size, peer), channel
    )


@given(CHANNELS, st.binary(max_size=100), st.integers(9, 60))
def test_bodies_have_the_bytes_of_pamqp(channel: int, body: bytes, frame_max: int) -> None:
    most = frame_max - 8
    pieces = [body[at : at + most] for at in range(0, len(body), most)]
    assert b"".join(body_frames(channel, body, frame_max)) == b"".join(
        marshal(ContentBody(piece), channel) for piece in pieces
    )


def test_a_heartbeat_has_the_bytes_of_pamqp() -> None:
    assert marshal(Heartbeat(), 0) == HEARTBEAT_FRAME
