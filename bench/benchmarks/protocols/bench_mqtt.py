"""Compares MQTT throughput with Mosquitto and RabbitMQ's plugin, and measures idle-client memory.

One device publishes 100-byte messages to another over plain sockets, 100 at a time. All servers
keep their state in memory.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

from ...harness.mqtt_load import MqttLoad, connected
from ...harness.race import Contender, Race, Result, Spread
from ...peers.servers import launchers
from ...peers.servers.amqp_brokers import require_rabbitmq, resident_bytes
from ...peers.servers.launchers import MosquittoServer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import RunRace, Sized

MESSAGES = 5000
IDLE = 2000
ROUNDS = 7


class Mosquitto(MosquittoServer):  # type: ignore[misc]  # imported as Any
    """Debian's Mosquitto, configured without persistence."""

    def _command(self) -> list[str | Path]:
        program, option, settings = super()._command()
        lines = [f"listener {self.port} {self.host}", "allow_anonymous true", "user root"]
        settings.write_text("\n".join(lines), encoding="utf-8")
        return [program, option, settings]


@pytest.fixture
def closing() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def started(closing: ExitStack, server: Any) -> Any:
    """Start a server that is stopped at the end of the benchmark."""
    server.directory.mkdir(exist_ok=True)
    return closing.enter_context(server)


def minibroker(closing: ExitStack, directory: Path) -> tuple[Any, int]:
    """Start MiniBroker, and return the server and its MQTT port."""
    (port,) = launchers.free_ports(1)
    options = ["--mqtt", f"127.0.0.1:{port}", "--no-management", "--log-level", "error"]
    return started(closing, launchers.MiniBrokerServer(directory, *options)), port


@pytest.fixture(scope="module")
def ports(tmp_path_factory: pytest.TempPathFactory, smoke: bool) -> Iterator[dict[str, int]]:
    """Start the three servers, and yield their MQTT ports by name."""
    require_rabbitmq()
    directory = tmp_path_factory.mktemp("mqtt")
    with ExitStack() as stack:
        _, port = minibroker(stack, directory / "ours")
        mosquitto = started(stack, Mosquitto(directory / "mosquitto"))
        if smoke:
            rabbitmq = stack.enter_context(launchers.reserved_server("rabbitmq-protocols"))
        else:
            rabbitmq = launchers.RabbitMQServer(directory / "rabbitmq", "rabbitmq_mqtt")
            started(stack, rabbitmq)
        yield {
            "MiniBroker": port,
            "Mosquitto": mosquitto.port,
            "RabbitMQ's plugin": rabbitmq.mqtt_port,
        }


@pytest.mark.parametrize("qos", [0, 1])
def bench_mqtt(
    ports: dict[str, int], closing: ExitStack, run_race: RunRace, sized: Sized, qos: int
) -> None:
    number = sized(MESSAGES)
    contenders = []
    for name, its_port in ports.items():
        line = MqttLoad(its_port, qos)
        closing.callback(line.close)
        contenders.append(Contender(name, lambda line=line: line.transfer(number), number))  # type: ignore[misc]  # a lambda's default
    ours, mosquitto, rabbitmq = contenders
    run_race(Race(f"MQTT, QoS {qos}", ours, mosquitto, rabbitmq), ROUNDS)


def bench_idle_devices(
    closing: ExitStack, report: Callable[[list[Result]], None], sized: Sized,
    benchmark: BenchmarkFixture, tmp_path: Path,
) -> None:  # fmt: skip
    number = sized(IDLE)
    server, port = minibroker(closing, tmp_path)

    def connect() -> None:
        for each in range(number):
            device = connected(port, f"device-{each}", f"devices/{each}/orders", 1)
            closing.callback(device.close)

    before = resident_bytes(server.pid)
    benchmark.pedantic(connect, rounds=1)  # type: ignore[no-untyped-call]  # untyped
    each = (resident_bytes(server.pid) - before) / number
    report([Result("bytes per idle MQTT client", Spread.of([each]))])
