"""Reconstructing deaths from `x-death` headers: all of them, and none twice."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from minibroker import Properties
from minibroker.model.message import Message
from minibroker.testing.real.dead_letters import Arrival, reconstruct_deaths

Row = tuple[str, str, int]


def row(queue: str, reason: str, count: int) -> dict[str, Any]:
    return {
        "queue": queue, "reason": reason, "count": count, "exchange": "e", "routing-keys": ["k"],
        "time": datetime(2026, 1, 1, tzinfo=UTC),
    }  # fmt: skip


def arrival(queue: str, *rows: Row, body: bytes = b"1") -> Arrival:
    headers: dict[str, Any] = {"mine": 1}
    if rows:
        headers |= {"x-death": [row(*each) for each in rows], "x-first-death-queue": rows[-1][0]}
    return Arrival(queue, Message("", queue, Properties(headers=headers), body))


def deaths(*arrivals: Arrival) -> list[tuple[str, str, tuple[str, ...]]]:
    return [(each.queue, each.reason, each.to) for each in reconstruct_deaths(arrivals, "/")]


def test_dead_letter_reveals_the_original_message() -> None:
    (death,) = reconstruct_deaths([arrival("dead", ("q", "rejected", 1)), arrival("q")], "/")
    seen = death
    assert (seen.exchange, seen.routing_key, seen.headers) == ("e", "k", {"mine": 1})
    assert (death.time, death.vhost) == (1_767_225_600_000, "/")
    assert str(seen) == "queue 'q' (rejected, dead-lettered to 'dead'): b'1'"


def test_repeated_dead_lettering_reports_every_queue() -> None:
    assert deaths(arrival("q", ("wait", "expired", 1), ("q", "rejected", 1))) == [
        ("q", "rejected", ("wait",)), ("wait", "expired", ("q",)),
    ]  # fmt: skip


def test_dead_letter_cycle_counts_once_per_round() -> None:
    first = arrival("q", ("wait", "expired", 1), ("q", "rejected", 1))
    second = arrival("q", ("wait", "expired", 2), ("q", "rejected", 2))
    rejected = ("q", "rejected", ("wait",))
    expired = ("wait", "expired", ("q",))
    assert sorted(deaths(first, second)) == [rejected, rejected, expired, expired]
    assert sorted(deaths(second)) == [rejected, rejected, expired, expired]


@pytest.mark.parametrize("body", [b"1", b"2"])
def test_two_equal_messages_count_as_two(body: bytes) -> None:
    dead = ("q", "rejected", 1)
    assert len(deaths(arrival("dead", dead), arrival("dead", dead, body=body))) == 2


def test_equal_messages_that_died_at_different_times_are_two() -> None:
    first, second = (arrival("dead", ("q", "rejected", 1)) for _ in range(2))
    second.message.headers["x-death"][0]["time"] = datetime(2026, 1, 2, tzinfo=UTC)
    assert len(deaths(first, second)) == 2


def test_dead_letter_routed_to_two_queues_is_one_death() -> None:
    dead = ("q", "rejected", 1)
    assert deaths(arrival("a", dead), arrival("b", dead)) == [("q", "rejected", ("a", "b"))]


@pytest.mark.parametrize("header", ["text", 1, None, [1, "x"], [{}]])
def test_malformed_header_from_a_client_is_not_an_error(header: Any) -> None:
    message = Message("", "q", Properties(headers={"x-death": header}), b"1")
    assert len(reconstruct_deaths([Arrival("q", message)], "/")) <= 1
