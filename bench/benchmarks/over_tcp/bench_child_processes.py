"""Compares a CPU-bound handler in two child processes with one process, on `minibroker serve`.

The handler adds up a million squares in Python. The timing covers concurrent RPC calls, but not the
start of the worker. A speedup requires two idle cores.
"""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from subprocess import PIPE, Popen
from typing import TYPE_CHECKING

from minibroker_client import JobClient

from ...harness.race import Contender, Race
from ...peers.libraries import cpu_bound_worker

if TYPE_CHECKING:
    from ...conftest import RunRace, Sized
    from ...peers.servers.amqp_brokers import Brokers

CALLS, CALLERS = 40, 8
SQUARES = 1_000_000
ROUNDS = 7


def bench_cpu_bound_handler(brokers: Brokers, run_race: RunRace, sized: Sized) -> None:
    url, number = brokers.minibroker().url, sized(CALLS)
    with ExitStack() as stack, JobClient(url) as rpc, ThreadPoolExecutor(CALLERS) as callers:

        def contender(name: str, processes: int) -> Contender:
            queue = f"squares-{processes}"
            command = [sys.executable, cpu_bound_worker.__file__, url, queue, str(processes)]
            worker = stack.enter_context(Popen(command, stdin=PIPE, stdout=PIPE, text=True))
            assert worker.stdout is not None
            assert worker.stdout.readline() == "ready\n"
            call = partial(rpc.call, queue)
            return Contender(name, lambda: list(callers.map(call, [SQUARES] * number)), number)

        peers = [
            contender("one child process", 1),
            contender("no child processes", 0),
        ]
        run_race(Race("CPU-bound handler", contender("two child processes", 2), *peers), ROUNDS)
