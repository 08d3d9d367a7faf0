"""`minibroker serve` in a subprocess."""

from __future__ import annotations

import sys
from pathlib import Path

from ..ports import free_ports
from .base import START_TIMEOUT, AmqpServer
from .process import ServerProcess
from .rabbitmq import VERSION


class MiniBrokerServer(AmqpServer):
    """`minibroker serve` with additional command-line options."""

    kind = "minibroker"

    def __init__(self, directory: Path, *options: str, version: str = VERSION) -> None:
        super().__init__(directory, version)
        self.options = ("--profile", f"rabbitmq-{version}", *options)

    @property
    def management_url(self) -> str:
        """The URL of the HTTP API."""
        return self._process().wait_for(r"^management (http://.*)$", START_TIMEOUT)[1]

    def close(self) -> None:
        """Stop the server gracefully, so that its log includes any error during shutdown."""
        if self.running is not None:
            self.stop()

    def _spawn(self) -> ServerProcess:
        self.port = self.port or free_ports(1)[0]
        command = [sys.executable, "-m", "minibroker", "serve", "--port", str(self.port)]
        return ServerProcess([*command, *self.options], self.directory / "errors.log")

    def _await_ready(self, running: ServerProcess) -> None:
        self.port = int(running.wait_for(r"^ready amqp://.*:(\d+)$", START_TIMEOUT)[1])
