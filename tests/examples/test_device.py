"""The files in examples/device work as docs/embedding/bridges.md describes."""

from __future__ import annotations

import runpy
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker_client import Connection, Exchange, Queue
from minibroker_client.exceptions import NotFound

from ..support.installed import require_command
from ..support.ports import free_ports
from ..support.servers.serve import ServeProcess, environment
from ..support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.integration

DEVICE = Path(__file__).resolve().parents[2] / "examples" / "device"
UNITS = ["minibroker.service", "minibroker-bridge.service"]
PROGRAM = "/usr/local/lib/minibroker/bin/minibroker"
MESSAGE_COUNT = 3


def command(unit: str) -> list[str]:
    """Return the arguments in a systemd unit's `ExecStart` line."""
    lines = (DEVICE / unit).read_text(encoding="utf-8").splitlines()
    (started,) = [line for line in lines if line.startswith("ExecStart=")]
    program, *words = started.removeprefix("ExecStart=").split()
    assert program == PROGRAM
    return words


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServeProcess]:
    """Run the device's broker with a temporary data directory and a free port."""
    name, *options = command("minibroker.service")
    assert name == "serve"
    # The log is not read, and each failed passive declare would add a line to it.
    own = ["--port", "0", "--data", str(tmp_path / "data"), "--log-level", "error"]
    with ServeProcess(*options, *own) as served:
        yield served


def bridge(near: str, far: str, directory: Path) -> subprocess.Popen[str]:
    """Start the device's bridge with its two URLs replaced."""
    text = (DEVICE / "bridge.toml").read_text(encoding="utf-8")
    for own, other in (
        ("minibroker://localhost/", near), ("amqps://device-7:secret@central.example/", far),
    ):  # fmt: skip
        assert text.count(own) == 1
        text = text.replace(own, other)
    config = directory / "bridge.toml"
    config.write_text(text, encoding="utf-8")
    words = [str(config) if word.endswith(".toml") else word for word in command(UNITS[1])]
    return subprocess.Popen(
        [sys.executable, "-m", "minibroker", *words], stderr=subprocess.PIPE, text=True,
        env=environment(),
    )  # fmt: skip


def test_a_device_that_starts_offline_delivers_once_it_is_online(
    served: ServeProcess, tmp_path: Path
) -> None:
    (port,) = free_ports(1)
    process = bridge(served.url, f"amqp://127.0.0.1:{port}/", tmp_path)
    try:
        with Connection(served.url) as own:
            wait_until(lambda: exchange_exists(own, "readings"))
        publish = runpy.run_path(str(DEVICE / "reading.py"))["main"]
        for _ in range(MESSAGE_COUNT):
            publish(served.url)
        with Broker() as broker, Connection(broker) as central:
            queue = Queue("all", Exchange("readings", "topic", durable=True), "#", durable=True)
            bound = queue(central.channel())
            bound.declare()
            with broker.listen(port=port):
                wait_until(lambda: bound.queue_declare(passive=True).message_count == MESSAGE_COUNT)
                found = [bound.get(no_ack=True) for _ in range(MESSAGE_COUNT)]
                process.terminate()
                _, log = process.communicate(timeout=TIMEOUT)
    finally:
        process.kill()
        process.communicate()
    assert [list(message.payload) for message in found] == [["load"]] * MESSAGE_COUNT
    assert {message.delivery_info["routing_key"] for message in found} == {"cpu.load"}
    assert (process.returncode, "3 forwarded, lag 0" in log) == (0, True), log


def exchange_exists(connection: Connection, exchange: str) -> bool:
    try:
        connection.channel().declare_exchange(exchange, passive=True)
    except NotFound:
        return False
    return True


def test_the_units_are_valid(tmp_path: Path) -> None:
    analyze = require_command("systemd-analyze")
    for unit in UNITS:
        text = (DEVICE / unit).read_text(encoding="utf-8")
        (tmp_path / unit).write_text(text.replace(PROGRAM, sys.executable), encoding="utf-8")
    done = subprocess.run(
        [analyze, "verify", *(tmp_path / unit for unit in UNITS)],
        capture_output=True, text=True, timeout=TIMEOUT, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
