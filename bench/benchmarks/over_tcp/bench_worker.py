"""Compares the worker with Dramatiq and with Celery's thread pool, on `minibroker serve`.

Each worker is one process with a concurrency of 8, late acks and otherwise default settings. It
drains a pre-filled durable queue over `amqp://` with a trivial handler. Its start-up is not timed.
The messages are those of `harness/messages.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

import pytest

from ...harness.race import Contender, Race
from ...peers.libraries.worker_process import WorkerProcess

if TYPE_CHECKING:
    from ...conftest import RunRace, Sized
    from ...peers.servers.amqp_brokers import Brokers

MESSAGES = 5000
ROUNDS = 7


def contenders(stack: ExitStack, url: str, number: int, *libraries: str) -> Iterator[Contender]:
    for library in libraries:
        worker = stack.enter_context(closing(WorkerProcess(library, url, number)))
        yield Contender(library, worker.drain, number, prepare=worker.start)


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def bench_trivial_handler(kind: str, brokers: Brokers, run_race: RunRace, sized: Sized) -> None:
    url = brokers.minibroker().url
    with ExitStack() as stack:
        workers = contenders(stack, url, sized(MESSAGES), kind, "Dramatiq", "Celery")
        run_race(Race(f"{kind} worker", *workers), ROUNDS)


@pytest.mark.parametrize("scheme", ["amqp", "minibroker"])
def bench_beside_idle_queues(
    scheme: str, brokers: Brokers, run_race: RunRace, sized: Sized
) -> None:
    url = brokers.minibroker().url.replace("amqp", scheme, 1)
    with ExitStack() as stack:
        workers = contenders(stack, url, sized(MESSAGES), "20 idle queues", "blocking")
        run_race(Race(f"worker beside 20 idle queues on {scheme}://", *workers), ROUNDS)
