"""Stream filters: the starting offset of a link, and the messages that it receives."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Properties
from minibroker.wire.amqp1.records import (
    Detach,
    Flow,
    MessageProperties,
    Source,
    record_of,
)
from minibroker.wire.amqp1.sections import (
    ANNOTATIONS,
    APPLICATION,
    AMQP1Properties,
    StoredSections,
    data_head,
    read,
    section,
)
from minibroker.wire.amqp1.values import Array, Described, Symbol, encode
from minibroker.wire.typed_values import UnsignedByte

if TYPE_CHECKING:
    from minibroker.model.channel import Channel

    from .amqp1_pair import Client

FIRST = {Symbol("rabbitmq:stream-offset-spec"): "first"}


def expression(kind: str, value: object) -> Described:
    return Described(Symbol(f"amqp:{kind}-filter"), value)


def attached(client: Client, queue: str, filters: dict[Any, Any], credit: int = 10) -> object:
    """Attach a receiver, and return the filters that the server confirms."""
    source = Source(f"/queues/{queue}", filter=filters)
    answer = record_of(client.receiver(None, credit=credit, source=source).source)
    assert isinstance(answer, Source)
    return answer.filter


def test_an_unknown_filter_is_omitted_from_the_reply(client: Client, channel: Channel) -> None:
    assert attached(client, "q", {Symbol("apache.org:selector-filter:string"): "a = 1"}) is None


@pytest.mark.parametrize(
    ("name", "wanted", "count"),
    [
        ("application-properties", {"colour": "red"}, 2),
        ("application-properties", {"colour": "&p:r", "size": 3}, 1),
        ("application-properties", {"colour": "&s:en"}, 2),
        ("application-properties", {"none": "red"}, 0),
        ("properties", {Symbol("subject"): "&&odd"}, 1),
    ],
)
def test_a_stream_is_read_through_a_filter(
    client: Client, channel: Channel, name: str, wanted: dict[str, object], count: int
) -> None:
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    client.sender("/queues/s")
    for colour, size in [("red", 3), ("green", 3), ("red", 4), ("green", 5)]:
        subject = "&odd" if size == 5 else None
        fields = section(APPLICATION, {"colour": colour, "size": UnsignedByte(size)})
        client.publish(b"1", before=MessageProperties(subject=subject).encoded() + fields)
    filters = {**FIRST, Symbol("f"): expression(name, wanted)}
    assert attached(client, "s", filters, credit=0) == filters
    client.received.clear()
    client.grant(2, drain=True)
    for _ in range(4):
        client.read()
    drained = next(each.record for each in client.received if isinstance(each.record, Flow))
    assert drained.delivery_count == 2
    assert len(client.bodies()) == count


@pytest.fixture
def stream(client: Client, channel: Channel) -> Client:
    """Return a client that has published four messages to stream `s`."""
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    client.sender("/queues/s")
    for number, colour in enumerate(["red", "green", "blue", "red"]):
        fields = section(APPLICATION, {"colour": colour, "size": number})
        notes = section(ANNOTATIONS, {Symbol("x-stream-filter-value"): colour})
        client.publish(b"%d" % number, before=notes + fields)
    client.received.clear()
    return client


def numbers(client: Client) -> str:
    for _ in range(4):
        client.read()
    return "".join(chr(each[-1]) for each in client.bodies())


def test_an_sql_filter_selects_messages(stream: Client) -> None:
    wanted = expression("sql", "colour = 'red' OR size BETWEEN 1 AND 2")
    assert attached(stream, "s", {**FIRST, Symbol("sql-filter"): wanted}) == FIRST
    assert numbers(stream) == "0123"  # so a client must check the confirmed filters
    stream.send_records(Detach(1, closed=True))
    filters = {**FIRST, Symbol("sql-filter"): expression("sql", "colour = 'red' OR size = 2")}
    assert attached(stream, "s", filters) == filters
    assert numbers(stream) == "023"


def test_an_sql_filter_is_not_combined_with_other_filters(stream: Client) -> None:
    sql = {Symbol("sql-filter"): expression("sql", "size > 1")}
    fields = {Symbol("f"): expression("application-properties", {"colour": "red"})}
    assert attached(stream, "s", {**FIRST, **fields, **sql}) == {**FIRST, **sql}
    assert numbers(stream) == "23"
    stream.send_records(Detach(1, closed=True))
    assert attached(stream, "s", {**FIRST, **sql, **fields}) == {**FIRST, **fields}
    assert numbers(stream) == "03"


@pytest.mark.parametrize("values", ["red", ["red", "white"]])
def test_a_stream_filter_works_under_any_name(stream: Client, values: object) -> None:
    mine = {Symbol("mine"): Described(Symbol("rabbitmq:stream-filter"), values)}
    assert attached(stream, "s", {**FIRST, **mine}) == {**FIRST, **mine}
    assert numbers(stream) == "03"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("offset-spec", -1),
        ("offset-spec", True),
        ("filter", 5),
        ("filter", Array(["red"])),
        ("match-unfiltered", "yes"),
    ],
)
def test_a_filter_with_an_invalid_value_is_omitted_from_the_reply(
    stream: Client, name: str, value: object
) -> None:
    assert attached(stream, "s", {Symbol(f"rabbitmq:stream-{name}"): value}) is None


def test_a_filter_applies_to_a_message_that_only_claims_to_have_sections(
    client: Client, channel: Channel
) -> None:
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    channel.publish("", "s", b"\xff", Properties(type="amqp-1.0", headers={"colour": "red"}))
    channel.publish("", "s", b"good", Properties(headers={"colour": "red"}))
    red = expression("application-properties", {"colour": "red"})
    attached(client, "s", {**FIRST, Symbol("f"): red})
    assert [read(each).body for each in client.bodies()] == [b"\xff", b"good"]


@pytest.mark.parametrize(
    "wanted",
    [
        expression("properties", {"subject": "s"}),
        expression("properties", {Symbol("subject"): None}),
        expression("properties", {Symbol("content-type"): "text/plain"}),
        expression("properties", {Symbol("message-id"): 1}),
        expression("application-properties", {Symbol("colour"): "red"}),
        {Symbol("subject"): "s"},
    ],
)
def test_a_property_filter_with_wrong_types_is_omitted_from_the_reply(stream, wanted):
    assert attached(stream, "s", {Symbol("amqp:properties-filter"): wanted}) is None


def test_a_filter_matches_a_stored_message_whose_annotations_are_now_invalid(client, channel):
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    before = section(APPLICATION, {"colour": "red"}) + data_head(1)
    kept = StoredSections(encode({Symbol("plain"): 1}), before)
    channel.publish("", "s", b"1", AMQP1Properties.of(Properties(), kept.packed()))
    red = expression("application-properties", {"colour": "red"})
    attached(client, "s", {**FIRST, Symbol("f"): red})
    assert len(client.bodies()) == 1
