"""The brokers that are measured over AMQP: `minibroker serve` and RabbitMQ.

Each runs in its own process. Comparisons with RabbitMQ are skipped if it is not installed.
"""

from __future__ import annotations

import os
import socket
import struct
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from minibroker import shared

from . import launchers

__all__ = [
    "Brokers",
    "cpu_clock",
    "cpu_time",
    "require_rabbitmq",
    "resident_bytes",
    "start_broker_process",
]

REQUIRED = os.environ.get("MINIBROKER_REQUIRE_SERVERS") == "1"


def resident_bytes(pid: int) -> int:
    """Return a process's resident memory in bytes."""
    status = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
    line = next(line for line in status.splitlines() if line.startswith("VmRSS"))
    return int(line.split()[1]) << 10


def cpu_clock(pid: int) -> int:
    """Return the ID of a process's CPU clock, as clock_getcpuclockid(3) does on Linux."""
    return ~pid << 3 | 2


def cpu_time(pid: int) -> dict[str, float]:
    """Return a process's CPU time in seconds, split into user ("Python") and kernel time."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
    tick = os.sysconf("SC_CLK_TCK")
    return {"Python": int(fields[11]) / tick, "kernel": int(fields[12]) / tick}


def start_broker_process(directory: Path, stack: ExitStack) -> int:
    """Start the broker process of a shared directory, and return its ID. `stack` stops it."""
    stack.callback(lambda: shared.take_over(directory).release())
    connection = stack.enter_context(shared.connect(directory))
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    pid: int = struct.unpack("3i", credentials)[0]
    return pid


class _WithoutZlibNg(launchers.MiniBrokerServer):  # type: ignore[misc,name-defined]  # imported dynamically
    """`minibroker serve` in a process in which importing `zlib_ng` raises `ImportError`."""

    def _spawn(self) -> Any:
        prelude = "import sys; sys.modules['zlib_ng'] = None"
        command = ["serve", "--port", "0", *self.options]
        return launchers.CliProcess(command, prelude=prelude, errors=self.directory / "errors.log")


class Brokers:
    """A set of broker processes, each started on first use."""

    def __init__(self, directory: Path, disk: Path, *, smoke: bool = False) -> None:
        """Store the brokers' data under `disk` and their other files under `directory`.

        With `smoke`, use the test suite's shared RabbitMQ nodes instead of starting one.
        """
        self._directory = directory
        self._disk = disk
        self._smoke = smoke
        self._vhosts = ExitStack()
        self._running: dict[str, Any] = {}

    def minibroker(
        self,
        loop: str | None = None,
        *,
        durable: bool = False,
        history: bool = True,
        api: bool = False,
    ) -> Any:
        """Return a MiniBroker server, with a data directory if `durable`.

        The server chooses its event loop unless `loop` is given. The message history is on unless
        `history` is false. With `api`, the server announces its `management_url`.
        """
        if loop == "uvloop" and find_spec("uvloop") is None:
            _missing("uvloop is not installed: pip install uvloop")
        name = f"minibroker-{loop}-{durable}-{history}-{api}"
        options = ["--log-level", "error"]
        if loop:
            options += ["--loop", loop]
        if api:
            options += ["--management", "0"]
        if not history:
            options += ["--history", "0"]
        if durable:
            options += ["--data", str(self._disk / name)]
        return self._started(name, launchers.MiniBrokerServer, *options)

    def minibroker_without_zlib_ng(self) -> Any:
        """Return a server with a data directory that uses the standard library's checksum."""
        if find_spec("zlib_ng") is None:  # the other servers would not differ from this one
            _missing("zlib-ng is not installed: pip install zlib-ng")
        name = "minibroker-zlib"
        options = ["--log-level", "error", "--data", str(self._disk / name)]
        return self._started(name, _WithoutZlibNg, *options)

    def rabbitmq(self) -> Any:
        """Return a node of the tests' RabbitMQ version, with default settings and no plugins."""
        require_rabbitmq()
        if self._smoke:
            return launchers.shared_server("rabbitmq")
        return self._started("rabbitmq", launchers.RabbitMQServer)

    def rabbitmq_url(self) -> str:
        """Return the URL of a RabbitMQ virtual host that no other pytest-xdist worker uses."""
        if self._smoke:
            return str(self._vhosts.enter_context(launchers.rabbitmq_vhost()))
        return str(self.rabbitmq().url)

    def _started(self, name: str, make: Any, *options: str) -> Any:
        if name not in self._running:
            directory = (self._disk if name == "rabbitmq" else self._directory) / f"{name}-files"
            directory.mkdir()
            server = make(directory, *options)
            server.start()
            self._running[name] = server
        return self._running[name]

    def close(self) -> None:
        """Stop all brokers."""
        for server in self._running.values():
            server.close()
        self._vhosts.close()


def require_rabbitmq() -> None:
    """Skip the benchmark if RabbitMQ is not installed."""
    if not launchers.rabbitmq_command().exists():
        _missing("RabbitMQ is not installed: apt-get install rabbitmq-server")


def _missing(reason: str) -> None:
    if REQUIRED:
        pytest.fail(reason)
    pytest.skip(reason)
