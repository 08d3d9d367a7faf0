"""The consistent hash exchange."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime, timedelta
from random import Random
from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.common.unix_time import utc_datetime
from minibroker.errors import PreconditionFailed
from minibroker.model.exchanges import Binding
from minibroker.model.exchanges.consistent_hash import Buckets

from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.model.channel import Channel
    from minibroker.model.exchanges import Exchange
    from minibroker.wire.fields import FieldValue, Table

KEYS = [f"order-{number}" for number in range(4_000)]


def spread(exchange: Exchange, matched: Callable[..., list[str]]) -> dict[str, str]:
    """Map each of `KEYS` to its destination."""
    found = {}
    for key in KEYS:
        (found[key],) = matched(exchange, key)
    return found


@pytest.mark.integration
@pytest.mark.semantics(54)
def test_every_message_has_one_destination_and_always_the_same(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    exchange = declare("x-consistent-hash")
    assert matched(exchange, "k") == []
    for name in "abcd":
        bind(exchange, declare(name=name), "1")
    owners = spread(exchange, matched)
    assert spread(exchange, matched) == owners
    assert all(800 < count < 1_200 for count in Counter(owners.values()).values())


def test_the_destination_of_a_key_is_the_same_in_every_process(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    exchange = declare("x-consistent-hash")
    for name in "abcdefgh":
        bind(exchange, declare(name=name), "1")
    assert "".join(matched(exchange, key)[0] for key in KEYS[:24]) == "bfbdaeaegfhfhcgghdahaaeh"


@pytest.mark.semantics(54)
def test_the_binding_key_is_a_weight(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    exchange = declare("x-consistent-hash")
    bind(exchange, declare(name="light"), "1")
    bind(exchange, declare(name="heavy"), "+3")
    counts = Counter(spread(exchange, matched).values())
    assert 2.6 < counts["heavy"] / counts["light"] < 3.4


def test_a_huge_weight_costs_no_more_than_a_small_one(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    exchange = declare("x-consistent-hash")
    bind(exchange, declare(name="light"), "1")
    bind(exchange, declare(name="heavy"), "9" * 15)
    assert matched(exchange, "k") == ["heavy"]


@pytest.mark.integration
def test_a_new_destination_takes_its_share_and_moves_nothing_else(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    exchange = declare("x-consistent-hash")
    for name in "abcdefghi":
        bind(exchange, declare(name=name), "1")
    before = spread(exchange, matched)
    newcomer = declare(name="new")
    bind(exchange, newcomer, "1")
    after = spread(exchange, matched)
    moved = [key for key in KEYS if before[key] != after[key]]
    assert {after[key] for key in moved} == {"new"}
    assert 300 < len(moved) < 500
    exchange.unbind(newcomer, "1", {})
    assert spread(exchange, matched) == before
    check_invariants(exchange)


@pytest.mark.semantics(54)
@pytest.mark.parametrize(
    ("weight", "text"),
    [
        ("0", "The binding key must be greater than 0"),
        ("-1", "The binding key must be greater than 0"),
        ("", 'The binding key must be an integer: <<"">>'),
        ("a", 'The binding key must be an integer: <<"a">>'),
        ("1.5", 'The binding key must be an integer: <<"1.5">>'),
        (" 1", 'The binding key must be an integer: <<" 1">>'),
        ("1_0", 'The binding key must be an integer: <<"1_0">>'),
        ("\N{ARABIC-INDIC DIGIT FIVE}", None),
    ],
)
def test_a_weight_is_a_whole_number_from_1(
    declare: Callable[..., Exchange], weight: str, text: str | None
) -> None:
    exchange = declare("x-consistent-hash")
    with pytest.raises(PreconditionFailed) as caught:
        exchange.bind(Binding(exchange, exchange, weight, {}))
    assert text is None or str(caught.value) == text
    assert not exchange.is_bound


@pytest.fixture
def make_hash_exchange(
    declare: Callable[..., Exchange], bind: Callable[..., bool]
) -> Callable[[Table], Exchange]:
    """Return a factory for consistent hash exchanges with eight destinations."""

    def build(arguments: Table) -> Exchange:
        exchange = declare("x-consistent-hash", arguments)
        for name in "abcdefgh":
            bind(exchange, declare(name=name), "1")
        return exchange

    return build


@pytest.mark.semantics(54)
@pytest.mark.parametrize(
    "value", ["text", 5, True, 1.5, b"bytes", [1, "a"], {"b": 1, "a": 2}, None, "\ud800"]
)
def test_hash_header_hashes_the_value_of_that_header(
    make_hash_exchange: Callable[[Table], Exchange],
    matched: Callable[..., list[str]],
    value: FieldValue,
) -> None:
    exchange = make_hash_exchange({"hash-header": "h"})
    (owner,) = matched(exchange, "k", headers={"h": value})
    assert matched(exchange, "another key", headers={"h": value, "i": 1}) == [owner]
    assert not exchange.routes_by_key


def test_different_header_values_go_to_different_destinations(
    make_hash_exchange: Callable[[Table], Exchange], matched: Callable[..., list[str]]
) -> None:
    exchange = make_hash_exchange({"hash-header": "h"})
    owners = {matched(exchange, "k", headers={"h": number})[0] for number in range(100)}
    assert owners == set("abcdefgh")
    missing = [matched(exchange, key) for key in KEYS[:100]]
    assert missing == missing[:1] * 100


@pytest.mark.semantics(54)
@pytest.mark.parametrize("name", ["message_id", "correlation_id", "timestamp"])
def test_hash_property_hashes_that_property(
    make_hash_exchange: Callable[[Table], Exchange], matched: Callable[..., list[str]], name: str
) -> None:
    exchange = make_hash_exchange({"hash-property": name})
    values = [utc_datetime(number) if name == "timestamp" else str(number) for number in range(100)]
    owners = [matched(exchange, "k", **{name: value})[0] for value in values]
    assert set(owners) == set("abcdefgh")
    assert owners == [matched(exchange, "l", **{name: value})[0] for value in values]


@pytest.mark.semantics(54)
@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (
            {"hash-header": "h", "hash-property": "message_id"},
            "hash-header and hash-property are mutually exclusive",
        ),
        ({"hash-property": "app_id"}, "Unsupported property: app_id"),
        ({"hash-header": 5}, "invalid arg 'hash-header': expected longstr, got signedint"),
    ],
)
def test_invalid_hash_arguments_are_rejected(
    declare: Callable[..., Exchange], arguments: Table, text: str
) -> None:
    with pytest.raises(PreconditionFailed) as caught:
        declare("x-consistent-hash", arguments)
    assert str(caught.value) == text


def test_only_the_first_of_several_keys_is_hashed(
    make_hash_exchange: Callable[[Table], Exchange], matched: Callable[..., list[str]]
) -> None:
    exchange = make_hash_exchange({})
    assert exchange.routes_by_key
    assert [matched(exchange, key, "copy") for key in KEYS[:50]] == [
        matched(exchange, key) for key in KEYS[:50]
    ]


# -- through a channel


NOON = datetime(2026, 11, 23, 12, tzinfo=UTC)


def is_reached(channel: Channel, exchange: str, key: str, **properties: object) -> bool:
    """Publish a message, purge `q`, and return whether the message was in it."""
    channel.publish(exchange, key, b"", Properties().replace(**properties))
    return channel.purge_queue("q") == 1


def counts(channel: Channel, queues: list[str]) -> list[int]:
    """Purge the queues and return their message counts."""
    return [channel.purge_queue(queue) for queue in queues]


HASHES = "x-consistent-hash"
QUEUES = ["q1", "q2", "q3"]


def declare_hash(channel: Channel, weights: list[str], arguments: Table | None = None) -> None:
    channel.declare_exchange("x", HASHES, arguments=arguments)
    for queue, weight in zip(QUEUES, weights, strict=False):
        channel.declare_queue(queue)
        channel.bind_queue(queue, "x", weight)


@pytest.mark.semantics(54)
def test_each_message_goes_to_one_queue_the_same_for_the_same_key(channel: Channel) -> None:
    declare_hash(channel, ["1", "1", "1"])
    for number in range(300):
        channel.publish("x", f"key {number}", b"")
    first = counts(channel, QUEUES)
    assert sum(first) == 300
    assert min(first) > 50
    for number in range(20):
        for _ in range(3):
            channel.publish("x", f"key {number}", b"")
        assert sorted(counts(channel, QUEUES)) == [0, 0, 3]


@pytest.mark.semantics(54)
def test_a_queue_gets_messages_by_the_weight_of_its_binding(channel: Channel) -> None:
    declare_hash(channel, ["1", "2", "7"])
    for number in range(1000):
        channel.publish("x", f"key {number}", b"")
    one, two, seven = counts(channel, QUEUES)
    assert 60 < one < 140
    assert 150 < two < 250
    assert 640 < seven < 760


@pytest.mark.semantics(54)
@pytest.mark.parametrize("key", ["0", "-1", "a", "", "1.5", "1 "])
def test_a_weight_is_an_integer_from_1(channel: Channel, key: str) -> None:
    channel.declare_queue("q")
    channel.declare_exchange("x", HASHES)
    with pytest.raises(PreconditionFailed, match="The binding key must be"):
        channel.bind_queue("q", "x", key)
    assert not is_reached(channel, "x", "k")
    channel.bind_queue("q", "x", "10")
    assert is_reached(channel, "x", "k")


@pytest.mark.semantics(54)
def test_a_header_may_be_hashed_instead_of_the_routing_key(channel: Channel) -> None:
    declare_hash(channel, ["1", "1", "1"], {"hash-header": "customer"})
    for number in range(60):
        channel.publish("x", str(number), b"", Properties(headers={"customer": "ann"}))
    assert sorted(counts(channel, QUEUES)) == [0, 0, 60]
    for number in range(60):
        channel.publish("x", "same", b"", Properties(headers={"customer": str(number)}))
    assert 0 not in counts(channel, QUEUES)


@pytest.mark.semantics(54)
@pytest.mark.parametrize("name", ["message_id", "correlation_id", "timestamp"])
def test_a_property_may_be_hashed_instead_of_the_routing_key(channel: Channel, name: str) -> None:
    declare_hash(channel, ["1", "1", "1"], {"hash-property": name})

    def hashed(number: int) -> Properties:
        value = NOON + timedelta(seconds=number) if name == "timestamp" else str(number)
        return Properties().replace(**{name: value})

    for number in range(60):
        channel.publish("x", str(number), b"", hashed(0))
    assert sorted(counts(channel, QUEUES)) == [0, 0, 60]
    for number in range(60):
        channel.publish("x", "same", b"", hashed(number))
    assert 0 not in counts(channel, QUEUES)


@pytest.mark.semantics(54)
def test_header_plus_property_and_unsupported_properties_are_rejected(
    channel: Channel,
) -> None:
    both = {"hash-header": "customer", "hash-property": "message_id"}
    with pytest.raises(PreconditionFailed, match="mutually exclusive"):
        channel.declare_exchange("x", HASHES, arguments=both)
    with pytest.raises(PreconditionFailed, match="Unsupported property: app_id"):
        channel.declare_exchange("x", HASHES, arguments={"hash-property": "app_id"})
    channel.declare_exchange("x", HASHES)


def test_buckets_stay_in_binding_order(declare: Callable[..., Exchange]) -> None:
    random, exchange, buckets, bindings = Random(1), declare(), Buckets(), []
    for step in range(300):
        if bindings and random.random() < (0.7 if step // 50 % 2 else 0.3):
            buckets.remove(bindings.pop(random.randrange(len(bindings))))
        else:
            bindings.append(Binding(exchange, exchange, random.choice("123"), {}))
            buckets.add(bindings[-1])
        expected = [each for each in bindings for _ in range(int(each.routing_key))]
        assert [*map(buckets.owner, range(buckets.total))] == expected
