"""Compares the startup time and idle memory of `minibroker serve --data` with RabbitMQ's.

Both brokers restart after a clean shutdown, on an initialized data directory without queues.
RabbitMQ has no plugins, and its port mapper (epmd) is already running.
"""

from __future__ import annotations

import time
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from ...harness.amqp_load import LoadConnection
from ...harness.race import Contender, Race, Result, Spread
from ...peers.servers import launchers
from ...peers.servers.amqp_brokers import require_rabbitmq, resident_bytes

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from ...conftest import RunRace

ROUNDS = 5
POLL_INTERVAL = 0.005
START_TIMEOUT = 180
IDLE_TIME = 10
"""Seconds for a broker to release the memory that it only needs during startup."""


@pytest.fixture
def servers(directory: Path, smoke: bool, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Any]]:
    """Yield MiniBroker and RabbitMQ, not yet started. A smoke run omits RabbitMQ to save time."""
    made = [launchers.MiniBrokerServer(directory, "--data", str(directory / "data"))]
    if not smoke:
        require_rabbitmq()
        (directory / "rabbitmq").mkdir()
        made.append(launchers.RabbitMQServer(directory / "rabbitmq"))
        # An installed package has bytecode files. The warm-up writes them.
        monkeypatch.setenv("PYTHONPYCACHEPREFIX", str(directory / "bytecode"))
        monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    with ExitStack() as stack:
        yield [stack.enter_context(closing(server)) for server in made]


def _start_and_connect(server: Any) -> None:
    server.launch()
    deadline = time.monotonic() + START_TIMEOUT
    while server.running.process.poll() is None and time.monotonic() < deadline:
        try:
            LoadConnection(server.port).close()
        except ConnectionRefusedError:
            time.sleep(POLL_INTERVAL)
        else:
            return
    pytest.fail(f"{server.kind} did not start: {server.running.written()}")


def _process_tree(pid: int) -> Iterator[int]:
    yield pid
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in path.read_text(encoding="ascii").split():
            yield from _process_tree(int(child))


def _resident_mebibytes(server: Any) -> float:
    pids = list(_process_tree(server.pid))
    if server.kind == "rabbitmq":
        assert len(pids) > 1, "the kernel does not list the children of RabbitMQ's start script"
        pids.append(server._mapper.pid)
    return sum(map(resident_bytes, pids)) / (1 << 20)


def bench_start_and_idle(
    servers: list[Any], run_race: RunRace, report: Callable[[list[Result]], None], smoke: bool
) -> None:
    """Measure the time from exec to an open AMQP channel, then the memory of all processes."""

    def stop(server: Any) -> None:
        running = [each for each in servers if each.running]
        for each in running:
            each.wait_ready()  # the rest of a startup must not slow down the next turn
        if server in running:
            server.stop()

    contenders = [
        Contender(name, partial(_start_and_connect, server), 1, partial(stop, server))
        for name, server in zip(("MiniBroker", "RabbitMQ"), servers, strict=False)
    ]
    run_race(Race("startup, from exec to an AMQP handshake", *contenders), ROUNDS)
    time.sleep(0 if smoke else IDLE_TIME)
    ours, *peers = map(_resident_mebibytes, servers)
    report([Result("idle memory in MiB, MiniBroker", Spread.of([ours]))])
    for theirs in peers:
        ratio = Result("idle memory", Spread.of([ours / theirs]), "RabbitMQ", cost=True)
        report([Result("idle memory in MiB, RabbitMQ", Spread.of([theirs])), ratio])
