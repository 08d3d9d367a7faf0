"""The socket on which a broker accepts the clients of its shared data directory."""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

from ..common.descriptors import ensure_spare_descriptors
from ..errors import LogError
from ..server.accepting import RETRY_DELAY, new_accept_outage
from ..server.listener import Accepting
from ..server.settings import ServerSettings
from ..server.sockets import listen_on_host, listen_on_unix_socket
from . import handshake
from .files import PORT_FILE, SOCKET_FILE, create_file, remove_endpoints

MAX_HANDSHAKES = 256
"""The maximum number of handshakes in progress. The oldest is dropped to make room."""
DISCONNECT_WAIT = 0.2
"""Seconds that a request to stop waits for clients that may have just disconnected."""


class HttpApi(Protocol):
    """The HTTP API on sockets that have completed the handshake."""

    async def serve(self, sock: socket.socket) -> None:
        """Serve a socket, and close it when the client does."""

    async def close(self) -> None:
        """Close all sockets."""


class Host(Protocol):
    """The server whose clients a `DirectoryListener` accepts. `Server` implements it."""

    loop: asyncio.AbstractEventLoop
    settings: ServerSettings

    def add_acceptor(self, acceptor: Accepting) -> None:
        """Close an acceptor when the server closes."""

    async def serve_directory_client(self, sock: socket.socket) -> None:
        """Serve a client that has requested the "broker" service."""


class DirectoryListener:
    """Accepts the clients of a data directory, performs their handshake and passes them on.

    The caller must hold the directory's serving lock. All methods run in the server's event loop.
    """

    def __init__(
        self,
        directory: Path,
        require_fsync: Callable[[str], None],
        new_http_api: Callable[[], HttpApi],
        on_stop: Callable[[], None] | None = None,
    ) -> None:
        """Prepare to listen. Without `on_stop`, clients cannot ask the broker to stop."""
        self._directory = directory
        self._require_fsync = require_fsync
        self._new_http_api = new_http_api
        self._on_stop = on_stop
        self._http_api: HttpApi | None = None
        self._handshakes: dict[asyncio.Task[None], None] = {}
        """The tasks of the clients that have not proved their access yet, oldest first."""
        self._clients: set[socket.socket] = set()
        """The sockets that were passed on, some of which may have been closed since."""
        self.setup_tasks: set[asyncio.Task[None]] = set()
        self.sockets: tuple[socket.socket, ...] = ()
        self.accepted = 0
        """The number of clients that have completed the handshake."""

    async def listen(self, server: Host) -> None:
        """Publish the address in the directory, and accept clients for `server`."""
        self._server = server
        self._identity = self._directory.stat()
        remove_endpoints(self._directory)
        sock = self._listen_on_unix_socket() or self._listen_on_port()
        sock.setblocking(False)
        self.sockets = (sock,)
        self._accepting = self._start(self._accept(sock))
        self._accepting.add_done_callback(lambda _: sock.close())
        server.add_acceptor(self)

    def _listen_on_unix_socket(self) -> socket.socket | None:
        """Return `None` on Windows, for a long path, or on a file system without sockets."""
        path, sock = self._directory / SOCKET_FILE, None
        try:
            sock = listen_on_unix_socket(str(path))
            path.chmod(0o666, follow_symlinks=False)  # the handshake checks the access
        except (OSError, NotImplementedError):
            if sock is not None:
                sock.close()
                path.unlink()
            return None
        return sock

    def _listen_on_port(self) -> socket.socket:
        [sock] = listen_on_host("127.0.0.1", 0)
        try:
            create_file(self._directory / PORT_FILE, 0o644, b"%d" % sock.getsockname()[1])
        except OSError:
            sock.close()
            raise
        return sock

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._server.loop.create_task(coroutine)
        self.setup_tasks.add(task)
        task.add_done_callback(self.setup_tasks.discard)
        return task

    @property
    def is_idle(self) -> bool:
        """Whether no client is connected."""
        return not self._open_clients()

    def _open_clients(self) -> list[socket.socket]:
        return [each for each in self._clients if each.fileno() >= 0]

    async def _accept(self, listening: socket.socket) -> None:
        loop = self._server.loop
        outage = new_accept_outage(loop.time)
        while True:
            try:
                sock, _ = await loop.sock_accept(listening)
            except ConnectionError:
                continue  # the client has already disconnected
            except OSError as error:
                outage.begin(error)
                await asyncio.sleep(RETRY_DELAY)
                continue
            outage.end()
            self._begin_handshake(sock)
            await asyncio.sleep(0)  # `sock_accept` does not yield while clients are waiting

    def _begin_handshake(self, sock: socket.socket) -> None:
        if len(self._handshakes) >= MAX_HANDSHAKES:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.cancel()

        def on_done(task: asyncio.Task[None]) -> None:
            self._handshakes.pop(task, None)
            if task.cancelled() or task.exception() is not None:
                sock.close()

        task = self._start(self._serve(sock))
        self._handshakes[task] = None
        task.add_done_callback(on_done)

    async def _serve(self, sock: socket.socket) -> None:
        """Perform the handshake and pass the socket on. Any exception closes the socket."""
        loop = self._server.loop
        try:
            async with asyncio.timeout(self._server.settings.handshake_timeout):
                request = await self._authenticate(sock)
            self._handshakes.pop(asyncio.current_task(), None)  # type: ignore[arg-type]  # never None
            service = await self._admit(request, sock)
        except Exception as error:
            await loop.sock_sendall(sock, handshake.encode(handshake.error_message(error)))
            raise
        if service == "stop":
            with sock, suppress(OSError):
                sock.send(handshake.encode({}))
            return
        self.accepted += 1
        self._clients = {sock, *self._open_clients()}
        await loop.sock_sendall(sock, handshake.encode({}))
        if service == "broker":
            await self._server.serve_directory_client(sock)
        else:
            assert self._http_api is not None
            await self._http_api.serve(sock)

    async def _authenticate(self, sock: socket.socket) -> dict[str, Any]:
        """Return the client's request. Raises `PermissionError` if it has not created the proof."""
        loop, challenge = self._server.loop, secrets.token_hex(16)
        await loop.sock_sendall(sock, handshake.encode({"challenge": challenge}))
        line = b""
        try:
            while not line.endswith(b"\n") and len(line) < handshake.MAX_LINE:
                data = await loop.sock_recv(sock, handshake.MAX_LINE)
                if not data:
                    break
                line += data
        finally:  # also if the client was killed after it had created the file
            is_proved = _remove(
                handshake.proof_path(self._directory, challenge, sock.getsockname())
            )
        if not is_proved:
            raise PermissionError(handshake.NO_ACCESS)
        return handshake.decode(line)

    async def _admit(self, request: dict[str, Any], sock: socket.socket) -> str:
        """Prepare the requested service and return its name. Raises the reason to reject it."""
        service = request.get("service")
        if service in {"stop", "stop-if-idle"}:
            await self._stop(service == "stop")
            return "stop"
        if service not in {"broker", "http"}:
            raise LogError(f"the running broker does not offer the service {service!r}")
        ensure_spare_descriptors(sock.fileno())
        if request.get("fsync") is not None:
            self._require_fsync(request["fsync"])
        if service == "http" and self._http_api is None:
            self._http_api = self._new_http_api()
        return str(service)

    async def _stop(self, even_with_clients: bool) -> None:
        if self._on_stop is None:
            raise LogError("the broker was not started on demand")
        loop = self._server.loop
        end = loop.time() + DISCONNECT_WAIT
        while not (even_with_clients or self.is_idle):
            if loop.time() >= end:
                raise LogError("the broker has clients")
            await asyncio.sleep(DISCONNECT_WAIT / 50)
        self.close()
        self._on_stop()

    def close(self) -> None:
        """Stop accepting clients, and delete the address from the directory. Idempotent."""
        if not self.sockets:
            return
        self.sockets = ()
        for task in (self._accepting, *self._handshakes):
            task.cancel()
        if self._http_api is not None:
            self._start(self._http_api.close())
        with suppress(OSError):
            if os.path.samestat(self._identity, self._directory.stat()):
                remove_endpoints(self._directory)


def _remove(path: Path) -> bool:
    try:
        path.unlink()
    except OSError:
        return False
    return True
