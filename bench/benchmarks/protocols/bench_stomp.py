"""Compares STOMP throughput with RabbitMQ's plugin.

One client publishes messages that all differ to four queues, and another acks each one. Both
servers store their data on disk. The load generator's CPU share shows that it is not the limit.
"""

from __future__ import annotations

import shutil
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from ...conftest import DISK
from ...harness.race import Contender, Race, Result, Spread
from ...harness.stomp_load import StompLoad
from ...peers.servers import launchers
from ...peers.servers.amqp_brokers import require_rabbitmq

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from ...conftest import RunRace, Sized

MESSAGES = 5000
ROUNDS = 7


@pytest.fixture(scope="module")
def ports(smoke: bool) -> Iterator[dict[str, int]]:
    """Start both servers, and yield their STOMP ports by name."""
    require_rabbitmq()
    DISK.mkdir(exist_ok=True)
    ours, theirs = (Path(tempfile.mkdtemp(prefix="stomp-", dir=DISK)) for _ in range(2))
    (port,) = launchers.free_ports(1)
    options = ["--stomp", f"127.0.0.1:{port}", "--data", str(ours / "data"), "--no-management"]
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, ours)
        stack.callback(shutil.rmtree, theirs)
        stack.enter_context(launchers.MiniBrokerServer(ours, *options, "--log-level", "error"))
        rabbitmq = stack.enter_context(
            launchers.reserved_server("rabbitmq-stomp")
            if smoke
            else launchers.RabbitMQServer(theirs, "rabbitmq_stomp")
        )
        yield {"MiniBroker": port, "RabbitMQ's plugin": rabbitmq.stomp_port}


@pytest.mark.parametrize("mode", ["transient", "persistent"])
def bench_stomp(
    ports: dict[str, int],
    run_race: RunRace,
    report: Callable[[list[Result]], None],
    sized: Sized,
    mode: str,
) -> None:
    number, persistent = sized(MESSAGES), mode == "persistent"
    case = "STOMP, persistent with receipts" if persistent else "STOMP, transient"
    with ExitStack() as stack:
        loads = {
            name: stack.enter_context(closing(StompLoad(port, number, persistent=persistent)))
            for name, port in ports.items()
        }
        ours, rabbitmq = (
            Contender(name, load.transfer, number, load.prepare) for name, load in loads.items()
        )
        run_race(Race(case, ours, rabbitmq), ROUNDS)
    for name, load in loads.items():
        report([Result(f"{case}: generator's CPU share on {name}", Spread.of(load.cpu_shares))])
