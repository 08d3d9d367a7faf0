"""Compares forking a broker from a snapshot with redeclaring a large topology for each test."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker import Broker, ManualClock
from minibroker.snapshots import take
from minibroker.testing import TestBroker

from ...harness.race import Contender, Race, Result, Spread

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.snapshots import Snapshot
    from minibroker.wire.fields import Table

    from ...conftest import RunRace

    Report = Callable[[list[Result]], None]

ROUNDS = 61
BODY = bytes(100)
EXPIRING_ARGUMENTS: Table = {
    "x-message-ttl": 60_000,
    "x-dead-letter-exchange": "dead",
    "x-dead-letter-routing-key": "letters",
}


def _declared(queues: int, messages: int, arguments: Table | None = None) -> Broker:
    """Return a broker with `queues` queues bound to a topic exchange, each holding `messages`."""
    broker = Broker(clock=ManualClock())
    channel = broker.connect().channel()
    channel.declare_exchange("work", "topic", durable=True)
    for number in range(queues):
        name = f"queue.{number}"
        channel.declare_queue(name, durable=True, arguments=arguments)
        channel.bind_queue(name, "work", name)
        for _ in range(messages):
            channel.publish("", name, BODY)
    channel.connection.close()
    return broker


def _forked(snapshot: Snapshot) -> Broker:
    """Fork a broker, as the `broker` fixture does when `broker_topology` is defined."""
    return TestBroker(state=snapshot)


class _Case:
    """A topology of one size, with its snapshot."""

    def __init__(self, name: str, queues: int, messages: int, arguments: Table | None) -> None:
        self.name = name
        self.snapshot = take(_declared(queues, messages, arguments))
        self.redeclare = lambda: _declared(queues, messages, arguments)

    def race(self) -> Race:
        """Return a race between forking the topology and redeclaring it.

        Each turn creates one broker, as a test does. With several, the later ones would pay for
        garbage-collecting the earlier ones.
        """
        snapshot = self.snapshot
        ours = Contender("fork", lambda: _forked(snapshot), 1)
        peer = Contender("redeclaring", self.redeclare, 1)
        return Race(f"fork, {self.name}", ours, peer)


def _run(case: _Case, run_race: RunRace, report: Report) -> None:
    race = case.race()
    run_race(race, rounds=ROUNDS)
    if race.ours.seconds:
        spread = Spread.of([seconds * 1000 for seconds in race.ours.seconds])
        report([Result(f"ms per fork, {case.name}", spread)])


def bench_a_fork_of_100_empty_queues(run_race: RunRace, report: Report) -> None:
    _run(_Case("100 empty queues", 100, 0, None), run_race, report)


def bench_a_fork_of_100_queues(run_race: RunRace, report: Report) -> None:
    case = _Case("100 queues with 3 messages each", 100, 3, None)
    _run(case, run_race, report)


def bench_a_fork_of_100_queues_with_deadlines(run_race: RunRace, report: Report) -> None:
    case = _Case("100 queues with 3 expiring messages each", 100, 3, EXPIRING_ARGUMENTS)
    _run(case, run_race, report)


def bench_a_fork_of_1000_queues(run_race: RunRace, report: Report) -> None:
    case = _Case("1,000 queues with 3 messages each", 1000, 3, None)
    _run(case, run_race, report)


def bench_a_fork_of_100_queues_with_10000_messages(run_race: RunRace, report: Report) -> None:
    case = _Case("100 queues with 10,000 messages", 100, 100, None)
    _run(case, run_race, report)
