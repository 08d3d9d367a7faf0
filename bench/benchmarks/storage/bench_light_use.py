"""Compares an occasional job with huey on SQLite: CPU time, wake-ups and the time to the handler.

Each contender runs in its own process, and is measured only during its own turns. CPU time and
wake-ups (voluntary context switches) cover all threads, the broker process of a shared directory,
and the pause after each job. The sleep for that pause is one of the wake-ups on every side.
"""

from __future__ import annotations

import json
import re
import sys
import time
from contextlib import ExitStack, closing
from itertools import chain, count, islice
from pathlib import Path
from random import Random
from statistics import median
from typing import TYPE_CHECKING, Any

import pytest

from ...conftest import repeat
from ...harness.race import Contender, Race, Result, Spread
from ...peers.libraries.child_process import ChildProcess
from ...peers.servers.amqp_brokers import cpu_clock
from . import light_use_child
from .bench_jobs import start_broker_process

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized

ROUNDS_AND_JOBS = {"send": (7, 3), "send_with_worker": (5, 7)}
"""The number of rounds, and of jobs in each turn, by workload."""
WARM_UP_JOBS = 500
"""Enough for SQLite to start reusing its write-ahead log, which makes its syncs cheaper."""
PAUSE_MS = (600, 1000)
"""The range of the pause after a job. It is about two of huey's polling intervals wide."""


class Application(Contender):
    """A child process that sends occasional jobs, and the figures of each of its turns."""

    def __init__(
        self, name: str, child: ChildProcess, jobs: int, pauses: Iterator[float], *other_pids: int
    ) -> None:
        super().__init__(name, self._measure, jobs)
        self._child, self._pauses, self._other_pids = child, pauses, other_pids
        self.cpu_seconds: list[float] = []
        self.wakeups: list[float] = []
        self.latencies: list[list[float]] = []

    def send_unmeasured_job(self) -> None:
        """Send a job and pause, which resets the back-off that huey's worker built up when idle."""
        self._send(0)
        time.sleep(next(self._pauses))

    def _send(self, *pauses: float) -> Any:
        self._child.send(*pauses)
        return json.loads(self._child.read())

    def _measure(self) -> None:
        cpu_before, wakeups_before = _usage(self._other_pids)
        cpu, wakeups, latencies = self._send(*islice(self._pauses, self.units))
        cpu_after, wakeups_after = _usage(self._other_pids)
        self.cpu_seconds.append((cpu + cpu_after - cpu_before) / self.units)
        self.wakeups.append((wakeups + wakeups_after - wakeups_before) / self.units)
        self.latencies.append(latencies)


def _usage(pids: tuple[int, ...]) -> tuple[float, int]:
    """Return the total CPU seconds and voluntary context switches of the processes."""
    threads = (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/status"))
    statuses = "".join(path.read_text("utf-8") for path in threads)
    wakeups = sum(map(int, re.findall(r"\bvoluntary_ctxt_switches:\s+(\d+)", statuses)))
    return sum(time.clock_gettime(cpu_clock(pid)) for pid in pids), wakeups


def _pauses(sized: Sized) -> Iterator[float]:
    """Yield the same sequence of pauses, in seconds, for every contender."""
    random = Random(0)
    return (sized(random.randint(*PAUSE_MS)) / 1000 for _ in count())


def _medians(rounds: list[list[float]]) -> list[float]:
    return [median(each) for each in rounds]


def _ninetieth_percentile(rounds: list[list[float]]) -> list[float]:
    """Return one value for all rounds, because a single round has too few jobs."""
    ordered = sorted(chain.from_iterable(rounds))
    return [ordered[len(ordered) * 9 // 10]]


def _compare(case: str, ours: Application, huey: Application) -> Iterator[Result]:
    yield Result.of_times(f"{case}, CPU", huey.name, ours.cpu_seconds, huey.cpu_seconds)
    if any(ours.latencies):
        for name, summarize in (("median", _medians), ("p90", _ninetieth_percentile)):
            times = summarize(ours.latencies), summarize(huey.latencies)
            yield Result.of_times(f"{case}, {name} time to the handler", huey.name, *times)


@pytest.mark.skipif(sys.platform != "linux", reason="context switches are read from /proc")
@pytest.mark.parametrize("workload", ROUNDS_AND_JOBS)
def bench_light_use(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
    workload: str,
) -> None:
    rounds, jobs = ROUNDS_AND_JOBS[workload]
    with ExitStack() as stack:

        def start(name: str, library: str, location: object, *other_pids: int) -> Application:
            child = ChildProcess(light_use_child, library, workload, location, sized(WARM_UP_JOBS))
            stack.enter_context(closing(child))
            application = Application(name, child, sized(jobs), _pauses(sized), *other_pids)
            application.send_unmeasured_job()
            if workload == "send_with_worker":
                application.prepare = application.send_unmeasured_job
            return application

        broker, base = start_broker_process(directory / "shared", stack), directory.as_uri()
        shared = start("shared", "MiniBroker", f"{base}/shared?shared=true", broker)
        unshared = start("file:", "MiniBroker", f"{base}/unshared")
        huey = start("huey", "Huey", directory)
        race = Race(f"occasional {workload}", unshared, shared, huey)
        repeat(benchmark, unshared.turn, race.get_ready, rounds)
        race.finish()  # its results compare elapsed times, which consist of the pauses
    for ours in (unshared, shared):
        report(list(_compare(f"{race.case}, {ours.name}", ours, huey)))
    for each in (unshared, shared, huey):
        report([Result(f"{race.case}, {each.name}, wake-ups per job", Spread.of(each.wakeups))])
