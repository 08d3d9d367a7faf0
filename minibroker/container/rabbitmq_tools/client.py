"""The tools' connection to a node: its HTTP API, and the operations of `ManagedNode`."""

from __future__ import annotations

import socket
from contextlib import suppress
from functools import cached_property
from http.client import HTTPConnection
from typing import Any

from ...admin.api import Api, NotFound
from ...shared import handshake
from ...shared.connecting import try_request
from .errors import UNAVAILABLE, USAGE, Failure, NodeDown
from .nodes import NodeDirectory


class NodeClient(Api):
    """A client of one node. Each request uses a new connection.

    Args:
        directory: The node's directory.
        timeout: Seconds to wait for each reply. `None` waits indefinitely.
    """

    def __init__(self, directory: NodeDirectory, timeout: float | None) -> None:
        super().__init__("localhost")
        self.address = f"node {directory.name}"
        self._node_directory = directory
        self._timeout = timeout
        self._login, self._connect = {}, self._connect_http

    @cached_property
    def description(self) -> dict[str, Any]:
        """The node's name, pid, running state, version, port and plugins, when first read."""
        return dict(self.perform("describe"))

    def perform(self, operation: str, *, until_exit: bool = False, **arguments: object) -> Any:
        """Perform an operation and return its result, with `until_exit` after the node has exited.

        Raises:
            Failure: The operation failed, or the node cannot be reached.
            TimeoutError: The node did not reply in time.
        """
        request = handshake.encode({"operation": operation, "until_exit": until_exit, **arguments})
        if len(request) > handshake.MAX_LINE:
            raise Failure(USAGE, f"the arguments exceed {handshake.MAX_LINE} bytes")
        with self._open("broker") as sock, sock.makefile("rb") as replies:
            try:
                sock.sendall(request)
                reply = handshake.decode(replies.readline())
            except ConnectionError:
                raise NodeDown(self._node_directory.name) from None
            if "error" in reply:
                raise Failure(UNAVAILABLE, reply["error"])
            if until_exit:
                with suppress(ConnectionError):
                    replies.read()
        return reply["result"]

    def find(self, *names: str, **query: str) -> Any:
        """Return the JSON of an API resource, or `None` if it does not exist."""
        try:
            return self.get(*names, **query)
        except NotFound:
            return None

    def delete(self, *names: str) -> bool:
        """Delete an API resource, and return whether it existed."""
        try:
            self.request("DELETE", *names)
        except NotFound:
            return False
        return True

    def _connect_http(self, timeout: float | None) -> HTTPConnection:
        connection = HTTPConnection("localhost")
        connection.sock = self._open("http")
        return connection

    def _open(self, service: str) -> socket.socket:
        directory = self._node_directory
        try:
            sock = try_request(directory.path, {"service": service}, self._timeout)
        except PermissionError:
            raise Failure(
                UNAVAILABLE,
                f"managing node '{directory.name}' requires write access to {directory.path}; run "
                "the command as the broker's user",
            ) from None
        if sock is None:
            raise NodeDown(directory.name)
        return sock
