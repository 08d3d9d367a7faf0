"""Measures a status view of a large backlog: the counts by state and the first page of jobs."""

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
    milliseconds: list[float] = []
    with JobClient(directory.as_uri()) as client:
        client.job_counts("another queue")  # opens the directory

        def show() -> None:
            start = time.perf_counter()
            counts = client.job_counts("jobs")
            bodies = [job.body for job in islice(client.jobs("jobs"), 100)]
            milliseconds.append(1000 * (time.perf_counter() - start))
            assert (sum(counts.values()), len(bodies)) == (number, min(number, 100))

        repeat(benchmark, show, lambda: None, 5)
    report([Result(f"ms to count and list 1,000,000 {state} jobs", Spread.of(milliseconds))])
