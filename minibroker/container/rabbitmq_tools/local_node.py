"""Finds a node's HTTP API and configuration files through the `--ctl-dir`."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from ...admin.api import Unreachable
from ..rabbitmqadmin.session import DEFAULT_PORT, LocalBroker
from .client import NodeClient
from .errors import Failure
from .launchers import SCRIPT

LOOPBACK_OF = {"0.0.0.0": "127.0.0.1", "::": "::1"}
"""The address at which a listener on all interfaces is reached."""


class LocalNode(LocalBroker):
    """The node of the installed tools.

    Args:
        node: The node's client.
        is_required: Whether the standard port must not be tried while the node is down. Under
            `minibroker run`, that port may belong to another broker.
    """

    def __init__(self, node: NodeClient, is_required: bool = False) -> None:
        super().__init__()
        self._node = node
        self._is_required = is_required

    def address(self, scheme: str) -> tuple[str, int] | None:
        """Return the address of the "http" or "https" listener. Raises `Unreachable`."""
        try:
            is_running = self._node.description["running"]
        except Failure as error:
            found = super().address(scheme)
            if found is None and self._is_required:
                raise Unreachable(str(error)) from None
            return found
        if not is_running:
            raise Unreachable(f"{self._node.address} is stopped; run 'rabbitmqctl start_app'")
        with suppress(Failure):
            for each in self._node.get("overview", columns="listeners")["listeners"]:
                if each["protocol"] == scheme:
                    host: str = each["ip_address"]
                    return LOOPBACK_OF.get(host, host), each["port"]
        raise Unreachable(
            f"{self._node.address} has no {scheme} listener; enable rabbitmq_management, or select "
            "another broker with --port"
        )

    def original_tool(self, has_port: bool) -> str | None:
        """Return the program that `minibroker run` has hidden, if it would use the right port."""
        folders = [
            each for each in os.get_exec_path() if not os.access(Path(each, SCRIPT), os.F_OK)
        ]
        with suppress(Unreachable):
            if self._is_required and (has_port or DEFAULT_PORT in (self.address("http") or ())):
                return shutil.which("rabbitmqadmin", path=os.pathsep.join(folders))
        return None

    def find_file(self, path: str) -> str:
        """Return the local path for a path in RabbitMQ's container, or the path unchanged."""
        local = super().find_file(path)
        with suppress(Failure):
            if path.startswith("/") and not os.access(local, os.R_OK):
                found = str(self._node.perform("find_file", path=path))
                return local if found == path else found
        return local
