"""The headers exchange."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.errors import PreconditionFailed
from minibroker.model.exchanges import Binding
from minibroker.model.message import Message
from minibroker.model.profile import get_profile
from minibroker.wire.amqp import encode_properties
from minibroker.wire.amqp.encoded_properties import EncodedProperties, scan_properties
from minibroker.wire.fields import FarTimestamp
from minibroker.wire.typed_values import RawLongString

from ...fuzz.cost import cost_of
from ...support.header_values import VALUES, matching
from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.model.channel import Channel
    from minibroker.model.exchanges import Exchange
    from minibroker.model.vhost import VHost
    from minibroker.wire.fields import FieldValue, Table


@pytest.mark.semantics(49)
@pytest.mark.parametrize(
    ("arguments", "headers", "does"),
    [
        # all, which is the default
        ({"a": 1, "b": "2"}, {"a": 1, "b": "2", "c": 3}, True),
        ({"a": 1, "b": "2"}, {"a": 1}, False),
        ({"a": 1, "b": "2"}, {"a": 1, "b": "3"}, False),
        ({"x-match": "all", "a": 1}, {"a": 1}, True),
        ({"x-match": "all", "a": 1}, None, False),
        ({"x-match": "all"}, None, True),
        ({}, {"a": 1}, True),
        # any
        ({"x-match": "any", "a": 1, "b": 2}, {"b": 2}, True),
        ({"x-match": "any", "a": 1, "b": 2}, {"b": 1, "a": 2}, False),
        ({"x-match": "any"}, {"a": 1}, False),
        ({"x-match": "any", "a": 1}, None, False),
        # names that start with x-
        ({"x-match": "all", "x-a": 1, "b": 2}, {"b": 2}, True),
        ({"x-match": "any", "x-a": 1, "b": 2}, {"x-a": 1}, False),
        ({"x-match": "all-with-x", "x-a": 1, "b": 2}, {"b": 2}, False),
        ({"x-match": "all-with-x", "x-a": 1, "b": 2}, {"b": 2, "x-a": 1}, True),
        ({"x-match": "any-with-x", "x-a": 1, "b": 2}, {"x-a": 1}, True),
        ({"x-match": "any-with-x", "x-a": 1}, {"x-a": 2}, False),
        ({"x-match": "all-with-x"}, None, True),
        ({"x-match": "any-with-x"}, {"x-match": "any-with-x"}, False),
        # a void value only requires the header to exist
        ({"a": None}, {"a": 5}, True),
        ({"a": None}, {"a": None}, True),
        ({"a": None}, {"b": 5}, False),
        ({"a": 5}, {"a": None}, False),
        ({"x-match": "any", "a": None, "b": 1}, {"a": "x"}, True),
    ],
)
def test_a_binding_requires_all_or_any_of_its_arguments(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
    arguments: Table,
    headers: Table | None,
    *,
    does: bool,
) -> None:
    exchange = declare("headers")
    bind(exchange, declare(name="a"), "the key does not count", arguments)
    assert matched(exchange, "k", headers=headers) == (["a"] if does else [])


@pytest.mark.semantics(49)
@pytest.mark.parametrize("wanted", VALUES)
@pytest.mark.parametrize("version", ["3.10", "3.13", "4.2"])
def test_header_values_are_equal_by_content(
    vhost: VHost,
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
    wanted: str,
    version: str,
) -> None:
    vhost.profile = get_profile(f"rabbitmq-{version}")
    exchange = declare("headers")
    bind(exchange, declare(name="a"), "", {"h": VALUES[wanted]})
    found = {name for name, value in VALUES.items() if matched(exchange, "", headers={"h": value})}
    assert found == matching(wanted, version)


@pytest.mark.semantics(49)
@pytest.mark.parametrize(
    ("wanted", "there", "does"),
    [
        (0, -0.0, True),
        (2**53 + 1, 2.0**53, False),
        (datetime(2026, 11, 23, 12, 0, 0, 999, UTC), datetime(2026, 11, 23, 12, tzinfo=UTC), True),
        (FarTimestamp(10**15), 10**15, True),
        (Decimal("1E+1"), Decimal(10), True),
        (Decimal("-0.5"), -0.5, False),
        (RawLongString(b"\xff"), b"\xff", True),
        (bytearray(b"a"), "a", True),
        ("true", True, False),
        ("undefined", None, False),
        ({"b": ("a",)}, {"b": ["a"]}, True),
        ({"b": ["a"]}, {"b": [b"a"]}, False),
        ({"b": {"c": 1}}, {"b": {"c": "1"}}, False),
    ],
)
def test_header_values_at_the_edges_of_their_types(
    vhost: VHost,
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
    wanted: FieldValue,
    there: FieldValue,
    *,
    does: bool,
) -> None:
    vhost.profile = get_profile("rabbitmq-3.10")
    exchange = declare("headers")
    for one, other in ((wanted, there), (there, wanted)):
        bind(exchange, declare(name="a"), "", {"h": one})
        assert matched(exchange, "", headers={"h": other}) == (["a"] if does or one is None else [])
        exchange.unbind_all(next(iter(exchange.bindings)).destination)


@pytest.mark.semantics(49)
@pytest.mark.parametrize(
    ("mode", "text"),
    [
        ("foo", 'value <<"foo">>; expected all, any, all-with-x, or any-with-x'),
        ("", 'value <<"">>; expected all, any, all-with-x, or any-with-x'),
        (23, "type signedint (value 23); expected longstr"),
        (True, "type bool (value true); expected longstr"),
        (None, "type void (value undefined); expected longstr"),
    ],
)
def test_an_invalid_x_match_is_rejected_and_nothing_is_bound(
    declare: Callable[..., Exchange], mode: FieldValue, text: str
) -> None:
    exchange = declare("headers")
    with pytest.raises(PreconditionFailed) as caught:
        exchange.bind(Binding(exchange, exchange, "", {"x-match": mode, "a": 1}))
    assert str(caught.value) == f"Invalid x-match field {text}"
    assert not exchange.is_bound
    check_invariants(exchange)


def test_destinations_come_once_per_binding_and_not_per_key(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    exchange, a, b = declare("headers"), declare(name="a"), declare(name="b")
    bind(exchange, b, "", {"n": 1})
    bind(exchange, a, "", {"n": 1})
    bind(exchange, b, "k", {"n": 1})
    assert matched(exchange, "k", "l", headers={"n": 1}) == ["b", "a", "b"]


# -- through a channel


NOON = datetime(2026, 11, 23, 12, tzinfo=UTC)


def is_reached(channel: Channel, exchange: str, key: str, **properties: object) -> bool:
    """Publish a message, purge `q`, and return whether the message was in it."""
    channel.publish(exchange, key, b"", Properties().replace(**properties))
    return channel.purge_queue("q") == 1


def matches(channel: Channel, arguments: Table, headers: Table | None) -> bool:
    """Return whether a binding with `arguments` matches a message with `headers`."""
    channel.declare_queue("q")
    channel.bind_queue("q", "amq.headers", "", arguments)
    found = is_reached(channel, "amq.headers", "any key", headers=headers)
    channel.unbind_queue("q", "amq.headers", "", arguments)
    return found


@pytest.mark.semantics(49)
@pytest.mark.parametrize("mode", [{}, {"x-match": "all"}])
def test_all_headers_of_a_binding_must_match_by_default(channel: Channel, mode: Table) -> None:
    wanted: Table = {**mode, "a": 1, "b": "x"}
    assert matches(channel, wanted, {"a": 1, "b": "x"})
    assert matches(channel, wanted, {"a": 1, "b": "x", "c": 5})
    assert not matches(channel, wanted, {"a": 1})
    assert not matches(channel, wanted, {"a": 1, "b": "y"})
    assert not matches(channel, wanted, {})
    assert not matches(channel, wanted, None)


@pytest.mark.semantics(49)
def test_one_header_is_enough_with_x_match_any(channel: Channel) -> None:
    wanted: Table = {"x-match": "any", "a": 1, "b": "x"}
    assert matches(channel, wanted, {"a": 1})
    assert matches(channel, wanted, {"a": 2, "b": "x"})
    assert not matches(channel, wanted, {"a": 2, "c": "x"})
    assert not matches(channel, wanted, None)


@pytest.mark.semantics(49)
def test_x_prefixed_names_count_only_in_the_with_x_modes(channel: Channel) -> None:
    for mode in ("all", "any"):
        plain: Table = {"x-match": mode, "a": 1, "x-b": 2}
        assert matches(channel, plain, {"a": 1})
        assert not matches(channel, plain, {"x-b": 2})
    assert matches(channel, {"x-match": "all-with-x", "a": 1, "x-b": 2}, {"a": 1, "x-b": 2})
    assert not matches(channel, {"x-match": "all-with-x", "a": 1, "x-b": 2}, {"a": 1})
    assert matches(channel, {"x-match": "any-with-x", "a": 1, "x-b": 2}, {"x-b": 2})
    assert not matches(channel, {"x-match": "any-with-x", "x-b": 2}, {"x-b": 3})


@pytest.mark.semantics(49)
@pytest.mark.parametrize(
    ("value", "text"),
    [
        (
            "some",
            'Invalid x-match field value <<"some">>; expected all, any, all-with-x, or any-with-x',
        ),
        (5, "Invalid x-match field type signedint (value 5); expected longstr"),
        (True, "Invalid x-match field type bool (value true); expected longstr"),
        (None, "Invalid x-match field type void (value undefined); expected longstr"),
    ],
)
def test_binding_with_an_unknown_x_match_is_rejected(
    channel: Channel, value: FieldValue, text: str
) -> None:
    channel.declare_queue("q")
    with pytest.raises(PreconditionFailed) as caught:
        channel.bind_queue("q", "amq.headers", "", {"x-match": value})
    assert str(caught.value) == text
    with pytest.raises(PreconditionFailed):
        channel.bind_exchange("amq.direct", "amq.match", "", {"x-match": value})
    channel.bind_queue("q", "amq.direct", "", {"x-match": value})  # ignored by a direct exchange


SAME: list[tuple[FieldValue, FieldValue]] = [
    (1, 1),
    ("1", "1"),
    (1.5, 1.5),
    (True, True),
    (b"a", b"a"),
    ("a", b"a"),
    ([NOON], [NOON + timedelta(milliseconds=999)]),
    ([1, "a"], (1, "a")),
    ({"a": [None]}, {"a": [None]}),
    (Decimal("1.5"), Decimal("1.5")),
]
OTHER: list[tuple[FieldValue, FieldValue]] = [
    (1, 1.0),
    (1, "1"),
    ("1", 1),
    (1, True),
    (False, 0),
    (["a"], [b"a"]),
    (1, None),
    ([1], [1, 2]),
    ([1], ["1"]),
    ({"a": 1}, {"a": True}),
    (NOON, NOON + timedelta(seconds=1)),
]


@pytest.mark.semantics(49)
def test_values_are_the_same_when_their_content_is(channel: Channel) -> None:
    for mode in ("all", "any"):
        for wanted, there in SAME:
            assert matches(channel, {"x-match": mode, "h": wanted}, {"h": there})
        for wanted, there in OTHER:
            assert not matches(channel, {"x-match": mode, "h": wanted}, {"h": there})


@pytest.mark.semantics(49)
@pytest.mark.parametrize("mode", ["all", "any"])
def test_a_void_value_only_requires_the_header_to_be_present(channel: Channel, mode: str) -> None:
    wanted = {"x-match": mode, "h": None}
    values: list[FieldValue] = [1, "", False, None, []]
    for there in values:
        assert matches(channel, wanted, {"h": there})
    assert not matches(channel, wanted, {"g": None})
    assert not matches(channel, wanted, None)


@pytest.mark.semantics(49)
def test_a_binding_without_headers_matches_everything_or_nothing(channel: Channel) -> None:
    headers: list[Table | None] = [{"a": 1}, {}, None]
    for each in headers:
        assert matches(channel, {}, each)
        assert matches(channel, {"x-match": "all"}, each)
        assert matches(channel, {"x-match": "all", "x-only": 1}, each)
        assert not matches(channel, {"x-match": "any"}, each)
        assert not matches(channel, {"x-match": "any", "x-only": 1}, {"x-only": 1})


@pytest.mark.semantics(49)
def test_a_headers_exchange_ignores_the_routing_key(channel: Channel) -> None:
    channel.declare_queue("q")
    channel.bind_queue("q", "amq.match", "k", {"a": 1})
    assert is_reached(channel, "amq.match", "other", headers={"a": 1})
    assert not is_reached(channel, "amq.match", "k", headers={"a": 2})
    assert is_reached(channel, "amq.match", "k", headers={"a": 1})


def test_a_large_header_is_converted_once_for_all_bindings(channel: Channel) -> None:
    channel.declare_queue("q")
    for number in range(200):
        channel.bind_queue("q", "amq.match", "", {"a": [number]})
    properties = Properties(headers={"a": list(range(1000))})
    assert cost_of(channel.publish, "amq.match", "", b"", properties).steps < 100_000


@pytest.mark.parametrize("version", [pytest.param("3.10", marks=pytest.mark.integration), "4.2"])
def test_the_index_and_the_route_cache_agree_with_a_scan(channel: Channel, version: str) -> None:
    random, vhost = Random(1), channel.vhost
    vhost.profile = get_profile(f"rabbitmq-{version}")
    channel.declare_exchange("x", "headers")
    exchange, bound = vhost.exchanges["x"], []

    def kinds(most: int) -> dict[str, str]:
        names = random.sample(["a", "b", "c", "x-d"], random.randint(0, most))
        usual = ["void", "signedint", "longstr"]
        return {name: random.choice(random.choice([usual, list(VALUES)])) for name in names}

    def is_match(mode: str, wanted: dict[str, str], sent: dict[str, str]) -> bool:
        return (all if "all" in mode else any)(
            sent.get(name) in matching(kind, version)
            for name, kind in wanted.items()
            if mode.endswith("-x") or name != "x-d"
        )

    for queue in map(str, range(120)):
        mode, wanted = random.choice(["all", "any", "all-with-x", "any-with-x"]), kinds(3)
        channel.declare_queue(queue)
        arguments = {name: VALUES[kind] for name, kind in wanted.items()}
        channel.bind_queue(queue, "x", "", {"x-match": mode, **arguments})
        bound.append((queue, mode, wanted))
        if random.random() < 0.6:
            channel.delete_queue(bound.pop(random.randrange(len(bound)))[0])
        for sent in [kinds(4) for _ in range(3)]:
            expected = [name for name, *rule in bound if is_match(*rule, sent)]
            headers = {name: VALUES[kind] for name, kind in sent.items()}
            plain = Properties("a/b", "c", headers or None, message_id="m")
            encoded = scan_properties(encode_properties(plain))
            for properties in (plain, encoded) * 2:
                routed = vhost.router.route(exchange, Message("x", "", properties, b""))
                assert [each.name for each in routed] == expected
            assert type(encoded) is EncodedProperties
    for queue, _, _ in bound:
        channel.delete_queue(queue)
    check_invariants(exchange)


def test_nan_matches_nothing(channel: Channel) -> None:
    table = {"h": float("nan")}
    assert not matches(channel, table, table)


def test_an_invalid_header_is_an_error_only_if_it_is_compared(
    declare: Callable[..., Exchange], bind: Callable[..., bool], matched: Callable[..., list[str]]
) -> None:
    exchange = declare("headers")
    bind(exchange, declare(name="a"), "", {"x-match": "any", "a": 1, "b": 2})
    assert matched(exchange, headers={"a": 1, "b": set()}) == ["a"]
    with pytest.raises(TypeError, match="not a valid AMQP field value"):
        matched(exchange, headers={"b": set()})
