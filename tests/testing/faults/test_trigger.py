"""When faults happen, and which things count."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING
from unittest.mock import ANY

import pytest

from minibroker.testing.faults import Case
from minibroker.testing.faults.trigger import Filters, Trigger, checked_kind, is_of

if TYPE_CHECKING:
    from minibroker.model.connection import Connection
    from minibroker.testing import TestBroker


@pytest.fixture
def connection(broker: TestBroker) -> Connection:
    made = broker.connect()
    made.name = "connection 7 (orders)"
    return made


@pytest.fixture
def case(connection: Connection) -> Case:
    return Case("publish", connection, None, "x", "key", ("a", "b"))


def hits(trigger: Trigger, case: Case, count: int = 10) -> list[int]:
    """Which of so many are hit."""
    return [number for number in range(1, count + 1) if trigger.hits(case)]


def test_a_trigger_is_hit_at_the_first_or_from_it_on_or_every_so_often(case: Case) -> None:
    filters = Filters()
    assert hits(Trigger("publish", filters), case) == [1]
    assert hits(Trigger("publish", filters, first=3), case) == [3]
    assert hits(Trigger("publish", filters, first=3, every=3), case) == [3, 6, 9]
    assert hits(Trigger("publish", filters, every=1), case) == list(range(1, 11))
    assert hits(Trigger("publish", filters, first=2, every=1, left=3), case) == [2, 3, 4]
    assert hits(Trigger("publish", filters, first=2, every=4, left=2), case) == [2, 6]


def test_chances_are_the_same_for_the_same_seed(case: Case) -> None:
    def some(seed: int) -> list[int]:
        trigger = Trigger("publish", Filters(), every=1, chance=0.3, generator=Random(seed))
        return hits(trigger, case, 1000)

    assert some(7) == some(7)
    assert some(7) != some(8)
    assert 200 < len(some(7)) < 400


@pytest.mark.parametrize(
    "filters",
    [
        Filters(),
        Filters(exchange="x"),
        Filters(queue="a"),
        Filters(queue="b", routing_key="key"),
        Filters(routing_key=lambda key: key.startswith("k")),
        Filters(connection="connection 7"),
        Filters(connection="orders"),
        Filters(connection="connection 7 (orders)"),
        Filters(vhost="/"),
        Filters(exchange=ANY, queue=ANY, routing_key=ANY, connection=ANY, vhost=ANY),
    ],
)
def test_a_filter_accepts_what_is_as_described(filters: Filters, case: Case) -> None:
    assert not filters.misses(case)


@pytest.mark.parametrize(
    "filters",
    [
        Filters(exchange=""),
        Filters(queue="c"),
        Filters(queue="a", routing_key="other"),
        Filters(routing_key=lambda key: key.startswith("x")),
        Filters(connection="connection"),
        Filters(connection="connection 71"),
        Filters(vhost="other"),
    ],
)
def test_a_filter_leaves_the_rest_alone_and_uncounted(filters: Filters, case: Case) -> None:
    assert filters.misses(case)
    trigger = Trigger("publish", filters)
    assert hits(trigger, case) == []
    assert trigger.seen == 0


def test_a_connection_is_itself_and_no_other(broker: TestBroker, connection: Connection) -> None:
    assert is_of(connection, connection)
    assert not is_of(broker.connect(), connection)


def test_a_filter_by_what_a_thing_does_not_have_is_refused() -> None:
    with pytest.raises(ValueError, match="a connect has no queue"):
        Filters(queue="q").check("connect")
    with pytest.raises(ValueError, match="a declare has no routing_key"):
        Filters(routing_key="q").check("declare")
    with pytest.raises(ValueError, match="a requeue has no exchange"):
        Filters(exchange="q").check("requeue")
    Filters("x", "q", "key", "connection 1").check("publish")


def test_only_what_there_is_can_be_waited_for() -> None:
    assert checked_kind("publish") == "publish"
    with pytest.raises(ValueError, match=r"^'publishes' is nothing .* publish, delivery, ack"):
        checked_kind("publishes")
