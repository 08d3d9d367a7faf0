"""Encoding and decoding of message records and their store references."""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.model.message import Death, ExtendedMessage, Message
from minibroker.storage.journal import messages
from minibroker.storage.journal.messages import Encoder, SharedMessage
from minibroker.storage.segments import record
from minibroker.wire.amqp import encode_properties_cached
from minibroker.wire.amqp1.sections import AMQP1Properties
from minibroker.wire.properties import Properties

from ...broker.restarts import PERSISTENT, persistent
from ...wire.amqp.strategies import NEAR_MOMENTS, SIMPLE, properties, tables
from .items import item

if TYPE_CHECKING:
    from minibroker.storage.journal.messages import Item

SHORT = st.text(max_size=20)
ANY = properties(tables(SIMPLE), NEAR_MOMENTS, SHORT)
DEATHS = st.builds(
    Death,
    queue=SHORT,
    reason=st.sampled_from(("expired", "rejected")),
    exchange=SHORT,
    routing_keys=st.lists(SHORT, max_size=2).map(tuple),
    time=st.none() | st.integers(0, 2**40),
    original_expiration=st.none() | SHORT,
    count=st.integers(1, 2**40),
)
PLAIN = st.builds(Message, SHORT, SHORT, ANY, st.binary(max_size=50))
MARKED = st.builds(
    ExtendedMessage,
    SHORT,
    SHORT,
    ANY,
    st.binary(max_size=50),
    st.none() | st.integers(0, 10**12),
    st.lists(SHORT, max_size=2).map(tuple),
    st.lists(DEATHS, max_size=2).map(tuple),
)
STORE_REFS = st.lists(
    st.tuples(st.integers(1, 2**32 - 1), st.integers(0, 2**63), st.none() | st.integers(1, 2**50)),
    min_size=1,
    max_size=4,
    unique_by=lambda ref: ref[0],
)


def decode(payload: bytes, position: int, store_id: int) -> SimpleNamespace:
    message, refs = messages.decode(payload, position)
    seq, time = messages.find_store_ref(refs, store_id)
    return SimpleNamespace(message=message, seq=seq, time=time)


def records(*items: Item, position: int = 100, threshold: int | None = None) -> list[bytes]:
    """Encode items, check the encoder's totals, and return the record payloads."""
    parts, entries, weight, _ = Encoder(threshold).encode(list(items), position)
    data = b"".join(parts)
    scanned = list(record.scan(data))
    assert sum(record.HEADER_SIZE + len(payload) for _, _, payload in scanned) == len(data)
    message_items = [item for item in items if type(item) is not tuple]
    refs = [len(each.entries) if isinstance(each, SharedMessage) else 1 for each in message_items]
    assert entries == sum(refs)
    shares = [
        each.message.stored_size * count for each, count in zip(message_items, refs, strict=True)
    ]
    assert weight == sum(shares)
    return [payload for _, _, payload in scanned]


def same(first: Message, second: Message) -> bool:
    """Return whether two messages are equal in all persisted fields."""
    deaths = [[vars_of(death) for death in each.deaths] for each in (first, second)]
    return (
        deaths[0] == deaths[1]
        and encode_properties_cached(first.properties)
        == encode_properties_cached(second.properties)
        and all(
            getattr(first, name) == getattr(second, name)
            for name in ("exchange", "routing_key", "body", "ttl", "extra_keys")
        )
    )


def vars_of(death: Death) -> list[Any]:
    return [getattr(death, name) for name in Death.__slots__]


@given(message=PLAIN | MARKED, refs=STORE_REFS, threshold=st.none() | st.integers(0, 30))
def test_any_message_round_trips_for_each_of_its_stores(
    message: Message, refs: list[tuple[int, int, int | None]], threshold: int | None
) -> None:
    entries = [item(ref, seq, message=message, expires=time) for ref, seq, time in refs]
    message_items: Any = entries[0] if len(entries) == 1 else SharedMessage(message, list(entries))
    (payload,) = records(message_items, threshold=threshold)
    assert message.position == 100
    for ref, seq, time in refs:
        read = decode(payload, 100, ref)
        assert same(read.message, message)
        assert type(read.message) is type(message)
        assert (read.seq, read.time) == (seq, time or 0)
        assert (read.message.position, read.message.stored_size) == (100, message.stored_size)


def test_messages_with_similar_prefixes_keep_their_differences() -> None:
    first = [item(1, number, b"%d" % number) for number in range(3)]
    second = [item(1, 3, message=Message("other", "key", PERSISTENT, b"x"))]
    third = [item(1, 4, message=Message("other", "other", PERSISTENT, b"y"))]
    found = [decode(each, 0, 1) for each in records(*first, *second, *third, *first[:1])]
    assert [each.message.body for each in found] == [b"0", b"1", b"2", b"x", b"y", b"0"]
    names = [(each.message.exchange, each.message.routing_key) for each in found]
    assert names[2:] == [("exchange", "key"), ("other", "key"), ("other", "other"), names[0]]


def test_unencoded_properties_are_not_mistaken_for_each_other() -> None:
    message_ids = ["a", "b", "b", "c"]
    items = [item(1, seq, message_id=each) for seq, each in enumerate(message_ids)]
    for each in items:
        each.message.exchange, each.message.routing_key = "x", "k"
        assert each.message.properties.encoded is None
    found = [decode(each, 0, 1).message.properties.message_id for each in records(*items)]
    assert found == message_ids


def test_messages_with_equal_properties_keep_their_own_amqp_1_sections() -> None:
    shared, sections = persistent(), [b"first", b"second", b"second", b"third"]
    encode_properties_cached(shared)
    items = [
        item(1, seq, message=Message("x", "k", AMQP1Properties.of(shared, each), b""))
        for seq, each in enumerate(sections)
    ]
    assert [decode(each, 0, 1).message.properties.sections for each in records(*items)] == sections


def test_other_records_keep_their_order_between_messages() -> None:
    first, second = item(1, 1), item(1, 2)
    payloads = records(first, (7, b"a fact"), second, (8, b""))
    assert payloads[1] == b"a fact"
    assert payloads[3] == b""
    assert second.message.position > first.message.position


def test_large_bodies_are_compressed_if_that_makes_them_smaller() -> None:
    small, large, noise = bytes(99), bytes(100), bytes(range(256))
    payloads = records(item(1, 1, small), item(1, 2, large), item(1, 3, noise), threshold=100)
    sizes = [len(payload) for payload in payloads]
    assert sizes[1] < sizes[0]
    assert sizes[2] > 256
    found = [decode(payload, 0, 1).message.body for payload in payloads]
    assert found == [small, large, noise]


def test_shares_of_a_message_add_up_to_its_record_size() -> None:
    message = Message("", "q", PERSISTENT, bytes(1000))
    entries = [item(ref, 1, message=message) for ref in (1, 2, 3)]
    (payload,) = records(SharedMessage(message, list(entries)))
    assert message.stored_size == (record.HEADER_SIZE + len(payload)) // 3


def test_decoding_for_an_unreferenced_store_is_rejected() -> None:
    (payload,) = records(item(1, 1))
    with pytest.raises(ValueError, match="no entry for store ID 2"):
        decode(payload, 0, 2)


def test_prefix_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(messages, "PREFIX_CACHE_SIZE", 3)
    messages._decoded_prefixes.clear()
    encoder = Encoder()
    for number in range(10):
        message = Message("", f"k{number}", PERSISTENT, b"")
        parts, *_ = encoder.encode([item(1, number, message=message)], 0)
        (_, _, payload) = next(record.scan(b"".join(parts)))
        assert decode(payload, 0, 1).message.routing_key == f"k{number}"
        assert len(messages._decoded_prefixes) <= 3


def test_long_prefix_is_not_cached() -> None:
    encoder = Encoder()
    messages._decoded_prefixes.clear()
    large = Properties(headers={"trace": "x" * 2000})
    parts, *_ = encoder.encode([item(1, 1, message=Message("", "q", large, b"m"))], 100)
    payload = b"".join(parts)[record.HEADER_SIZE :]
    assert decode(payload, 100, 1).message.properties == large
    assert not messages._decoded_prefixes


def test_decoded_messages_with_the_same_prefix_share_their_properties() -> None:
    payloads = records(item(1, 1, b"a", app_id="x"), item(1, 2, b"b", app_id="x"))
    first, second = (decode(payload, 0, 1).message for payload in payloads)
    assert first.properties is second.properties
    assert first.properties.encoded == encode_properties_cached(persistent(app_id="x"))


def test_properties_are_encoded_once_and_unencodable_values_are_rejected() -> None:
    properties = Properties(app_id="x")
    assert encode_properties_cached(properties) is encode_properties_cached(properties)
    with pytest.raises(ValueError, match="x-big"):
        encode_properties_cached(Properties(headers={"x-big": 1 << 70}))
