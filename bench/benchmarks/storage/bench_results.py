"""Measures jobs whose results are kept: a worker's CPU time, and lookups among many results."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

from minibroker_client import JobClient, Worker

from ...conftest import repeat
from ...harness.race import Result, Spread

if TYPE_CHECKING:
    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized

ROUNDS, JOBS = 9, 3000


def count_words(body: dict[str, Any]) -> dict[str, int]:
    return {"words": body["order"]}


def drain(client: JobClient, queue: str, jobs: int, keep: float | None) -> float:
    """Send jobs, and return the CPU seconds per job of a worker with one slot that runs them."""
    worker, has_started, ran_last = Worker(client.url), threading.Event(), threading.Event()

    @worker.handler(queue, keep=keep)
    def handle(body: dict[str, Any]) -> dict[str, int]:
        if body["order"] == 0:
            has_started.wait()
        if body["order"] == jobs - 1:
            ran_last.set()
        return count_words(body)

    client.send_many(queue, ({"order": each} for each in range(jobs)))
    with worker:
        start = time.process_time()
        has_started.set()
        ran_last.wait()
        return (time.process_time() - start) / jobs


def drain_huey(directory: Path, jobs: int) -> float:
    """Return the same for a task of `SqliteHuey`, which syncs its results too."""
    huey = import_module("huey").SqliteHuey(filename=str(directory / "huey.db"), fsync=True)
    task = huey.task(name="job")(count_words)
    for each in range(jobs):
        task({"order": each})
    start = time.process_time()
    for _ in range(jobs):
        huey.execute(huey.dequeue())
    seconds = (time.process_time() - start) / jobs
    huey.storage.close()
    return seconds


def bench_kept_results(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
) -> None:
    """Compare a worker with `keep` on a data directory with one without, and with huey's."""
    kept: list[float] = []
    plain: list[float] = []
    huey: list[float] = []
    with JobClient((directory / "data").as_uri()) as client:

        def run_others() -> None:
            plain.append(drain(client, "plain", sized(JOBS), None))
            huey.append(drain_huey(directory, sized(JOBS // 3)))

        def run() -> None:
            kept.append(drain(client, "kept", sized(JOBS), 3600))

        repeat(benchmark, run, run_others, ROUNDS)
    report([
        Result("µs of CPU time per kept job", Spread.of([1e6 * each for each in kept])),
        Result.of_times("a kept job, CPU", "a job without keep", kept, plain),
        Result.of_times("a kept job, CPU", "huey with results", kept, huey),
    ])  # fmt: skip


def bench_result_lookup(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
) -> None:
    """Look up random jobs among 100,000 results, after reopening their directory."""
    url, number = directory.as_uri(), sized(100_000)
    worker, milliseconds = Worker(url), []
    worker.handler("jobs", keep=3600, batch=500)(lambda bodies: [*map(count_words, bodies)])
    with JobClient(url) as client, worker:
        ids = client.send_many("jobs", ({"order": each} for each in range(number)))
        while client.job_counts("jobs")["done"] < number:
            time.sleep(0.1)
    start = time.perf_counter()
    with JobClient(url) as client, worker:
        started = time.perf_counter() - start

        def look_up() -> None:
            for message_id in random.Random(len(milliseconds)).choices(ids, k=100):
                start = time.perf_counter()
                job = client.job("jobs", message_id)
                milliseconds.append(1000 * (time.perf_counter() - start))
                assert job is not None
                assert job.state == "done"

        repeat(benchmark, look_up, lambda: None, ROUNDS)
    report([
        Result("ms to look up one of 100,000 results", Spread.of(milliseconds)),
        Result("seconds to start a worker with 100,000 results", Spread.of([started])),
    ])  # fmt: skip
