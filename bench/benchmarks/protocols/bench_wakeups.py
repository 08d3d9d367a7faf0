"""Counts the wake-ups of idle processes: the context switches of all their threads, per second."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.request import urlopen

import pytest

from minibroker.shared import stop_if_idle

from ...conftest import repeat
from ...harness.race import Result, Spread
from ...peers.servers.launchers import MiniBrokerServer

if TYPE_CHECKING:
    from collections.abc import Callable

    from pytest_benchmark.fixture import BenchmarkFixture

START_TIMEOUT = 120
SETTLING_TIME = 10
ROUND_TIME = 10
ROUNDS = 3
WORKER = """
import sys
from minibroker_client import Worker
worker = Worker(sys.argv[1], **({"processes": 1} if sys.argv[2:] else {}))
worker.handler("jobs")(print)
worker.run()
"""


def _context_switches(pid: int) -> int:
    threads = (each.read_text("utf-8") for each in Path(f"/proc/{pid}/task").glob("*/status"))
    return sum(map(int, re.findall(r"ctxt_switches:\s+(\d+)", "".join(threads))))


def _start_processes(directory: Path, stack: ExitStack) -> dict[str, int]:
    """Start the processes to measure, and return their IDs by description."""

    def serve(name: str) -> MiniBrokerServer:
        (directory / name).mkdir()
        data = str(directory / name / "data")
        server = MiniBrokerServer(directory / name, "--data", data, "--management", "0")
        stack.enter_context(closing(server)).start()
        return server

    def python(*arguments: str) -> int:
        process = stack.enter_context(subprocess.Popen([sys.executable, *arguments]))
        stack.callback(process.terminate)
        return process.pid

    alone, central, workers = serve("alone"), serve("central"), serve("workers")
    urlopen(alone.management_url).close()  # the first request starts the HTTP server
    stack.callback(stop_if_idle, directory / "shared")
    base, bridge = directory.as_uri(), ("-m", "minibroker", "bridge", "--queue=q", "--exchange=")
    pids = {
        "serve --data": alone.pid,
        "serve --data with two workers": workers.pid,
        "serve --data with a bridge": central.pid,
        "bridge from file: to a server": python(*bridge, f"--from={base}/b", f"--to={central.url}"),
        "worker on file:": python("-c", WORKER, f"{base}/worker"),
        "worker on a shared directory": python("-c", WORKER, f"{base}/shared?shared=true"),
        "worker on a server": python("-c", WORKER, workers.url),
        "worker with processes=1": python("-c", WORKER, workers.url, "processes"),
    }
    lock, end = directory / "shared" / "lock", time.monotonic() + START_TIMEOUT
    while not lock.exists() and time.monotonic() < end:
        time.sleep(1)
    time.sleep(SETTLING_TIME)
    return pids | {"broker process": int(lock.read_text("ascii"))}


@pytest.mark.skipif(sys.platform != "linux", reason="context switches are read from /proc")
def bench_idle_processes(
    benchmark: BenchmarkFixture, report: Callable[[list[Result]], None], directory: Path
) -> None:
    if not benchmark.enabled:
        pytest.skip("it only waits for processes")
    with ExitStack() as stack:
        pids = _start_processes(directory, stack)
        rates: dict[str, list[float]] = {name: [] for name in pids}

        def count() -> None:
            before = {name: _context_switches(pid) for name, pid in pids.items()}
            time.sleep(ROUND_TIME)
            for name, pid in pids.items():
                rates[name].append((_context_switches(pid) - before[name]) / ROUND_TIME)

        repeat(benchmark, count, lambda: None, ROUNDS)
    report([Result(f"wake-ups per second, {name}", Spread.of(rates[name])) for name in rates])
