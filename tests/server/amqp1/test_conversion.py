"""Message conversion between AMQP 1.0 and 0-9-1, and round trips within AMQP 1.0."""

from __future__ import annotations

import random
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from uuid import UUID

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.common.unix_time import utc_datetime
from minibroker.errors import SyntaxInvalid
from minibroker.server.amqp1.conversion import (
    from_field,
    lazy_properties,
    to_field,
    to_properties,
)
from minibroker.wire.amqp1.frames import frame
from minibroker.wire.amqp1.records import Detach, Header, MessageProperties, Rejected, Transfer
from minibroker.wire.amqp1.sections import (
    ANNOTATIONS,
    APPLICATION,
    DATA,
    FOOTER,
    VALUE,
    Sections,
    find_data_body,
    read,
    section,
)
from minibroker.wire.amqp1.values import Symbol, Timestamp, UnsignedLong
from minibroker.wire.typed_values import Long, UnsignedByte

from ...support.invariants import check_invariants
from .amqp1_pair import Client, condition

if TYPE_CHECKING:
    from pathlib import Path

    from minibroker.model.channel import Channel

ID = UUID(int=5)
DEATH = {"reason": "expired", "queue": "a", "exchange": "", "routing-keys": ["a"], "count": 1}
PROPERTIES = MessageProperties(
    message_id=ID,
    user_id=b"guest",
    to="/queues/q",
    subject="subject",
    reply_to="/queues/a%20b",
    correlation_id=UnsignedLong(7),
    content_type="text/plain",
    content_encoding="gzip",
    creation_time=1_700_000_000_000,
    group_id="group",
    group_sequence=3,
)
APPLICATIONS: dict[str, Any] = {"text": "t", "number": UnsignedByte(3), "flag": True, "bytes": b"b"}


def delivered(client: Client) -> Sections:
    """Return the only message that the client received."""
    (message,) = client.bodies()
    return read(message)


def test_a_0_9_1_consumer_gets_the_fields_that_it_can_represent(
    client: Client, channel: Channel
) -> None:
    client.sender("/queues/q")
    header = Header(durable=True, priority=5, ttl=60_000).encoded()
    notes = section(ANNOTATIONS, {Symbol("x-opt-a"): "a"})
    client.publish(
        b"body", before=header + notes + PROPERTIES.encoded() + section(APPLICATION, APPLICATIONS)
    )
    got = channel.get("q")
    assert got is not None
    message = got.entry.message
    assert message.body == b"body"
    assert message.properties == Properties(
        content_type="text/plain",
        content_encoding="gzip",
        headers={"x-opt-a": "a", **APPLICATIONS, "bytes": "b"},
        delivery_mode=2,
        priority=5,
        correlation_id="7",
        reply_to="a b",
        expiration="60000",
        message_id=ID.urn,
        timestamp=utc_datetime(1_700_000_000),
        user_id="guest",
        app_id="group",
    )


def test_a_non_data_body_reaches_0_9_1_as_encoded_sections(
    client: Client, channel: Channel
) -> None:
    client.sender("/queues/q")
    client.send(client_frame(section(VALUE, {"a": [1, 2]})))
    got = channel.get("q")
    assert got is not None
    assert got.entry.message.properties.type == "amqp-1.0"
    assert got.entry.message.body == section(VALUE, {"a": [1, 2]})


def client_frame(message: bytes) -> bytes:
    """Return the first transfer frame of link 0, with any payload."""
    return frame(0, Transfer(0, 0, b"1", 0).encoded() + message)


def test_a_1_0_consumer_gets_a_message_published_over_0_9_1(
    client: Client, channel: Channel
) -> None:
    channel.publish(
        "",
        "q",
        b"body",
        Properties(
            headers={"text": "t", "x-own": Long(1), "table": {"a": 1}},
            delivery_mode=2,
            priority=5,
            correlation_id="c",
            reply_to="a b",
            expiration="60000",
            message_id=ID.urn,
            timestamp=utc_datetime(1_700_000_000),
            type="kind",
            app_id="group",
        ),
    )
    client.receiver("/queues/q")
    message = delivered(client)
    assert message.body == b"body"
    assert (message.header.durable, message.header.priority, message.header.ttl) == (True, 5, 60000)
    assert message.annotations == {
        "x-own": 1, "x-basic-type": "kind", "x-exchange": "", "x-routing-key": "q",
    }  # fmt: skip
    assert message.application == {"text": "t"}
    properties = message.properties
    assert (properties.message_id, properties.correlation_id, properties.reply_to) == (
        ID,
        "c",
        "/queues/a%20b",
    )
    assert (properties.creation_time, properties.group_id) == (1_700_000_000_000, "group")


@pytest.mark.parametrize("logged", [False, True])
def test_a_1_0_message_round_trips_byte_for_byte(tmp_path: Path, logged: bool) -> None:
    bare = PROPERTIES.encoded() + section(APPLICATION, APPLICATIONS) + section(DATA, b"body")
    bare += section(FOOTER, {Symbol("signature"): b"\x01"})
    notes = section(ANNOTATIONS, {Symbol("x-opt-a"): UnsignedByte(1)})
    options: dict[str, Any] = {"data": tmp_path} if logged else {}
    message = b""
    with Broker(clock=ManualClock(), **options) as broker:
        broker.connect().channel().declare_queue("q", durable=True)
        client = Client(broker).login()
        client.sender("/queues/q")
        client.send(client_frame(Header(durable=True).encoded() + notes + bare))
        if not logged:
            client.receiver("/queues/q")
            (message,) = client.bodies()
        check_invariants(broker)
    if logged:
        with Broker(clock=ManualClock(), **options) as broker:
            client = Client(broker).login()
            client.receiver("/queues/q")
            (message,) = client.bodies()
    assert message.endswith(bare)
    found = read(message).annotations
    assert (found["x-opt-a"], type(found["x-opt-a"])) == (1, UnsignedByte)


def test_dead_letter_history_becomes_annotations(client: Client, channel: Channel) -> None:
    letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.declare_queue("jobs", durable=True, arguments=letters)
    client.sender("/queues/jobs")
    client.publish(b"1")
    client.receiver("/queues/jobs")
    client.received.clear()
    client.settle(0, Rejected())
    client.receiver("/queues/q", 2)
    letter = delivered(client)
    assert letter.header.first_acquirer is False
    notes = letter.annotations
    (death,) = notes["x-opt-deaths"]
    assert (death["queue"], death["reason"], death["count"]) == ("jobs", "rejected", 1)
    assert death["routing-keys"] == ["jobs"]
    assert notes["x-first-death-queue"] == "jobs"
    client.send_records(Detach(1, closed=True))
    client.publish(b"2", before=section(ANNOTATIONS, notes))
    headers = channel.get("jobs").entry.message.headers
    assert [(row["queue"], row["count"]) for row in headers["x-death"]] == [("jobs", 1)]
    assert not {"x-opt-deaths", "x-exchange", "x-routing-key"} & set(headers)


def test_headers_exchanges_route_1_0_messages(client: Client, channel: Channel) -> None:
    channel.bind_queue("q", "amq.headers", "", {"x-match": "all", "text": "t"})
    client.sender("/exchanges/amq.headers")
    client.publish(b"1", before=section(APPLICATION, APPLICATIONS))
    assert channel.get("q") is not None


@pytest.mark.parametrize(
    ("value", "field"),
    [
        (Timestamp(5000), utc_datetime(5)),
        (ID, ID.urn),
        (Symbol("s"), "s"),
        ({Symbol("a"): [UnsignedLong(1)]}, {"a": [Long(1)]}),
        (None, None),
    ],
)
def test_a_1_0_value_converts_to_a_field_value(value: object, field: object) -> None:
    assert to_field(value) == field


@pytest.mark.parametrize(("text", "kind"), [("a" * 4096, str), ("a" * 4097, bytes), ("\0", bytes)])
def test_a_header_becomes_a_string_unless_it_is_very_long_or_contains_nul(text, kind):
    assert type(from_field(text)) is kind


@pytest.mark.parametrize("subject", [None, "é"], ids=["carried", "read"])
@pytest.mark.parametrize(
    ("header", "mode"), [(None, None), (Header(), None), (Header(False), None), (Header(True), 2)]
)
def test_a_message_is_durable_only_if_its_header_says_so(client, channel, subject, header, mode):
    client.sender("/queues/q")
    encoded = MessageProperties("id", subject=subject).encoded()
    client.publish(b"1", before=(header.encoded() if header else b"") + encoded)
    assert channel.get("q").entry.message.properties.delivery_mode == mode


@pytest.mark.parametrize("name", ["CC", "BCC"])
@pytest.mark.parametrize("value", ["ann@example.org", ["other"]])
def test_an_application_property_named_cc_routes_no_copies(client, channel, name, value):
    channel.declare_queue("other", durable=True)
    client.sender("/queues/q")
    client.publish(b"1", before=section(APPLICATION, {name: value}))
    client.receiver("/queues/q")
    assert delivered(client).application == {name: value}
    assert channel.get("other") is None


@pytest.mark.parametrize("name", ["x-text", Symbol("other"), UnsignedLong(3)])
def test_an_annotation_with_a_reserved_name_is_rejected(client, channel, name):
    client.sender("/queues/q")
    client.publish(b"1", before=section(ANNOTATIONS, {name: 1}))
    assert condition(client.expect(Detach).error) == "amqp:decode-error"


@pytest.mark.parametrize(
    "headers",
    [
        {"x-death": [1]},
        {"x-death": [{"reason": "\xe9"}]},
        {"x-death": "a"},
        {"x-\xe9": 1},
        {"x-death": [{**DEATH, "routing-keys": 5}]},
        {"x-death": [{**DEATH, "count": -1}]},
        {"x-death": [{**DEATH, "count": "many"}]},
        {"x-death": [{**DEATH, "original-expiration": "soon"}]},
    ],
)
def test_a_message_with_odd_headers_arrives(
    client: Client, channel: Channel, headers: dict[str, Any]
) -> None:
    channel.publish("", "q", b"1", Properties(headers=headers, expiration="9999999999"))
    client.receiver("/queues/q")
    assert delivered(client).body == b"1"


@pytest.mark.parametrize(
    "before",
    [
        b"\x00\x53\x72\xc1\x0a\x02\xa3\x03x-a\xe0\x02\x02\x40",
        MessageProperties(message_id=[ID]).encoded(),
        section(ANNOTATIONS, {Symbol("x-opt-deaths"): [1, {"queue": 2}]}),
    ],
    ids=["an array of nulls", "a list as identifier", "odd deaths"],
)
def test_a_message_with_unusual_values_is_persisted(tmp_path: Path, before: bytes) -> None:
    with Broker(clock=ManualClock(), data=tmp_path) as broker:
        broker.connect().channel().declare_queue("q", durable=True)
        client = Client(broker).login()
        client.sender("/queues/q")
        client.publish(b"1", before=Header(durable=True).encoded() + before)
        client.receiver("/queues/q")
        assert delivered(client).body == b"1"


@pytest.mark.parametrize("priority", [300, -1])
def test_a_priority_beyond_one_byte_is_rejected_rather_than_lost(
    client: Client, channel: Channel, priority: int
) -> None:
    client.sender("/queues/q")
    client.publish(b"1", before=section(Header.code, [True, 5]))
    client.publish(b"2", before=section(Header.code, [True, priority]))
    assert condition(client.expect(Detach).error) == "amqp:decode-error"
    assert channel.declare_queue("q", passive=True).message_count == 1


def some_properties(rng: random.Random) -> MessageProperties:
    """Return random properties, including some values that require the slow path."""
    texts = [None, "", "some text", "é", "x" * 300]
    identifiers = [*texts, 7, 1 << 40, UUID(int=5), b"bytes"]
    values: dict[str, Any] = {}
    for name, choices in {
        "message_id": identifiers, "user_id": [None, None, b"guest"], "to": texts, "subject": texts,
        "reply_to": [None, None, "/queues/q"], "correlation_id": identifiers,
        "content_type": [None, "text/plain"], "content_encoding": [None, "gzip"],
        "absolute_expiry_time": [None, 5], "creation_time": [None, 1_700_000_000_000],
        "group_id": texts, "group_sequence": [None, 0, 3, 70_000], "reply_to_group_id": texts,
    }.items():  # fmt: skip
        if rng.random() < 0.4:
            values[name] = rng.choice(choices)
    return MessageProperties(**values)


@pytest.mark.sample(3)
@pytest.mark.parametrize("seed", range(20))
def test_lazily_decoded_properties_equal_eagerly_decoded_ones(seed: int) -> None:
    rng = random.Random(seed)
    headers = [
        b"",
        Header(durable=False).encoded(),
        Header(True, 5).encoded(),
        Header(ttl=5).encoded(),
    ]
    taken = 0
    for _ in range(100):
        head = rng.choice(headers) + some_properties(rng).encoded()
        data = head + section(DATA, b"body")
        found = lazy_properties(data, find_data_body(data)) if find_data_body(data) else None
        if found is not None:
            taken += 1
            expected = to_properties(read(data))
            assert found.sections == expected.sections
            assert found.inspect is expected.inspect
            assert found == expected
    assert taken


@pytest.mark.integration
def test_lazy_decoding_never_accepts_invalid_bytes() -> None:
    rng = random.Random(1)
    good = Header(True, 5).encoded() + MessageProperties("id", subject="s").encoded()
    for _ in range(3000):
        data = bytearray(good + section(DATA, b"body"))
        for _ in range(rng.randint(1, 3)):
            data[rng.randrange(len(data))] = rng.randrange(256)
        start = find_data_body(bytes(data))
        with suppress(SyntaxInvalid):
            found = lazy_properties(bytes(data), start) if start else None
            if found is not None:
                assert found.as_dict() == to_properties(read(bytes(data))).as_dict()
