"""A RabbitMQ server with its management plugin and `rabbitmqctl`."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from . import launchers
from .amqp_brokers import require_rabbitmq
from .virtual_hosts import VirtualHosts

__all__ = ["ManagedRabbitMQ"]


class ManagedRabbitMQ:
    """A RabbitMQ that runs until `close`. Skips the benchmark if RabbitMQ is not installed."""

    def __init__(self, directory: Path) -> None:
        require_rabbitmq()
        self._server = launchers.RabbitMQServer(directory, "rabbitmq_management")
        self._server.start()
        self.api = int(self._server.api.rpartition(":")[2])
        self.amqp: int = self._server.port
        self.vhosts = VirtualHosts(self.api, self.amqp)
        self.command = str(launchers.rabbitmq_command("rabbitmqctl"))
        self.environment: dict[str, str] = self._server._environment()
        """The environment variables that let `rabbitmqctl` find the server."""

    def ctl(self, *arguments: str) -> None:
        """Run `rabbitmqctl`. Raises CalledProcessError."""
        subprocess.run(
            [self.command, *arguments],
            env={**os.environ, **self.environment},
            stdout=subprocess.DEVNULL,
            check=True,
        )

    def close(self) -> None:
        """Stop the server."""
        self.vhosts.close()
        self._server.close()
