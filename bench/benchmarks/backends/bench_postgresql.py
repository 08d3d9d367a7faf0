"""Compares `JobClient.send` and `Worker` with Procrastinate, on one PostgreSQL server.

Each library runs in its own process, with bodies that differ. Every commit waits for a sync, except
MiniBroker's acks. A drain includes the start and the stop of the worker.
"""

from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest
from pytest_benchmark.fixture import BenchmarkFixture

from ...conftest import Sized, repeat
from ...harness.race import Contender, Race, Result
from ...peers.libraries.child_process import ChildProcess
from ...peers.servers.launchers import create_server
from . import postgresql_child

ROUNDS = 9
JOBS = 1000


def contender(name: str, child: ChildProcess, jobs: int) -> Contender:
    def step(line: object, reply: str) -> None:
        child.send(line)
        child.expect(reply)

    return Contender(name, partial(step, "start", "done"), jobs, partial(step, jobs, "ready"))


@pytest.mark.parametrize(
    ("workload", "concurrency"), [("send", 1), ("transaction", 1), ("drain", 1), ("drain", 8)]
)
def bench_procrastinate(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
    workload: str,
    concurrency: int,
) -> None:
    with ExitStack() as stack:
        server = stack.enter_context(create_server("postgresql", directory))

        def start(library: str) -> Contender:
            child = ChildProcess(postgresql_child, library, workload, server.url, concurrency)
            return contender(library, stack.enter_context(closing(child)), sized(JOBS))

        case = f"drain, concurrency {concurrency}" if workload == "drain" else workload
        race = Race(f"PostgreSQL: {case}", start("MiniBroker"), start("Procrastinate"))
        race.warm_up()
        repeat(benchmark, race.ours.turn, race.get_ready, ROUNDS)
        report(race.finish())
