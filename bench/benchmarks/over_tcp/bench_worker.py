"""Compares the worker with Dramatiq and with Celery's thread pool, on `minibroker serve`.

Each worker is one process with a concurrency of 8, late acks and otherwise default settings. It
drains a pre-filled durable queue over `amqp://` with a trivial handler. Its start-up is not timed.
The messages are those of `harness/messages.py`.
"""

from __future__ import annotations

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


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def bench_trivial_handler(kind: str, brokers: Brokers, run_race: RunRace, sized: Sized) -> None:
    url, number = brokers.minibroker().url, sized(MESSAGES)
    with ExitStack() as stack:

        def contender(library: str) -> Contender:
            worker = stack.enter_context(closing(WorkerProcess(library, url, number)))
            return Contender(library, worker.drain, number, prepare=worker.start)

        peers = [contender(library) for library in ("Dramatiq", "Celery")]
        run_race(Race(f"{kind} worker", contender(kind), *peers), ROUNDS)
