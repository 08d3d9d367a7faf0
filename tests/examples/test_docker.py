"""The container in examples/docker, tested without Docker by running its Dockerfile as a script."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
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
CONTAINER_PATH = re.compile(r"/(?:src|usr/local/bin|etc|var)\b")
"""Matches absolute paths inside the container."""


class Container:
    """The result of running a Dockerfile, with a directory as the container's root."""

    def __init__(self, root: Path) -> None:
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
            if word != "#":
                getattr(self, f"_{word.lower()}")(
                    CONTAINER_PATH.sub(lambda path: f"{root}{path[0]}", rest)
                )

    def _copy(self, rest: str) -> None:
        *sources, target = rest.split()
        for source in sources:
            if (ROOT / source).is_dir():
                shutil.copytree(ROOT / source, target, ignore=shutil.ignore_patterns("__pycache__"))
                continue
            destination = Path(target) / source if target.endswith("/") else Path(target)
            destination.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / source, destination)

    def _run(self, rest: str) -> None:
        self.run("sh", "-ec", rest)

    def _env(self, rest: str) -> None:
        self.environment |= dict(pair.split("=", 1) for pair in rest.split())

    def _cmd(self, rest: str) -> None:
        self.command = json.loads(rest)

    def _skip(self, rest: str) -> None:
        """Skip an instruction that requires Docker."""

    _from = _volume = _expose = _user = _skip

    def run(self, *command: str) -> None:
        subprocess.run(command, env=self.environment, check=True, cwd=self.root)


@pytest.mark.integration
def test_the_container_replaces_the_rabbitmq_image(tmp_path: Path) -> None:
    require_module("hatchling")
    service: dict[str, Any] = yaml.safe_load((DOCKER / "compose.yaml").read_text())["services"]
    variables = service["rabbitmq"]["environment"]
    container = Container(tmp_path)
    (tmp_path / "etc/rabbitmq/rabbitmq.conf").write_text("cluster_name = a\n")  # as if mounted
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
    assert (tmp_path / "var/lib/rabbitmq/minibroker").is_dir()
    assert "consistent_hash" in (tmp_path / "etc/rabbitmq/enabled_plugins").read_text()
    assert "Server startup complete" in log.read_text()
    assert (
        "rabbitmq.conf, line 1: cluster_name is not supported and has no effect" in log.read_text()
    )
