"""A real RabbitMQ node.

MINIBROKER_TEST_RABBITMQ selects the default version. Without it, that is 4.2, like the default
profile, or Debian's 3.10 if 4.2 is not installed.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from ..installed import EXTERNAL, not_installed
from ..ports import free_ports
from .base import START_TIMEOUT, AmqpServer
from .process import ServerProcess

INSTALLED = {"3.10": Path("/usr"), **{v: EXTERNAL / f"rabbitmq-{v}" for v in ("3.13", "4.2")}}
"""The installation prefix of each RabbitMQ version and its Erlang, from Debian or conda-forge."""
VERSION = os.environ.get("MINIBROKER_TEST_RABBITMQ") or (
    "4.2" if (INSTALLED["4.2"] / "stamp").exists() else "3.10"
)
NO_BUSY_WAITING = "+S 1:1 +SDcpu 1:1 +sbwt none +sbwtdcpu none +sbwtdio none"
"""Erlang arguments for a single scheduler that sleeps while it is idle."""
FAST_CTL_ENVIRONMENT = {
    "RABBITMQ_CTL_ERL_ARGS": f"{NO_BUSY_WAITING} +SDio 1",
    "LANG": "C.UTF-8",
}
"""Variables that stop RabbitMQ's CLI tools from busy-waiting, which is slow on a loaded machine."""


def rabbitmq_command(name: str = "rabbitmq-server", version: str = VERSION) -> Path:
    """Return the path of a RabbitMQ script, bypassing the wrappers on PATH that switch users."""
    return INSTALLED[version] / "lib/rabbitmq" / ("bin" if version == "3.10" else "sbin") / name


class RabbitMQServer(AmqpServer):
    """A node with the given plugins and its own Erlang port mapper (epmd).

    The plugins listen on `api_port`, `metrics_port`, `mqtt_port`, `stomp_port` and
    `web_stomp_port`. A `rabbitmq.conf` that is already in the directory replaces these settings.
    The HTTP API's statistics are updated every `statistics_interval` milliseconds.
    """

    kind = "rabbitmq"
    node = "interop@localhost"
    erlang_arguments = ""

    def __init__(
        self, directory: Path, *plugins: str, version: str = VERSION, statistics_interval: int = 100
    ) -> None:
        super().__init__(directory, version)
        self.program = rabbitmq_command(version=version)
        if not self.program.exists():
            not_installed(INSTALLED[version], f"RabbitMQ {version} ({self.program})")
        self.plugins = plugins
        self._statistics_interval = statistics_interval
        self.port, self.api_port, self.metrics_port, self.mqtt_port = free_ports(4)
        self.stomp_port, self.web_stomp_port, self._node_port, self._mapper_port = free_ports(4)
        self._mapper: ServerProcess | None = None

    @property
    def api(self) -> str:
        """The URL of the HTTP API, with the default user's credentials."""
        return f"http://guest:guest@{self.host}:{self.api_port}"

    def evaluate(self, expression: str) -> str:
        """Evaluate Erlang code on the node, like `rabbitmqctl eval` but without a second VM."""
        program = INSTALLED[self.version] / "lib/erlang/bin/erl_call"
        cookie = (self.directory / ".erlang.cookie").read_text(encoding="ascii")
        command = [program, "-address", f"{self.host}:{self._node_port}", "-c", cookie, "-r", "-e"]
        return subprocess.check_output(
            command, input=f"{expression}.\n", text=True, timeout=START_TIMEOUT
        )

    def close(self) -> None:
        """Kill the node and its port mapper."""
        super().close()
        if self._mapper is not None:
            self._mapper.kill()
            self._mapper = None

    def _spawn(self) -> ServerProcess:
        # A port mapper that the node starts by itself would keep running after the tests.
        if self._mapper is None:
            self._start_mapper()
            self._write_settings()
        return ServerProcess(
            [self.program], self.directory / "errors.log", {**os.environ, **self._environment()}
        )

    def _await_ready(self, running: ServerProcess) -> None:
        running.wait_for("Server startup complete", START_TIMEOUT)

    def _start_mapper(self) -> None:
        epmd = INSTALLED[self.version] / "bin/epmd"
        command = [epmd, "-debug", "-port", str(self._mapper_port), "-address", self.host]
        # epmd reports readiness on standard error.
        self._mapper = ServerProcess(
            ["sh", "-c", 'exec "$@" 2>&1', "sh", *command], self.directory / "epmd.log"
        )
        self._mapper.wait_for("epmd running", START_TIMEOUT)

    def _write_settings(self) -> None:
        plugins = ",".join(self.plugins)
        (self.directory / "enabled_plugins").write_text(f"[{plugins}].\n", encoding="utf-8")
        by_plugin = {
            "rabbitmq_management": (
                f"management.tcp.ip = {self.host}\nmanagement.tcp.port = {self.api_port}\n"
                f"collect_statistics_interval = {self._statistics_interval}\n"
            ),
            "rabbitmq_prometheus": (
                f"prometheus.tcp.ip = {self.host}\nprometheus.tcp.port = {self.metrics_port}\n"
            ),
            "rabbitmq_mqtt": f"mqtt.listeners.tcp.1 = {self.host}:{self.mqtt_port}\n",
            "rabbitmq_stomp": f"stomp.listeners.tcp.1 = {self.host}:{self.stomp_port}\n",
            "rabbitmq_web_stomp": (
                f"web_stomp.tcp.ip = {self.host}\nweb_stomp.tcp.port = {self.web_stomp_port}\n"
            ),
        }
        # Web STOMP enables STOMP, which would listen on all interfaces.
        implied = ["rabbitmq_stomp"] if "rabbitmq_web_stomp" in self.plugins else []
        enabled = dict.fromkeys([*self.plugins, *implied])
        settings = "".join(by_plugin.get(plugin, "") for plugin in enabled)
        file = self.directory / "rabbitmq.conf"
        if settings and not file.exists():
            file.write_text(settings, encoding="utf-8")

    def _environment(self) -> dict[str, str]:
        home = str(self.directory)
        return {
            "HOME": home,
            "PATH": os.pathsep.join([str(INSTALLED[self.version] / "bin"), os.environ["PATH"]]),
            "RABBITMQ_NODENAME": self.node,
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
                "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} "
                + self.erlang_arguments
            ),
        }


class RabbitMQPeer(RabbitMQServer):
    """A node that forms a cluster with a running one, and shares its port mapper."""

    erlang_arguments = NO_BUSY_WAITING

    def __init__(self, directory: Path, seed: RabbitMQServer) -> None:
        super().__init__(directory, version=seed.version)
        self.node, self._mapper_port = f"peer{self.port}@localhost", seed._mapper_port
        shutil.copy(seed.directory / ".erlang.cookie", directory)
        (directory / "rabbitmq.conf").write_text(
            f"cluster_formation.classic_config.nodes.1 = {seed.node}\n"
            f"cluster_formation.classic_config.nodes.2 = {self.node}\n",
            encoding="utf-8",
        )

    def _start_mapper(self) -> None:
        pass
