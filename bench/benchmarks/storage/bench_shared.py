"""Measures a shared data directory: throughput against SQLite queues, latency and start-up time."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing
from functools import partial
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker import shared
from minibroker_client import Connection

from ...conftest import repeat
from ...harness.race import Contender, Race, Result, Spread
from ...peers.libraries.child_process import ChildProcess
from . import shared_child

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import RunRace, Sized

    Start = Callable[[str, str, int], ChildProcess]

PROCESSES = 4
MESSAGES_PER_PROCESS = 300
IDLE_TIME = 0.005
"""Seconds between the puts whose latency is measured, so that both receivers are asleep."""


@pytest.fixture
def start(directory: Path) -> Iterator[Start]:
    """Yield a function that starts a child process, given its library, role and seed."""
    with ExitStack() as stack:
        stack.callback(lambda: shared.take_over(directory).release())
        yield lambda library, role, seed: stack.enter_context(
            closing(ChildProcess(shared_child, library, role, directory, seed))
        )


@pytest.mark.parametrize("ours", ["MiniBroker", "MiniBrokerConsumer"])
def bench_producers_and_consumers(run_race: RunRace, sized: Sized, start: Start, ours: str) -> None:
    number, processes = sized(MESSAGES_PER_PROCESS), sized(PROCESSES)

    def contender(library: str) -> Contender:
        roles = ["produce", "consume"] * processes
        children = [start(library, role, seed) for seed, role in enumerate(roles)]

        def step(line: object, reply: str) -> None:
            for child in children:
                child.send(line)
            for child in children:
                child.expect(reply)

        prepare, run = partial(step, number, "ready"), partial(step, "start", "done")
        return Contender(library.lower(), run, number * processes, prepare)

    api = "SimpleQueue" if ours == "MiniBroker" else "Consumer"
    peers = [contender(library) for library in ("Huey", "LiteQueue")]
    run_race(Race(f"4 producers, 4 consumers, fsync, {api}", contender(ours), *peers), rounds=9)


def bench_latency(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    start: Start,
    directory: Path,
) -> None:
    rounds, delays = 500 if benchmark.enabled else 1, []
    child = start("MiniBroker", "measure_latency", 0)
    with Connection(f"file://{directory}?shared=true", connect_timeout=60) as connection:
        queue = connection.SimpleQueue("q")

        def put() -> None:
            queue.put(time.monotonic())
            delays.append(float(child.read()) * 1000)

        child.send(rounds + 1)
        child.expect("ready")
        child.send()
        put()  # waits for the child to start consuming
        repeat(benchmark, put, lambda: time.sleep(IDLE_TIME), rounds)
    report([Result("put to callback in another process, ms", Spread.of(delays[1:]))])


def bench_first_connection(
    benchmark: BenchmarkFixture, report: Callable[[list[Result]], None], directory: Path
) -> None:
    seconds, numbers = [], count()

    def connect() -> None:
        path = directory / str(next(numbers))
        began = time.perf_counter()
        with Connection(f"file://{path}?shared=true", connect_timeout=60).connect():
            seconds.append(time.perf_counter() - began)
        shared.stop_if_idle(path)

    repeat(benchmark, connect, lambda: None, 9)
    report([Result("first connection, starting the broker, s", Spread.of(seconds))])
