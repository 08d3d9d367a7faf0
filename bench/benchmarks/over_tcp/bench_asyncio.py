"""Compares the asyncio client with aio-pika on one broker: throughput and event-loop pauses."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

import pytest

from ...harness.race import Contender, Race, Result, Spread
from ...peers.libraries.asyncio_clients import AioPika, Ours
from ...peers.servers.amqp_brokers import Brokers

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import RunRace, Sized

    Report = Callable[[list[Result]], None]

NUMBER = 2000
BACKLOG = 50_000
ROUNDS = 5
TICK = 0.001
"""The sleep interval of the monitoring task, in seconds. Any extra delay is an event-loop pause."""


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("asyncio-broker")
    brokers = Brokers(directory, directory)
    yield brokers.minibroker().url
    brokers.close()


async def track_pauses(
    work: Coroutine[object, object, None],
    pauses: list[float],
    clock: Callable[[], float] = time.perf_counter,
) -> None:
    """Await `work`, and append the longest event-loop pause during it to `pauses`."""
    longest = 0.0

    async def tick() -> None:
        nonlocal longest
        while True:
            before = clock()
            await asyncio.sleep(TICK)
            longest = max(longest, clock() - before)

    ticking = asyncio.create_task(tick())
    await work
    await asyncio.sleep(0)
    ticking.cancel()
    pauses.append(longest - TICK if clock is time.perf_counter else longest)


def contender(runner: asyncio.Runner, end: Ours | AioPika, work: str, number: int,
              pauses: list[float]) -> Contender:  # fmt: skip
    """Return a contender that publishes, or that consumes messages it published beforehand."""

    def publish() -> None:
        runner.run(track_pauses(end.publish(number), pauses))

    def consume() -> None:
        runner.run(track_pauses(end.consume(number), pauses))

    def empty() -> None:
        runner.run(end.purge())

    def fill() -> None:
        runner.run(end.publish(number))

    if work == "publish":
        return Contender(end.name, publish, number, prepare=empty)
    return Contender(end.name, consume, number, prepare=fill)


@pytest.mark.parametrize("work", ["publish", "consume"])
def bench_asyncio_same_broker(
    url: str, run_race: RunRace, report: Report, sized: Sized, work: str
) -> None:
    number = sized(NUMBER)
    case = {"publish": "publish with confirms", "consume": "consume with acks"}[work]
    with asyncio.Runner() as runner:
        ends = Ours(), AioPika()
        pauses: dict[str, list[float]] = {end.name: [] for end in ends}
        for end in ends:
            runner.run(end.open(url))
        ours, theirs = (contender(runner, end, work, number, pauses[end.name]) for end in ends)
        run_race(Race(f"asyncio on one broker, {case}", ours, theirs), ROUNDS)
        for end in ends:
            runner.run(end.close())
    report([
        Result(f"{name}, {case}, longest pause in ms", Spread.of([max(longest) * 1000]))
        for name, longest in pauses.items()
    ])  # fmt: skip


def bench_asyncio_long_backlog(
    url: str, report: Report, sized: Sized, benchmark: BenchmarkFixture
) -> None:
    """Measure the longest event-loop pause in CPU time, so other processes do not affect it."""
    number = sized(BACKLOG)
    end = Ours()
    pauses: list[float] = []
    with asyncio.Runner() as runner:
        runner.run(end.open(url))

        def both() -> None:
            runner.run(track_pauses(end.publish(number), pauses, time.thread_time))
            runner.run(track_pauses(end.consume(number), pauses, time.thread_time))

        benchmark.pedantic(both, rounds=1)  # type: ignore[no-untyped-call]  # untyped
        runner.run(end.close())
    report([
        Result(f"{work} {number:,} messages, longest event-loop pause in CPU ms",
                Spread.of([longest * 1000]))
        for work, longest in zip(("publish", "consume"), pauses, strict=True)
    ])  # fmt: skip
