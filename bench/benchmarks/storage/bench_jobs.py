"""Compares `JobClient.send`, `send_many`, and `send` with a `Worker` with huey on SQLite.

Each library runs in its own process, serializes bodies that differ, and syncs before a call
returns. The CPU time is that of all threads, and of the broker process of a shared directory.
"""

from __future__ import annotations

import time
from contextlib import ExitStack, closing
from functools import partial
from typing import TYPE_CHECKING

import pytest

from ...conftest import repeat
from ...harness.race import Contender, Race, Result
from ...peers.libraries.child_process import ChildProcess
from ...peers.servers.amqp_brokers import cpu_clock, start_broker_process
from . import jobs_child

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized

ROUNDS = 15
JOBS, BULK_JOBS = 500, 5000


class Application(Contender):
    """A child process that sends jobs. Each turn also records the CPU time per job."""

    def __init__(self, name: str, child: ChildProcess, jobs: int, *other_pids: int) -> None:
        def step(line: object, reply: str) -> None:
            child.send(line)
            child.expect(reply)

        super().__init__(name, partial(step, "start", "done"), jobs, partial(step, jobs, "ready"))
        self._clocks = [cpu_clock(pid) for pid in (child.pid, *other_pids)]
        self.cpu_seconds: list[float] = []

    def turn(self, clock: Callable[[], float] = time.perf_counter) -> None:
        """Run the work once, and record its elapsed time and its CPU time."""
        start = sum(map(time.clock_gettime, self._clocks))
        super().turn(clock)
        self.cpu_seconds.append((sum(map(time.clock_gettime, self._clocks)) - start) / self.units)


@pytest.mark.parametrize("is_shared", [False, True], ids=["unshared", "shared"])
@pytest.mark.parametrize("workload", ["send", "send_many", "send_with_worker"])
def bench_jobs(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
    workload: str,
    is_shared: bool,
) -> None:
    data, is_bulk = directory / "data", workload == "send_many"
    url = data.as_uri() + ("?shared=true" if is_shared else "")
    with ExitStack() as stack:

        def start(*arguments: object) -> ChildProcess:
            return stack.enter_context(closing(ChildProcess(jobs_child, *arguments)))

        broker = [start_broker_process(data, stack)] if is_shared else []
        jobs = sized(BULK_JOBS if is_bulk else JOBS)
        ours = Application("minibroker", start("MiniBroker", workload, url), jobs, *broker)
        their_workload = "send" if is_bulk else workload
        huey = Application("huey", start("Huey", their_workload, directory), sized(JOBS))
        race = Race(f"{workload}, {'shared' if is_shared else 'file:'}", ours, huey)
        race.warm_up()
        repeat(benchmark, ours.turn, race.get_ready, ROUNDS)
        report(race.finish())
        report([Result.of_times(f"{race.case}, CPU", "huey", ours.cpu_seconds, huey.cpu_seconds)])
