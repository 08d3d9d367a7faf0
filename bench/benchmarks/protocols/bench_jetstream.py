"""Compares `minibroker serve --data` with NATS JetStream on persistent traffic.

By default, JetStream confirms a message without syncing it. With `sync_interval: always`, it syncs
before each confirm, as MiniBroker does. JetStream uses all cores, so the server's CPU time is
reported as well as wall-clock time.
"""

from __future__ import annotations

import time
from contextlib import ExitStack, closing
from itertools import pairwise
from typing import TYPE_CHECKING

import pytest

from ...conftest import repeat
from ...harness.jetstream_traffic import JetStreamTraffic
from ...harness.race import Contender, Race, Result
from ...harness.traffic import Traffic, TrafficLoop
from ...harness.traffic_workloads import WORKLOADS, Workload
from ...peers.servers.amqp_brokers import cpu_clock
from ...peers.servers.other_servers import JetStreamServer

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized
    from ...peers.servers.amqp_brokers import Brokers

ROUNDS = 7
CASES = {
    "events": Workload("persistent events, 4 queues", 12_000),
    **{name: WORKLOADS[name] for name in ("tasks", "lockstep_persistent", "crowd")},
}
PEERS = {"JetStream": (False, 2), "JetStream, sync always": (True, 8)}
"""Whether each peer syncs every write, and the divisor of the workload's number of messages."""


class Server(Contender):
    """A contender that also records the CPU time of a server process."""

    def __init__(self, name: str, traffic: TrafficLoop, pid: int) -> None:
        super().__init__(name, traffic.run, traffic.messages, self._read_clock)
        self._clock = cpu_clock(pid)
        self._readings: list[float] = []

    def _read_clock(self) -> None:
        self._readings.append(time.clock_gettime(self._clock))

    def cpu_seconds(self) -> list[float]:
        """Return each turn's CPU time per message, including work deferred until the next turn."""
        readings = [*self._readings[-len(self.seconds) :], time.clock_gettime(self._clock)]
        return [(end - start) / self.units for start, end in pairwise(readings)]


@pytest.mark.parametrize("name", CASES)
def bench_jetstream(
    benchmark: BenchmarkFixture,
    brokers: Brokers,
    sized: Sized,
    report: Callable[[list[Result]], None],
    directory: Path,
    name: str,
) -> None:
    workload, broker = CASES[name], brokers.minibroker(durable=True)
    with ExitStack() as stack:
        traffic: TrafficLoop = Traffic(broker.port, workload, sized(workload.messages // 2))
        ours, peers = Server("MiniBroker", stack.enter_context(closing(traffic)), broker.pid), []
        for label, (always, divisor) in PEERS.items():
            nats = stack.enter_context(JetStreamServer(directory / label, sync_always=always))
            traffic = JetStreamTraffic(nats.port, workload, sized(workload.messages // divisor))
            peers.append(Server(label, stack.enter_context(closing(traffic)), nats.pid))
        race = Race(workload.description, ours, *peers)
        race.warm_up()
        repeat(benchmark, ours.turn, race.get_ready, ROUNDS)
        report(race.finish())
        case, cpu = f"{workload.description}, server CPU", ours.cpu_seconds()
        report([Result.of_times(case, peer.name, cpu, peer.cpu_seconds()) for peer in peers])
