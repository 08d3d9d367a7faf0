"""Measures peak memory use (with tracemalloc) while consuming large bodies from Redis."""

from __future__ import annotations

import tracemalloc
from typing import TYPE_CHECKING, Any

from minibroker_client import Connection, Queue

from ...conftest import repeat
from ...harness.race import Result, Spread
from ...peers.servers.other_servers import OtherServer

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized

MESSAGES = 500
MIB = 1 << 20


def bench_peak_of_large_bodies_on_redis(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    tmp_path: Path,
) -> None:
    number = sized(MESSAGES)
    peaks: list[float] = []
    with OtherServer("redis", tmp_path) as server, Connection(server.url) as connection:
        queue: Any = Queue("large")(connection.default_channel)
        queue.declare()

        def fill() -> None:
            with connection.Producer() as producer:
                for _ in range(number):
                    producer.publish(bytes(MIB), routing_key="large")

        def consume() -> None:
            left = [None] * number

            def take(message: Any) -> None:
                message.ack()
                left.pop()

            tracemalloc.start()
            with connection.Consumer(queue, on_message=take):
                while left:
                    connection.drain_events(timeout=30)
            peaks.append(tracemalloc.get_traced_memory()[1] / MIB)
            tracemalloc.stop()

        repeat(benchmark, consume, fill, rounds=1)
    peak = max(peaks)
    report([Result("peak MiB while consuming 500 x 1 MiB, Redis",
                    Spread(peak, peak, peak))])  # fmt: skip
