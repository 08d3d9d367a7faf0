"""The two AMQP servers that the clients connect to: `minibroker serve` and a real RabbitMQ.

Each has its own directory and free loopback ports. Unless a test chooses a version, both use the
one in MINIBROKER_TEST_RABBITMQ. The default is 4.2, like the default profile, or Debian's 3.10 if
4.2 is not installed.
"""

from __future__ import annotations

import os
import socket
import sys
from itertools import count, islice
from pathlib import Path
from typing import Literal, NoReturn

import pytest

from .needed import missing
from .processes import ServerProcess

PATIENCE = 180
"""Seconds for a server to be ready: a busy machine takes long. One that ends is not waited for."""
EXTERNAL = Path(__file__).parents[2] / ".venv" / "external"
"""Where .ci/external-servers installs."""
INSTALLED = {"3.10": Path("/usr"), **{v: EXTERNAL / f"rabbitmq-{v}" for v in ("3.13", "4.2")}}
"""Where each RabbitMQ is, with its Erlang: Debian's, and those of conda-forge."""
VERSION = os.environ.get("MINIBROKER_TEST_RABBITMQ") or (
    "4.2" if (INSTALLED["4.2"] / "stamp").exists() else "3.10"
)


def rabbitmq_command(name: str = "rabbitmq-server", version: str = VERSION) -> Path:
    """One of RabbitMQ's commands, installed or not. Those on the PATH change user or directory."""
    return INSTALLED[version] / "lib/rabbitmq" / ("bin" if version == "3.10" else "sbin") / name


def not_installed(directory: Path, what: str) -> NoReturn:
    """End a test whose program is missing; it is skipped where .ci/external-servers said why."""
    without = directory / "without"
    if without.exists():
        pytest.skip(without.read_text(encoding="utf-8"))
    missing(what)


class AmqpServer:
    """A server on a port that stays the same when it is started again."""

    kind: Literal["minibroker", "rabbitmq"]
    host = "127.0.0.1"

    def __init__(self, directory: Path, version: str) -> None:
        self.directory = directory
        self.version = version
        self.port = 0
        self.running: ServerProcess | None = None
        self._ready = False

    @property
    def url(self) -> str:
        """Where the clients connect to, with the name and password of the default user."""
        return f"amqp://guest:guest@{self.host}:{self.port}"

    @property
    def pid(self) -> int:
        """The server's process number. Raises RuntimeError while it is not running."""
        return self._alive().pid

    def begin(self) -> None:
        """Start the program, without waiting for it."""
        self._ready = False
        self.running = self._launch()

    def wait(self) -> None:
        """Wait until it accepts connections. Raises RuntimeError when it does not."""
        if not self._ready:
            self._await_ready(self._alive())
            self._ready = True

    def start(self) -> None:
        """Start the program and wait until it accepts connections."""
        self.begin()
        self.wait()

    def stop(self) -> int:
        """End the server as an administrator does, and wait; its exit code."""
        running, self.running = self._alive(), None
        return running.stop()

    def tell_to_stop(self) -> None:
        """Tell the server to end, as an administrator does, without waiting for it."""
        self._alive().ask_to_end()

    def kill(self) -> None:
        """End the server as a crash does, and wait."""
        running, self.running = self._alive(), None
        running.kill()

    def restart(self) -> None:
        """Kill the server and start it again on the same port."""
        self.kill()
        self.start()

    def close(self) -> None:
        """End everything that was started."""
        if self.running is not None:
            self.stop()

    def log(self) -> str:
        """What the server wrote to standard error since the first start."""
        path = self.directory / "errors.log"
        return path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""

    def _launch(self) -> ServerProcess:
        raise NotImplementedError

    def _await_ready(self, running: ServerProcess) -> None:
        raise NotImplementedError

    def _alive(self) -> ServerProcess:
        if self.running is None:
            raise RuntimeError(f"{self.kind} is not running")
        return self.running


class MiniBrokerServer(AmqpServer):
    """`minibroker serve`, with further options of that command."""

    kind = "minibroker"

    def __init__(self, directory: Path, *options: str, version: str = VERSION) -> None:
        super().__init__(directory, version)
        self.options = ("--profile", f"rabbitmq-{version}", *options)

    def _launch(self) -> ServerProcess:
        self.port = self.port or free_ports(1)[0]
        command = [sys.executable, "-m", "minibroker", "serve", "--port", str(self.port)]
        return ServerProcess([*command, *self.options], self.directory / "errors.log")

    def _await_ready(self, running: ServerProcess) -> None:
        self.port = int(running.wait_for(r"^ready amqp://.*:(\d+)$", PATIENCE)[1])

    @property
    def management_url(self) -> str:
        """Where its HTTP API is. Raises RuntimeError where it says none."""
        return self._alive().wait_for(r"^management (http://.*)$", PATIENCE)[1]


class RabbitMQServer(AmqpServer):
    """A RabbitMQ with a port mapper (epmd) of its own, and with plugins. Skips without one.

    With `rabbitmq_management` it has its HTTP API at `api`.
    """

    kind = "rabbitmq"

    def __init__(self, directory: Path, *plugins: str, version: str = VERSION) -> None:
        super().__init__(directory, version)
        self.program = rabbitmq_command(version=version)
        if not self.program.exists():
            not_installed(INSTALLED[version], f"RabbitMQ {version} ({self.program})")
        self.plugins = plugins
        self.api_port = 0
        self._mapper: ServerProcess | None = None
        self._node_port = self._mapper_port = 0

    def close(self) -> None:
        """End RabbitMQ and its port mapper."""
        super().close()
        if self._mapper is not None:
            self._mapper.kill()
            self._mapper = None

    def _launch(self) -> ServerProcess:
        # The node would start a port mapper that outlives it.
        if self._mapper is None:
            self.port, self._node_port, self._mapper_port, self.api_port = free_ports(4)
            self._mapper = self._start_mapper()
            self._write_settings()
        return ServerProcess(
            [self.program], self.directory / "errors.log", {**os.environ, **self._environment()}
        )

    def _await_ready(self, running: ServerProcess) -> None:
        running.wait_for("Server startup complete", PATIENCE)

    def _start_mapper(self) -> ServerProcess:
        epmd = INSTALLED[self.version] / "bin/epmd"
        command = [epmd, "-debug", "-port", str(self._mapper_port), "-address", self.host]
        # It says that it runs on its standard error.
        mapper = ServerProcess(
            ["sh", "-c", 'exec "$@" 2>&1', "sh", *command], self.directory / "epmd.log"
        )
        mapper.wait_for("epmd running", PATIENCE)
        return mapper

    @property
    def api(self) -> str:
        """The URL of its HTTP API, with the name and password of the default user."""
        return f"http://guest:guest@{self.host}:{self.api_port}"

    def _write_settings(self) -> None:
        plugins = ",".join(self.plugins)
        (self.directory / "enabled_plugins").write_text(f"[{plugins}].\n", encoding="utf-8")
        if "rabbitmq_management" in self.plugins:
            (self.directory / "rabbitmq.conf").write_text(
                f"management.tcp.ip = {self.host}\nmanagement.tcp.port = {self.api_port}\n"
                "collect_statistics_interval = 100\n",  # milliseconds: its numbers are that old
                encoding="utf-8",
            )

    def _environment(self) -> dict[str, str]:
        home = str(self.directory)
        return {
            "HOME": home,
            "PATH": os.pathsep.join([str(INSTALLED[self.version] / "bin"), os.environ["PATH"]]),
            "RABBITMQ_NODENAME": "interop@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": self.host,
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_DIST_PORT": str(self._node_port),
            "ERL_EPMD_PORT": str(self._mapper_port),
            "ERL_EPMD_ADDRESS": self.host,
            "RABBITMQ_MNESIA_BASE": f"{home}/mnesia",
            "RABBITMQ_LOG_BASE": f"{home}/log",
            "RABBITMQ_LOGS": "-",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{home}/enabled_plugins",
            "RABBITMQ_CONFIG_FILE": f"{home}/rabbitmq",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": (
                "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"
            ),
        }


class RabbitMQWithMQTT(RabbitMQServer):
    """The same with its plugin for MQTT, at `mqtt_port`."""

    def __init__(self, directory: Path, version: str = VERSION) -> None:
        super().__init__(directory, "rabbitmq_mqtt", version=version)
        self.mqtt_port = 0

    def _write_settings(self) -> None:
        super()._write_settings()
        (self.mqtt_port,) = free_ports(1)
        settings = f"mqtt.listeners.tcp.1 = {self.host}:{self.mqtt_port}\n"
        (self.directory / "rabbitmq.conf").write_text(settings, encoding="utf-8")


FIRST_PORT, PORTS = 20_000, 12_000
"""Below those that systems give to sockets that ask for any."""
SHARES = 60
"""Each process takes every 60th: those of one run, whose numbers are near, have none in common."""
_numbers = count(os.getpid(), SHARES)


def free_ports(number: int) -> list[int]:
    """Ports of the loopback address that nobody uses, all different.

    Nobody is given one of them while its server is being started, or started again.
    """
    ports = (FIRST_PORT + next(_numbers) % PORTS for _ in range(PORTS // SHARES))
    return list(islice(filter(_is_free, ports), number))


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
