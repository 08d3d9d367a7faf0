"""Measures job calls on a large backlog: a status view, and many cancels."""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker_client import JobClient

from ...conftest import repeat
from ...harness.race import Result, Spread
from ...peers.servers.launchers import create_server

if TYPE_CHECKING:
    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized

STATES = {"ready": ("jobs", None), "delayed": ("jobs", 86_400), "failed": ("jobs.dead", None)}
"""The queue and the delay with which a job is sent, so that it has each state."""


@pytest.mark.parametrize("state", STATES)
def bench_first_page_and_counts(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
    state: str,
) -> None:
    """Count a million jobs in a reopened data directory, and decode the first 100."""
    number, (queue, delay) = sized(1_000_000), STATES[state]
    with JobClient(f"{directory.as_uri()}?fsync=never") as client:
        client.send_many(queue, ({"order": each} for each in range(number)), delay=delay)
    spread = time_status_view(benchmark, directory.as_uri(), number)
    report([Result(f"ms to count and list 1,000,000 {state} jobs", spread)])


@pytest.mark.parametrize("state", STATES)
def bench_first_page_and_counts_on_postgresql(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
    state: str,
) -> None:
    """Count 100,000 jobs in a table that autovacuum has analyzed, and decode the first 100."""
    number, (queue, delay) = sized(100_000), STATES[state]
    with create_server("postgresql", directory) as server:
        with JobClient(server.url) as client, server.connect() as operator:
            client.send_many(queue, ({"order": each} for each in range(number)), delay=delay)
            operator.execute("VACUUM ANALYZE")
        spread = time_status_view(benchmark, server.url, number)
    report([Result(f"PostgreSQL: ms to count and list 100,000 {state} jobs", spread)])


def time_status_view(benchmark: BenchmarkFixture, url: str, number: int) -> Spread:
    milliseconds: list[float] = []
    with JobClient(url) as client:
        client.job_counts("another queue")  # connects

        def show() -> None:
            start = time.perf_counter()
            counts = client.job_counts("jobs")
            bodies = [job.body for job in islice(client.jobs("jobs"), 100)]
            milliseconds.append(1000 * (time.perf_counter() - start))
            assert (sum(counts.values()), len(bodies)) == (number, min(number, 100))

        repeat(benchmark, show, lambda: None, 5)
    return Spread.of(milliseconds)


@pytest.mark.parametrize("state", ["ready", "delayed"])
def bench_many_cancels(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
    state: str,
) -> None:
    """Cancel 2,000 of 100,000 stored jobs one by one, starting without an index."""
    seconds: list[float] = []

    def cancel() -> None:
        queue = f"jobs-{len(seconds)}"
        with JobClient(directory.as_uri()) as client:
            bodies = ({"order": each} for each in range(sized(100_000)))
            ids = client.send_many(queue, bodies, delay=STATES[state][1])
            start = time.process_time()
            assert all(client.cancel(queue, each) for each in ids[::50])
            seconds.append(time.process_time() - start)

    repeat(benchmark, cancel, lambda: None, 3)
    report([Result(f"CPU seconds to cancel 2,000 of 100,000 {state} jobs", Spread.of(seconds))])
