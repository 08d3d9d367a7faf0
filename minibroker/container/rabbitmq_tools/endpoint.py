"""The socket on which `minibroker serve --ctl-dir` accepts the tools.

It uses the handshake of shared data directories, in which a client proves that it may write the
node's directory. The "http" service is the HTTP API without a login. The "broker" service takes one
line of JSON that names an operation of `ManagedNode`, and replies with another.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...broker.broker import Broker
from ...server.listener import Accepting
from ...server.settings import ServerSettings
from ...shared import handshake
from ...shared.listener import DirectoryListener

if TYPE_CHECKING:
    from ...management.directory_api import DirectoryApi

Request = dict[str, Any]


class Endpoint:
    """Accepts the tools in the running event loop. The caller holds the directory's serving lock.

    Args:
        directory: The node's directory.
        perform: Performs an operation and returns the reply.
        running_broker: Returns the broker, or `None` while the application is stopped.
    """

    def __init__(
        self,
        directory: Path,
        perform: Callable[[Request], Awaitable[Request]],
        running_broker: Callable[[], Broker | None],
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.settings = ServerSettings()
        self.waiting_for_exit: list[int] = []
        """The descriptors of the clients that wait until the node has exited."""
        self._perform = perform
        self._http = _HttpApi(running_broker)
        self._listener = DirectoryListener(directory, None, lambda: self._http)

    async def open(self) -> None:
        """Start accepting clients. Raises `OSError`."""
        await self._listener.listen(self)

    def _add_acceptor(self, acceptor: Accepting) -> None:
        """Do nothing, because `close` closes the only acceptor."""

    async def _serve_directory_client(self, sock: socket.socket) -> None:
        """Perform one operation for a client that has completed the handshake."""
        line = b""
        with sock, suppress(OSError):
            while not line.endswith(b"\n") and len(line) < handshake.MAX_LINE:
                if not (data := await self.loop.sock_recv(sock, handshake.MAX_LINE)):
                    return
                line += data
            request = handshake.decode(line)
            await self.loop.sock_sendall(sock, handshake.encode(await self._perform(request)))
            if request.get("until_exit"):
                # The operating system closes this socket, when all ports and locks are free.
                self.waiting_for_exit.append(sock.detach())

    async def disconnect_http_clients(self) -> None:
        """End the HTTP requests in progress, because their broker is about to close."""
        await self._http.close()

    def close(self) -> None:
        """Stop accepting clients."""
        self._listener.close()


class _HttpApi:
    """The HTTP API of whichever broker is running."""

    def __init__(self, running_broker: Callable[[], Broker | None]) -> None:
        self._running_broker = running_broker
        self._api: DirectoryApi | None = None

    async def serve(self, sock: socket.socket) -> None:
        broker = self._running_broker()
        if broker is None:
            sock.close()
            return
        if self._api is None:
            from ...management.directory_api import DirectoryApi  # noqa: PLC0415 -- slow to import

            self._api = DirectoryApi(broker)
        await self._api.serve(sock)

    async def close(self) -> None:
        api, self._api = self._api, None
        if api is not None:
            await api.close()
