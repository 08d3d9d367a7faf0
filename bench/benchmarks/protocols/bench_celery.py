"""Compares Celery on `minibroker serve --data` and on RabbitMQ, from `delay()` to the task's end.

Each broker has one calling process and one prefork worker with two child processes. Celery uses its
defaults: a durable queue, persistent messages, early acks, no confirms and no result backend. The
task is trivial, and its argument differs in each call.
"""

from __future__ import annotations

import time
from contextlib import ExitStack, closing
from statistics import median, quantiles
from typing import TYPE_CHECKING

import pytest

from ...conftest import repeat
from ...harness.race import Contender, Race, Result
from ...peers.libraries import celery_child
from ...peers.libraries.child_process import ChildProcess

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import RunRace, Sized
    from ...peers.servers.amqp_brokers import Brokers

BURST = 2000
SINGLE_TASKS = 200
ROUNDS = 7
IDLE_TIME = 0.002
"""Seconds between single tasks, so that the worker has finished with the previous one."""


class Application:
    """A Celery worker and its caller on one broker."""

    def __init__(self, url: str, stack: ExitStack) -> None:
        self._worker = stack.enter_context(closing(ChildProcess(celery_child, "worker", url)))
        self._caller = stack.enter_context(closing(ChildProcess(celery_child, "caller", url)))
        self._prepared = 0

    def prepare(self, number: int) -> None:
        """Prepare the arguments of `number` tasks."""
        self._prepared = number
        self._caller.send(number)
        self._caller.expect("ready")

    def run(self) -> float:
        """Run the prepared tasks. Return the seconds from the first call to the last task's end."""
        self._caller.send()
        ended = max(float(self._worker.read()) for _ in range(self._prepared))
        return ended - float(self._caller.read())

    def latency(self) -> float:
        """Run one task on the idle worker, and return its latency in seconds."""
        self.prepare(1)
        time.sleep(IDLE_TIME)
        return self.run()


@pytest.fixture(scope="module")
def applications(brokers: Brokers) -> Iterator[dict[str, Application]]:
    urls = {"MiniBroker": brokers.minibroker(durable=True).url, "RabbitMQ": brokers.rabbitmq_url()}
    with ExitStack() as stack:
        started = {name: Application(url, stack) for name, url in urls.items()}
        for application in started.values():
            application.latency()  # waits until both processes have connected
        yield started


def bench_celery_burst(
    applications: dict[str, Application], run_race: RunRace, sized: Sized
) -> None:
    number = sized(BURST)

    def contender(name: str) -> Contender:
        application = applications[name]
        return Contender(name, application.run, number, lambda: application.prepare(number))

    case = f"Celery, a burst of {BURST:,} tasks"
    run_race(Race(case, contender("MiniBroker"), contender("RabbitMQ")), ROUNDS)


def bench_celery_latency(
    applications: dict[str, Application],
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
) -> None:
    rounds: dict[str, list[list[float]]] = {name: [] for name in applications}
    order = list(applications)

    def measure() -> None:
        for name in order:
            rounds[name].append([applications[name].latency() for _ in range(sized(SINGLE_TASKS))])

    def compare(label: str, statistic: Callable[[list[float]], float]) -> Result:
        ours, theirs = (list(map(statistic, each)) for each in rounds.values())
        case = f"Celery, one task at a time, {label} latency"
        return Result.of_times(case, "RabbitMQ", ours, theirs, cost=True)

    repeat(benchmark, measure, order.reverse, ROUNDS)
    report([compare("median", median), compare("p99", lambda times: quantiles(times, n=100)[98])])
