"""Compares `minibroker serve --data` with RabbitMQ on the traffic that applications send.

Both brokers have their default settings. The same rounds measure the effects of uvloop and of the
message history, or for large bodies, the effect of the `speed` extra's checksum. A third
benchmark compares this checkout with the last release.
"""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path
from statistics import geometric_mean
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

import pytest

from ...conftest import DISK, repeat
from ...harness.compare_commits import COMMIT, HERE, RELEASE, extract
from ...harness.race import Contender, Race, Result, Spread
from ...harness.traffic import Traffic
from ...harness.traffic_workloads import HARD_CASES, LARGE_BODIES, WORKLOADS, Workload
from ...peers.servers.source_tree import ServerOfTree

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized
    from ...peers.servers.amqp_brokers import Brokers

ROUNDS = 11


@pytest.fixture(scope="module")
def medians() -> dict[tuple[str, str], list[float]]:
    """Return the median ratio of each finished workload, by benchmark and peer."""
    return {}


@pytest.fixture(scope="module")
def versions(brokers: Brokers) -> Iterator[dict[str, Any]]:
    """Yield a server of this checkout, one of the last release, and RabbitMQ."""
    DISK.mkdir(exist_ok=True)
    with ExitStack() as stack:
        disk = Path(stack.enter_context(TemporaryDirectory(prefix="versions-", dir=DISK)))
        extract(COMMIT, disk)
        servers = {}
        for label, tree in ("this checkout", HERE), (RELEASE, disk):
            servers[label] = stack.enter_context(closing(ServerOfTree(disk / label, tree)))
            servers[label].start()
        yield servers | {"RabbitMQ": brokers.rabbitmq()}


def _means(
    group: str, results: list[Result], medians: dict[tuple[str, str], list[float]]
) -> Iterator[Result]:
    """Record one workload's results, and yield the geometric means after the last workload."""
    for result in results:
        ratios = medians.setdefault((group, result.peer), [])
        ratios.append(result.value.median)
        if len(ratios) == len(WORKLOADS):
            mean = Spread.of([geometric_mean(ratios)])
            yield Result("geometric mean of the above", mean, result.peer)


def _race(
    benchmark: BenchmarkFixture, workload: Workload, servers: dict[str, Any], sized: Sized
) -> Race:
    """Run all rounds of a workload, with the first server as our contender."""
    with ExitStack() as stack:
        contenders = []
        for label, server in servers.items():
            traffic = Traffic(server.port, workload, sized(workload.messages))
            stack.enter_context(closing(traffic))
            contenders.append(Contender(label, traffic.run, traffic.messages))
        race = Race(workload.description, *contenders)
        race.warm_up()
        repeat(benchmark, race.ours.turn, race.get_ready, ROUNDS)
        race.finish()
    return race


@pytest.mark.parametrize("name", WORKLOADS | HARD_CASES)
def bench_traffic(
    benchmark: BenchmarkFixture,
    brokers: Brokers,
    sized: Sized,
    report: Callable[[list[Result]], None],
    medians: dict[tuple[str, str], list[float]],
    name: str,
) -> None:
    workload = (WORKLOADS | HARD_CASES)[name]
    servers = {
        "MiniBroker": brokers.minibroker(durable=True),
        "RabbitMQ": brokers.rabbitmq(),
        "--history 0": brokers.minibroker(durable=True, history=False),
        "--loop uvloop": brokers.minibroker("uvloop", durable=True),
    }
    results = _race(benchmark, workload, servers, sized).finish()
    report(results)
    if name in WORKLOADS:
        report(list(_means("traffic", results, medians)))


@pytest.mark.parametrize("name", WORKLOADS)
def bench_against_release(
    benchmark: BenchmarkFixture,
    versions: dict[str, Any],
    sized: Sized,
    report: Callable[[list[Result]], None],
    medians: dict[tuple[str, str], list[float]],
    name: str,
) -> None:
    """Compare with the last release, whose ratio is also the gain in the speedup over RabbitMQ."""
    results = _race(benchmark, WORKLOADS[name], versions, sized).finish()
    report([*results, *_means("release", results, medians)])


@pytest.mark.parametrize("queue_type", LARGE_BODIES)
def bench_documents(
    benchmark: BenchmarkFixture,
    brokers: Brokers,
    sized: Sized,
    report: Callable[[list[Result]], None],
    queue_type: str,
) -> None:
    """Compare large persistent bodies. RabbitMQ's classic queues confirm without a sync."""
    servers = {
        "with zlib-ng": brokers.minibroker(durable=True),
        "without zlib-ng": brokers.minibroker_without_zlib_ng(),
        "RabbitMQ": brokers.rabbitmq(),
    }
    race = _race(benchmark, LARGE_BODIES[queue_type], servers, sized)
    plain, rabbitmq = race.peers
    for ours in race.ours, plain:
        case = f"{race.case}, {ours.name}"
        report([Result.of_times(case, rabbitmq.name, ours.seconds, rabbitmq.seconds)])
