"""Compares `minibroker serve --data` with RabbitMQ on the traffic that applications send.

Both brokers have their default settings. The same rounds measure the effects of uvloop and of the
message history.
"""

from __future__ import annotations

from contextlib import ExitStack, closing
from statistics import geometric_mean
from typing import TYPE_CHECKING

import pytest

from ...conftest import repeat
from ...harness.race import Contender, Race, Result, Spread
from ...harness.traffic import Traffic
from ...harness.traffic_workloads import HARD_CASES, WORKLOADS

if TYPE_CHECKING:
    from collections.abc import Callable

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized
    from ...peers.servers.amqp_brokers import Brokers

ROUNDS = 11


@pytest.fixture(scope="module")
def medians() -> dict[str, list[float]]:
    """Return the median ratio of each finished workload, by peer."""
    return {}


@pytest.mark.parametrize("name", WORKLOADS | HARD_CASES)
def bench_traffic(
    benchmark: BenchmarkFixture,
    brokers: Brokers,
    sized: Sized,
    report: Callable[[list[Result]], None],
    medians: dict[str, list[float]],
    name: str,
) -> None:
    workload = (WORKLOADS | HARD_CASES)[name]
    servers = {
        "MiniBroker": brokers.minibroker(durable=True),
        "RabbitMQ": brokers.rabbitmq(),
        "--history 0": brokers.minibroker(durable=True, history=False),
        "--loop uvloop": brokers.minibroker("uvloop", durable=True),
    }
    with ExitStack() as stack:
        contenders = []
        for label, server in servers.items():
            traffic = Traffic(server.port, workload, sized(workload.messages))
            stack.enter_context(closing(traffic))
            contenders.append(Contender(label, traffic.run, traffic.messages))
        race = Race(workload.description, *contenders)
        race.warm_up()
        repeat(benchmark, race.ours.turn, race.get_ready, ROUNDS)
        results = race.finish()
    report(results)
    for result in results if name in WORKLOADS else ():
        ratios = medians.setdefault(result.peer, [])
        ratios.append(result.value.median)
        if len(ratios) == len(WORKLOADS):
            report(
                [
                    Result(
                        "geometric mean of the above",
                        Spread.of([geometric_mean(ratios)]),
                        result.peer,
                    )
                ]
            )
