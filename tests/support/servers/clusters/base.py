"""The operations that all test clusters have in common."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, ClassVar, Self

from ...waiting import wait_until
from ..base import Server

SIZE = 3


class Cluster:
    """Three servers on loopback that replicate the same queues. Use it as a context manager."""

    options: ClassVar[Mapping[str, Any]] = {"lease": 5}
    """The transport options that clients use in addition to the URL."""
    queue_arguments: ClassVar[Mapping[str, Any]] = {}
    """The arguments of a replicated queue."""

    def __init__(self, directory: Path) -> None:
        self.nodes: list[Any] = []
        """The servers that can become the leader."""
        self._directory = directory
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        with self._cleanup:
            self._form()
            self._cleanup = self._cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def url(self, nodes: Sequence[Server]) -> str:
        """Return the URL for a client that tries the nodes in the given order."""
        return ";".join(node.url for node in nodes)

    def switch_to(self, node: Server) -> None:
        """Make a node the leader of all queues, as an operator would before maintenance."""
        wait_until(lambda: self._try_switch(node), "the planned switch")

    def kill(self, node: Server) -> None:
        """Kill a node, as in a crash. The other nodes elect a leader by themselves."""
        node.kill()

    def _form(self) -> None:
        """Start the servers, and wait until the cluster can serve clients."""
        raise NotImplementedError

    def _try_switch(self, node: Server) -> bool:
        """Return whether a node is the leader. If it is not, request the switch."""
        raise NotImplementedError

    def _new_directory(self) -> Path:
        return Path(mkdtemp(dir=self._directory))

    def _start(self, servers: list[Any]) -> list[Any]:
        """Start servers in parallel and return them."""
        for server in servers:
            self._cleanup.callback(server.close)
            server.launch()
        for server in servers:
            server.wait_ready()
        return servers
