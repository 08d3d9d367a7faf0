"""The container in examples/docker, tested without Docker by running its Dockerfile as a script."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import pika
import pytest
import yaml

from ..support.installed import require_module
from ..support.ports import free_ports
from ..support.servers.process import ServerProcess

ROOT = Path(__file__).resolve().parents[2]
DOCKER = ROOT / "examples" / "docker"
CONTAINER_PATH = re.compile(r"/(?:src|usr/local/bin|etc|var|bitnami)\b")
"""Matches absolute paths inside the container."""


class Container:
    """The result of running a Dockerfile, with a directory as the container's root."""

    def __init__(self, root: Path, *, install: bool = True) -> None:
        """Run the Dockerfile. Without `install`, the checkout takes the place of the package."""
        self.root = root
        self.environment = {
            **{name: value for name, value in os.environ.items() if "MINIBROKER" not in name},
            # The test environment's pip uses the installed packages and needs no network.
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PIP_TARGET": str(root / "packages"),
            "PYTHONPATH": str(root / "packages"),
            "PIP_NO_DEPS": "1",
            "PIP_NO_BUILD_ISOLATION": "0",
            "PIP_NO_INDEX": "1",
        }
        self.command: list[str] = []
        for destination in ("usr/local/bin", "var/lib"):  # present in every base image
            (root / destination).mkdir(parents=True)
        for line in (DOCKER / "Dockerfile").read_text(encoding="utf-8").splitlines():
            word, _, rest = line.partition(" ")
            if word != "#" and (install or "/src" not in rest):
                getattr(self, f"_{word.lower()}")(self._relocated(rest))

    def _relocated(self, text: str) -> str:
        return CONTAINER_PATH.sub(lambda path: f"{self.root}{path[0]}", text)

    def _copy(self, rest: str) -> None:
        *sources, target = rest.split()
        for source in sources:
            if (ROOT / source).is_dir():
                shutil.copytree(ROOT / source, target, ignore=shutil.ignore_patterns("__pycache__"))
                continue
            destination = Path(target, Path(source).name) if target.endswith("/") else Path(target)
            destination.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / source, destination)

    def _run(self, rest: str) -> None:
        self.run("sh", "-ec", rest)

    def _env(self, rest: str) -> None:
        self.environment |= dict(pair.split("=", 1) for pair in rest.split())

    def _cmd(self, rest: str) -> None:
        self.command = json.loads(rest)

    def _entrypoint(self, rest: str) -> None:
        self.entrypoint = self.root / "usr/local/bin" / json.loads(rest)[0]
        self.entrypoint.write_text(self._relocated(self.entrypoint.read_text()))

    def _skip(self, rest: str) -> None:
        """Skip an instruction that requires Docker."""

    _from = _volume = _expose = _skip

    def run(self, *command: str) -> None:
        subprocess.run(command, env=self.environment, check=True, cwd=self.root)


@pytest.mark.integration
def test_the_container_replaces_the_rabbitmq_image(tmp_path: Path) -> None:
    require_module("hatchling")
    service: dict[str, Any] = yaml.safe_load((DOCKER / "compose.yaml").read_text())["services"]
    variables = service["rabbitmq"]["environment"]
    container = Container(tmp_path)
    (tmp_path / "etc/rabbitmq/rabbitmq.conf").write_text("net_ticktime = a\n")  # as if mounted
    (port,) = free_ports(1)
    container.environment |= {
        **variables,
        "MINIBROKER_HOST": "127.0.0.1",
        "MINIBROKER_PORT": str(port),
        "PATH": f"{tmp_path}/packages/bin:{tmp_path}/usr/local/bin:{os.environ['PATH']}",
    }
    log = tmp_path / "log"
    server = ServerProcess(container.command, log, container.environment)
    try:
        server.wait_for(r"^ready amqp://", 20)
        login = pika.PlainCredentials(
            variables["RABBITMQ_DEFAULT_USER"], variables["RABBITMQ_DEFAULT_PASS"]
        )
        vhost = variables["RABBITMQ_DEFAULT_VHOST"]
        where = pika.ConnectionParameters("127.0.0.1", port, vhost, login)
        with pika.BlockingConnection(where) as connection:
            connection.channel().queue_declare("jobs", durable=True)
        container.run(*service["rabbitmq"]["healthcheck"]["test"][1:])
        container.run("rabbitmqctl", "purge_queue", "-p", vhost, "jobs")
        container.run("rabbitmq-plugins", "enable", "rabbitmq_consistent_hash_exchange")
    finally:
        server.stop()
    assert (tmp_path / "var/lib/rabbitmq/mnesia/minibroker").is_dir()
    assert "consistent_hash" in (tmp_path / "etc/rabbitmq/enabled_plugins").read_text()
    assert "Server startup complete" in log.read_text()
    assert (
        "rabbitmq.conf, line 1: net_ticktime is not supported and has no effect" in log.read_text()
    )


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="changes the user")
@pytest.mark.parametrize("volume", ["var/lib/rabbitmq", "var/lib/rabbitmq/mnesia", "bitnami"])
def test_the_unprivileged_broker_stores_its_data_in_a_volume_that_root_owns(volume):
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        root = Path(name)
        root.chmod(0o755)
        container = Container(root, install=False)
        shutil.rmtree(root / volume, ignore_errors=True)
        (root / volume).mkdir(0o755)
        # Another user may not be able to run this Python, so a script writes the broker's files.
        server = root / "usr/local/bin/rabbitmq-server"
        server.write_text(
            '#!/bin/sh -e\nmkdir "$MINIBROKER_CTL_DIR"\nid -u > "$MINIBROKER_DATA/log"'
        )
        container.run(container.entrypoint, server)
        assert [each.read_text() for each in (root / volume).rglob("log")] == ["999\n"]
