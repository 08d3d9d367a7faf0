"""Selecting messages for replay, and pacing them."""

from __future__ import annotations

import pytest

from minibroker.recording import Selection, paced, publishes
from minibroker.recording.events import Closed, Event, Origin, Selected, Transacted

from .samples import CLIENT, SAMPLES, published

ONE = published("orders", "eu.new", at=10)
TWO = published("orders", "us.new", at=20)
THREE = published("", "jobs", at=30)


def keys(events: list[Event], selection: Selection | None = None) -> list[str]:
    return [each.routing_key for each in publishes(events, selection)]


def test_all_publishes_and_no_other_events_are_selected() -> None:
    assert keys([*SAMPLES, ONE, TWO, THREE]) == ["k", "eu.new", "us.new", "jobs"]


@pytest.mark.parametrize(
    ("selection", "taken"),
    [
        (Selection(exchange="orders"), ["eu.new", "us.new"]),
        (Selection(exchange=""), ["jobs"]),
        (Selection(exchange="O*"), []),
        (Selection(routing_key="*.new"), ["eu.new", "us.new"]),
        (Selection(routing_key="[ej]*"), ["eu.new", "jobs"]),
        (Selection(exchange="orders", routing_key="us.*"), ["us.new"]),
        (Selection(count=2), ["eu.new", "us.new"]),
        (Selection(routing_key="*o*", count=1), ["jobs"]),
        (Selection(count=0), []),
    ],
)
def test_messages_can_be_selected(selection: Selection, taken: list[str]) -> None:
    assert keys([ONE, TWO, THREE], selection) == taken


def test_transactional_messages_appear_at_the_commit() -> None:
    later: Origin = (1, 2, "client", 50.0, "/")
    elsewhere = published(key="other", channel=3)
    events = [
        published(key="before"),
        Selected(*CLIENT, "tx"), ONE, TWO, elsewhere, Transacted(*later, "commit"),
        THREE, Transacted(*later, "rollback"),
        published(key="last"),
    ]  # fmt: skip
    taken = list(publishes(events))
    assert [(each.routing_key, each.at) for each in taken] == [
        ("before", 12.5), ("other", 12.5), ("eu.new", 50.0), ("us.new", 50.0),
    ]  # fmt: skip


def test_one_transaction_follows_the_other() -> None:
    commit = Transacted(*CLIENT, "commit")
    assert keys([Selected(*CLIENT, "tx"), ONE, commit, TWO, commit]) == ["eu.new", "us.new"]


def test_a_channel_that_closes_ends_its_transaction() -> None:
    connection: Origin = (1, 0, "client", 50.0, "/")
    other: Origin = (1, 3, "client", 50.0, "/")
    commit = Transacted(*CLIENT, "commit")
    begun: list[Event] = [Selected(*CLIENT, "tx"), ONE]
    for origin, taken in ((CLIENT, []), (connection, []), (other, ["eu.new"])):
        assert keys([*begun, Closed(*origin, 200, ""), commit]) == taken
    assert keys([*begun, Closed(*CLIENT, 200, ""), TWO]) == ["us.new"]


class FakeClock:
    """A clock that advances only in `wait`."""

    def __init__(self) -> None:
        self.now = 100.0
        self.waits: list[float] = []

    def wait(self, seconds: float) -> bool:
        self.waits.append(round(seconds, 6))
        self.now += seconds
        return len(self.waits) > 3


def replay_times(speed: float | None, slow: float = 0.0) -> tuple[list[float], list[float]]:
    """Return each message's replay time, in seconds after the first, and the wait durations."""
    time, times = FakeClock(), []
    for _ in paced([ONE, TWO, THREE], speed, lambda: time.now, time.wait):
        times.append(round(time.now - 100, 6))
        time.now += slow
    return times, time.waits


def test_first_message_is_immediate_and_the_rest_keep_their_timing() -> None:
    assert replay_times(1.0) == ([0.0, 0.01, 0.02], [0.0, 0.01, 0.01])


def test_time_can_be_scaled() -> None:
    assert replay_times(10.0)[0] == [0.0, 0.001, 0.002]
    assert replay_times(0.5)[0] == [0.0, 0.02, 0.04]
    assert replay_times(None) == ([0.0, 0.0, 0.0], [0.0, 0.0, 0.0])


def test_time_spent_publishing_is_subtracted_from_the_wait() -> None:
    assert replay_times(1.0, slow=0.004) == ([0.0, 0.01, 0.02], [0.0, 0.006, 0.006])
    assert replay_times(1.0, slow=0.015) == ([0.0, 0.015, 0.03], [0.0, 0.0, 0.0])


def test_wait_callback_can_stop_the_replay() -> None:
    time = FakeClock()
    many = [ONE, TWO, THREE, ONE, TWO]
    assert len(list(paced(many, None, lambda: time.now, time.wait))) == 3
