"""Measures how an open transaction on PostgreSQL slows a worker down, job after job.

Two servers process the same batches of jobs in turns. On one, a transaction holds a snapshot
throughout. Each batch is sent, and then drained by a worker with one slot; only the drain is timed.
A vacuum precedes each batch in place of autovacuum, whose timing would differ from run to run. The
last batches follow the end of the transaction.

A full run at one slot would take many minutes, so the jobs between two measurements pass through
the queue in bulk. They leave the same dead rows.
"""

import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from pytest_benchmark.fixture import BenchmarkFixture

from minibroker_client import Connection, JobClient, Worker

from ...conftest import Sized, repeat
from ...harness.race import Result
from ...peers.servers.launchers import create_server

STEPS = 4
JOBS_PER_STEP = 25_000
BATCH = 200
BATCHES = 3


class JobQueue:
    """One queue on a server of its own."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        directory.mkdir()
        self.server = stack.enter_context(create_server("postgresql", directory, autovacuum="off"))
        self._client = stack.enter_context(JobClient(self.server.url))
        self._operator = stack.enter_context(self.server.connect())

    def pass_through(self, jobs: int) -> None:
        """Send, lease and ack jobs as fast as possible."""
        self._send(jobs)
        with Connection(self.server.url, transport_options={"ack_window": 500}) as connection:
            queue = connection.SimpleQueue("jobs")
            queue.consumer.qos(prefetch_count=500)
            for _ in range(jobs):
                queue.get(timeout=60).ack()

    def seconds_per_job(self, jobs: int) -> float:
        """Return the mean time from one job's start to the next in a worker with one slot."""
        self._send(jobs + 1)
        self._operator.execute("VACUUM ANALYZE minibroker.messages")
        starts: list[float] = []
        finished, worker = threading.Event(), Worker(self.server.url)

        @worker.handler("jobs")
        def handle(_body: object) -> None:
            starts.append(time.perf_counter())
            if len(starts) > jobs:
                finished.set()

        with worker:
            assert finished.wait(120)
        return (starts[-1] - starts[0]) / jobs

    def _send(self, jobs: int) -> None:
        self._client.send_many("jobs", ({"order": each} for each in range(jobs)))


def bench_long_transaction(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
) -> None:
    results: list[Result] = []
    with ExitStack() as stack:
        held, free = (JobQueue(stack, directory / name) for name in ("held", "free"))
        reader = stack.enter_context(held.server.connect())

        def compare(case: str) -> None:
            rounds = [
                [queue.seconds_per_job(sized(BATCH)) for queue in (held, free)]
                for _ in range(BATCHES)
            ]
            ours, theirs = zip(*rounds, strict=True)
            case = f"PostgreSQL: a job {case}"
            results.append(Result.of_times(case, "no transaction", ours, theirs, cost=True))

        def run() -> None:
            reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            compare("at the start of a transaction")
            for step in range(1, STEPS + 1):
                for queue in held, free:
                    queue.pass_through(sized(JOBS_PER_STEP))
                compare(f"{step * JOBS_PER_STEP:,} jobs into a transaction")
            reader.execute("COMMIT")
            compare("after the transaction and a vacuum")

        repeat(benchmark, run, lambda: None, 1)
    report(results)
