"""Binding behaviour common to all exchange types: identity, order and the reverse index."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import CommandInvalid, PreconditionFailed
from minibroker.model.exchanges import TYPES, Binding, ExchangeDeclaration, create
from minibroker.model.exchanges.exchange import canonical
from minibroker.model.message import Message
from minibroker.model.profile import get_profile
from minibroker.model.vhost import SourceIndex, VHost
from minibroker.wire.properties import Properties

from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.model.exchanges import Exchange
    from minibroker.wire.fields import FieldValue

ALL_TYPES = ("direct", "fanout", "topic", "headers", "x-consistent-hash", "x-delayed-message")
NOON = datetime(2026, 11, 23, 12, tzinfo=UTC)


@pytest.fixture(params=ALL_TYPES)
def exchange(request: pytest.FixtureRequest, declare: Callable[..., Exchange]) -> Exchange:
    """Declare an exchange of each type."""
    return declare(request.param, {"x-delayed-type": "topic"})


@pytest.mark.semantics(40)
def test_the_same_binding_twice_is_one_binding(
    exchange: Exchange, declare: Callable[..., Exchange], bind: Callable[..., bool]
) -> None:
    a = declare(name="a")
    assert bind(exchange, a, "1", {"n": 1})
    assert not bind(exchange, a, "1", {"n": 1})
    assert len(exchange.bindings) == 1


@pytest.mark.semantics(40)
def test_another_key_or_another_argument_is_another_binding(
    exchange: Exchange, declare: Callable[..., Exchange], bind: Callable[..., bool]
) -> None:
    a, b = declare(name="a"), declare(name="a")
    assert bind(exchange, a, "1")
    assert bind(exchange, a, "2")
    assert bind(exchange, a, "1", {"n": 1})
    assert bind(exchange, a, "1", {"n": "1"})
    assert bind(exchange, b, "1")
    assert len(exchange.bindings) == 5


def test_bindings_are_listed_in_the_order_they_were_made(
    exchange: Exchange, declare: Callable[..., Exchange], bind: Callable[..., bool]
) -> None:
    destinations = [declare(name=name) for name in "cab"]
    for destination in destinations:
        bind(exchange, destination, "1")
    assert [binding.destination for binding in exchange.bindings] == destinations
    assert "3 bindings" in repr(exchange)


def test_unbinding_removes_that_binding_only(
    exchange: Exchange,
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    a, b = declare(name="a"), declare(name="b")
    bind(exchange, a, "1")
    bind(exchange, a, "1", {"n": 1})
    bind(exchange, b, "1", {"n": 1})
    assert exchange.unbind(a, "1", {"n": 1})
    check_invariants(exchange)
    assert exchange.unbind(b, "1", {"n": 1})
    check_invariants(exchange)
    assert [binding.destination for binding in exchange.bindings] == [a]
    assert matched(exchange, "1") == ["a"]


@pytest.mark.semantics(37)
def test_removing_a_missing_binding_is_no_error(
    exchange: Exchange, declare: Callable[..., Exchange], bind: Callable[..., bool]
) -> None:
    a = declare(name="a")
    assert not exchange.unbind(a, "1", {})
    bind(exchange, a, "1")
    assert not exchange.unbind(a, "2", {})
    assert not exchange.unbind(a, "1", {"n": 1})
    assert exchange.is_bound


def test_removing_a_destination_removes_all_its_bindings(
    exchange: Exchange,
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    a, b = declare(name="a"), declare(name="b")
    for key in ("1", "2", "3"):
        bind(exchange, a, key)
    bind(exchange, b, "1")
    assert exchange.unbind_all(a) == 3
    check_invariants(exchange)
    assert matched(exchange, "1") == ["b"]
    assert exchange.unbind_all(a) == 0
    assert exchange.unbind_all(b) == 1
    check_invariants(exchange)
    assert not exchange.is_bound
    assert matched(exchange, "1") == []


def test_an_exchange_finds_bindings_by_identity_and_by_destination(
    exchange: Exchange, declare: Callable[..., Exchange], bind: Callable[..., bool]
) -> None:
    a, b = declare(name="a"), declare(name="a")
    bind(exchange, a, "1", {"n": 1})
    bind(exchange, a, "2")
    assert exchange.find(a, "1", {"n": 1})
    assert exchange.find(a, "2", {})
    assert not exchange.find(a, "1", {})
    assert not exchange.find(a, "1", {"n": "1"})
    assert not exchange.find(b, "2", {})
    assert exchange.has_binding_to(a)
    assert not exchange.has_binding_to(b)
    exchange.unbind(a, "2", {})
    assert not exchange.find(a, "2", {})
    assert exchange.has_binding_to(a)
    exchange.unbind_all(a)
    assert not exchange.find(a, "1", {"n": 1})
    assert not exchange.has_binding_to(a)


def test_a_binding_added_again_is_last_in_order(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    for kind in ("direct", "fanout", "topic", "headers"):
        exchange, a, b = declare(kind), declare(name="a"), declare(name="b")
        bind(exchange, a, "k")
        bind(exchange, b, "k")
        exchange.unbind(a, "k", {})
        bind(exchange, a, "k")
        assert matched(exchange, "k") == ["b", "a"]


def test_an_exchange_holds_nothing_unless_its_type_does(
    exchange: Exchange, matched: Callable[..., list[str]]
) -> None:
    exchange.delete()
    assert matched(exchange, "1") == []


def test_the_alternate_exchange_is_the_argument_until_a_policy_says_otherwise(
    declare: Callable[..., Exchange],
) -> None:
    assert declare("direct").alternate is None
    assert declare("direct", {"alternate-exchange": "other"}).alternate == "other"
    with pytest.raises(PreconditionFailed, match="for arg 'alternate-exchange'"):
        declare("direct", {"alternate-exchange": 5})


def test_a_declaration_is_of_a_plain_direct_exchange_by_default() -> None:
    plain = ExchangeDeclaration("x")
    assert (plain.type, plain.durable, plain.auto_delete, plain.internal) == (
        ("direct", False, False, False)
    )
    assert plain.arguments == {}


def test_unencodable_arguments_are_rejected_without_side_effects(
    declare: Callable[..., Exchange],
) -> None:
    exchange = declare("headers")
    with pytest.raises(TypeError, match="object"):
        Binding(exchange, exchange, "", {"n": object()})  # type: ignore[dict-item]  # invalid
    assert not exchange.is_bound


EQUAL: list[tuple[FieldValue, FieldValue]] = [
    ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
    ([1, "a", {"b": [None]}], (1, "a", {"b": (None,)})),
    (b"a", bytearray(b"a")),
    (NOON, NOON + timedelta(milliseconds=3)),
    (float("nan"), float("nan")),
]
DIFFERENT: list[tuple[FieldValue, FieldValue]] = [
    (1, "1"),
    (1, True),
    (1, 1.0),
    (1, Decimal(1)),
    ("a", b"a"),
    ([1, 2], [2, 1]),
    ({"a": 1}, {"a": True}),
    ({"a": 1}, {"b": 1}),
    ({}, []),
    (None, False),
    (NOON, NOON + timedelta(seconds=1)),
]


@pytest.mark.parametrize(("one", "other"), EQUAL)
def test_equal_field_values_have_one_canonical_form(one: FieldValue, other: FieldValue) -> None:
    assert canonical(one) == canonical(other)
    assert hash(canonical(one)) == hash(canonical(other))


@pytest.mark.parametrize(("one", "other"), DIFFERENT)
def test_values_of_different_amqp_types_are_different(one: FieldValue, other: FieldValue) -> None:
    assert canonical(one) != canonical(other)


@pytest.mark.sample(2)
@pytest.mark.integration
def test_ten_thousand_bindings_to_one_destination_are_removed_singly_or_at_once(
    exchange: Exchange, declare: Callable[..., Exchange]
) -> None:
    a = declare(name="a")
    for number in range(1, 10_001):
        exchange.bind(Binding(exchange, a, str(number), {}))
    check_invariants(exchange)
    for number in range(1, 5_001):
        assert exchange.unbind(a, str(number), {})
    assert exchange.unbind_all(a) == 5_000
    check_invariants(exchange)


MESSAGE = Message("x", "1", Properties(), b"")


@pytest.mark.parametrize("kind", ["direct", "topic", "fanout", "headers", "x-consistent-hash"])
@pytest.mark.parametrize(
    "ask",
    [
        lambda binding: binding.source.match(MESSAGE, ("1",)),
        lambda binding: binding.source.has_binding_to(binding.destination),
        lambda binding: binding.source.find(binding.destination, "1", {}),
        lambda binding: binding.source.unbind(binding.destination, "1", {}),
        lambda binding: binding.source.unbind_all(binding.destination),
        lambda binding: list(binding.source.bindings),
        lambda binding: binding.source.is_bound,
        lambda binding: not binding.source.bind(binding),
    ],
    ids=["match", "has_binding_to", "find", "unbind", "unbind_all", "bindings", "is_bound", "bind"],
)
def test_lazy_bindings_are_loaded_by_any_first_access(
    declare: Callable[..., Exchange], kind: str, ask: Callable[[Binding], object]
) -> None:
    binding = Binding(declare(kind), declare("fanout", name="end"), "1", {})
    binding.source.bind_lazily(iter([binding]))
    assert ask(binding)
    check_invariants(binding.source)


# -- the reverse index


@pytest.fixture
def table(declare: Callable[..., Exchange]) -> dict[str, Exchange]:
    return {name: declare("direct", name=name) for name in ("a", "b", "end", "other")}


@pytest.mark.parametrize("asked_before", [False, True])
def test_the_source_index_tracks_binds_and_unbinds(
    table: dict[str, Exchange], bind: Callable[..., bool], asked_before: bool
) -> None:
    a, b, end, other = table.values()
    sources = SourceIndex(table)
    if asked_before:
        assert sources.pop(end) == set()
    for source, destination, key in ((a, end, "1"), (a, end, "2"), (b, end, "1"), (b, other, "1")):
        bind(source, destination, key)
        sources.on_bind(source, destination)
    a.unbind(end, "2", {})
    sources.on_unbind(a, end)
    check_invariants(sources)
    b.unbind(other, "1", {})
    sources.on_unbind(b, other)
    check_invariants(sources)
    assert sources.pop(other) == set()
    assert sources.pop(end) == {a, b}


@pytest.mark.parametrize("asked_before", [False, True])
def test_a_removed_exchange_leaves_the_source_index(
    table: dict[str, Exchange], bind: Callable[..., bool], asked_before: bool
) -> None:
    a, b, end, _ = table.values()
    sources = SourceIndex(table)
    if asked_before:
        assert sources.pop(end) == set()
    for source in (a, b):
        bind(source, end)
        sources.on_bind(source, end)
    sources.remove(a)
    del table["a"]
    assert sources.pop(end) == {b}


# -- creating an exchange


def test_every_type_makes_an_exchange_of_that_type(vhost: VHost) -> None:
    for name in TYPES:
        arguments = {"x-delayed-type": "fanout"}
        declaration = ExchangeDeclaration(
            "x", name, durable=True, auto_delete=True, internal=True, arguments=arguments
        )
        exchange = create(declaration, vhost)
        assert exchange.type == name
        assert exchange.name == "x"
        assert (exchange.durable, exchange.auto_delete, exchange.internal) == (True, True, True)
        assert exchange.arguments == arguments
        check_invariants(exchange)


@pytest.mark.semantics(42)
def test_an_unknown_type_is_rejected_with_the_profiles_error(
    vhost: VHost,
) -> None:
    for profile, error in (
        ("rabbitmq-3.10", CommandInvalid),
        ("rabbitmq-3.13", PreconditionFailed),
        ("rabbitmq-4.3", PreconditionFailed),
    ):
        vhost.profile = get_profile(profile)
        with pytest.raises(error) as caught:
            create(ExchangeDeclaration("x", "no-such"), vhost)
        assert str(caught.value) == "unknown exchange type 'no-such'"
