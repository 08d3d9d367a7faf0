"""Measures the memory overhead of a ready message beyond its body (with tracemalloc)."""

from __future__ import annotations

import gc
import tracemalloc
from typing import TYPE_CHECKING, Any

from minibroker import Broker

from ...conftest import repeat
from ...harness.race import Result, Spread
from ...peers.libraries.in_memory_clients import KOMBU, OURS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import OpenClient, Sized
    from ...peers.libraries.in_memory_clients import Library

    Report = Callable[[list[Result]], None]

MESSAGES = 100_000
SIZE = 100


def _bodies(number: int) -> Iterator[bytes]:
    """Return bodies that are distinct objects, as they would be from a socket or serializer."""
    return (b"%0*d" % (SIZE, index) for index in range(number))


def _overhead_per_message(fill: Callable[[], object], number: int) -> float:
    """Return the bytes retained per message, excluding the body's payload.

    The 33-byte header of the `bytes` object counts as overhead.
    """
    gc.collect()
    tracemalloc.start()
    try:
        fill()
        gc.collect()
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    return used / number - SIZE


def _finding(case: str, size: float) -> Result:
    return Result(case, Spread(size, size, size))


def bench_a_ready_message_of_the_core(
    benchmark: BenchmarkFixture, report: Report, sized: Sized
) -> None:
    number = sized(MESSAGES)
    with Broker() as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)

        def fill() -> None:
            for body in _bodies(number):
                channel.publish("", "q", body)

        repeat(benchmark, fill, lambda: channel.purge_queue("q"), rounds=3)
        channel.purge_queue("q")
        size = _overhead_per_message(fill, number)
        report([_finding("bytes per ready message, core", size)])


def _client(
    library: Library, open_client: OpenClient, benchmark: BenchmarkFixture, number: int
) -> float:
    client: Any = open_client(library)
    repeat(benchmark, lambda: client.fill(_bodies(number)), client.purge, rounds=1)
    client.purge()
    return _overhead_per_message(lambda: client.fill(_bodies(number)), number)


def bench_a_ready_message_of_the_client(
    benchmark: BenchmarkFixture, report: Report, open_client: OpenClient, sized: Sized
) -> None:
    size = _client(OURS, open_client, benchmark, sized(MESSAGES))
    report([_finding("bytes per ready message, client", size)])


def bench_a_ready_message_of_kombu(
    benchmark: BenchmarkFixture, report: Report, open_client: OpenClient, sized: Sized
) -> None:
    size = _client(KOMBU, open_client, benchmark, sized(MESSAGES))
    report([_finding("bytes per ready message, Kombu", size)])
