"""The socket on which a broker accepts the clients of its shared data directory."""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Any, Protocol

from ..common.descriptors import ensure_spare_descriptors
from ..common.directory_options import DirectoryOptions
from ..common.protocol_number import ANNOUNCEMENT, check_peer
from ..core.broker import CoreBroker
from ..errors import LogError, LogLocked
from ..server.accepting import RETRY_DELAY, new_accept_outage
from ..server.listener import Accepting
from ..server.settings import ServerSettings
from . import handshake
from .address import PublishedAddress
from .backup import send_snapshot
from .file_events import DeletionWatch
from .files import create_file, remove_file

MAX_HANDSHAKES = 256
"""The maximum number of handshakes in progress. The oldest is dropped to make room."""
DISCONNECT_WAIT = 0.2
"""Seconds that a request to stop waits for clients that may have just disconnected."""
RESTORE_INTERVAL = 0.5
"""Seconds between checks for deleted files. A file is restored at the second check."""
WATCHED_INTERVAL = 5.0
"""Seconds between those checks while the system reports deletions. It does not report all causes,
such as a renamed parent directory.
"""
logger = logging.getLogger("minibroker.server")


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

    def _add_acceptor(self, acceptor: Accepting) -> None:
        """Close an acceptor when the server closes."""

    async def _serve_directory_client(self, sock: socket.socket) -> None:
        """Serve a client that has requested the "broker" service."""


class DirectoryListener:
    """Accepts the clients of a data directory, performs their handshake and passes them on.

    The caller must hold the directory's serving lock. All methods run in the server's event loop.
    """

    def __init__(
        self,
        directory: Path,
        broker: CoreBroker | None,
        new_http_api: Callable[[], HttpApi],
        on_stop: Callable[[], None] | None = None,
        preload: Callable[[], None] | None = None,
    ) -> None:
        """Prepare to listen. Without `on_stop`, clients cannot ask the broker to stop."""
        self._directory = directory
        self._broker = broker
        self._new_http_api = new_http_api
        self._on_stop, self._preload = on_stop, preload
        self._http_api: HttpApi | None = None
        self._handshakes: dict[asyncio.Task[None], None] = {}
        """The tasks of the clients that have not proved their access yet, oldest first."""
        self._clients: set[socket.socket] = set()
        """The sockets that were passed on, some of which may have been closed since."""
        self._undeleted_proofs: set[Path] = set()
        """The proof files that have a receipt."""
        self._restore_error = ""
        self._watch: DeletionWatch | None = None
        self.address = PublishedAddress(
            directory, lambda: broker is not None and broker.directory_is_in_place()
        )
        self.setup_tasks: set[asyncio.Task[None]] = set()
        self.sockets: tuple[socket.socket, ...] = ()
        self.accepted = 0
        """The number of clients that have completed the handshake."""

    async def listen(self, server: Host) -> None:
        """Publish the address in the directory, and accept clients for `server`."""
        self._server = server
        self._accept_on(self.address.publish())
        self._timer = server.loop.call_later(RESTORE_INTERVAL, self._check_files)
        server._add_acceptor(self)

    def _accept_on(self, sock: socket.socket) -> None:
        self.sockets = (sock,)
        self._accepting = self._start(self._accept(sock))
        self._accepting.add_done_callback(lambda _: sock.close())

    def _check_files(self, may_sleep: bool = True) -> None:
        """Restore deleted files, and schedule the next check."""
        self._timer.cancel()
        if self._watch is not None:
            self._watch.reset()
        interval = WATCHED_INTERVAL if may_sleep and self._watch_deletions() else RESTORE_INTERVAL
        self._timer = self._server.loop.call_later(interval, self._check_files)
        if self._on_stop is not None and not self.address.owns_directory():
            self._on_stop()
        self._restore_files()

    def _watch_deletions(self) -> bool:
        """Have the next deletion start a check. Returns `False` if polling is required."""
        try:
            self._watch = self._watch or DeletionWatch(self._directory, self._server.loop)
        except OSError:
            return False
        if self._broker is not None and not self.address.is_complete:
            return False  # restoring a data directory's file requires a pause between two checks
        self._watch.notify(partial(self._check_files, may_sleep=False))
        return True

    def _restore_files(self) -> None:
        """Restore deleted files, and delete the receipts of completed handshakes."""
        for proof in [each for each in self._undeleted_proofs if not os.path.lexists(each)]:
            self._undeleted_proofs.remove(proof)
            remove_file(handshake.receipt_path(proof))
        try:
            sock = self.address.restore()
        except LogLocked:
            return  # a client is testing the lock
        except OSError as error:
            if str(error) != self._restore_error:
                self._restore_error = str(error)
                logger.warning("cannot restore the address in %s: %s", self._directory, error)
            return
        if sock is not None:
            self._accepting.cancel()
            self._accept_on(sock)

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
            await self._server._serve_directory_client(sock)
        elif service == "backup":
            assert self._broker is not None
            job = sock, self._broker.read_snapshot()
            Thread(target=send_snapshot, args=job, name="minibroker-backup", daemon=True).start()
        else:
            assert self._http_api is not None
            await self._http_api.serve(sock)

    async def _authenticate(self, sock: socket.socket) -> dict[str, Any]:
        """Return the client's request. Raises `PermissionError` if it has not created the proof."""
        loop, challenge = self._server.loop, secrets.token_hex(16)
        await loop.sock_sendall(sock, handshake.encode({"challenge": challenge, **ANNOUNCEMENT}))
        line = b""
        try:
            while not line.endswith(b"\n") and len(line) < handshake.MAX_LINE:
                data = await loop.sock_recv(sock, handshake.MAX_LINE)
                if not data:
                    break
                line += data
        finally:  # also if the client was killed after it had created the file
            is_proved = self._accept_proof(sock, challenge)
        if not is_proved:
            raise PermissionError(handshake.NO_ACCESS)
        return handshake.decode(line)

    def _accept_proof(self, sock: socket.socket, challenge: str) -> bool:
        """Return whether the proof file exists, and prove the server's own access in return."""
        proof = handshake.proof_path(self._directory, challenge, sock.getsockname())
        try:
            proof.unlink()
        except PermissionError:  # another user's file in a sticky directory
            if not os.path.lexists(proof):
                return False
            if sock.family == socket.AF_INET and self.sockets and self.address.owns_directory():
                create_file(handshake.receipt_path(proof), 0o600)
                self._undeleted_proofs.add(proof)
        except OSError:
            return False
        return True

    async def _admit(self, request: dict[str, Any], sock: socket.socket) -> str:
        """Prepare the requested service and return its name. Raises the reason to reject it."""
        service = request.get("service")
        if service not in handshake.STABLE_SERVICES:
            check_peer("client", request, LogError)
        if service in {"stop", "stop-if-idle"}:
            await self._stop(service == "stop")
            return "stop"
        if service not in {"broker", "http"} and not (service == "backup" and self._broker):
            raise LogError(f"the running broker does not offer the service {service!r}")
        ensure_spare_descriptors(sock.fileno())
        if self._broker is not None:
            self._broker._require_options(DirectoryOptions.from_mapping(request))
        if request.get("installation") not in (None, handshake.INSTALLATION):
            await self.preload()  # a deploy may be about to delete the broker's own
        if service == "http" and self._http_api is None:
            try:
                self._http_api = self._new_http_api()
            except ImportError as error:
                raise LogError(
                    f"the broker cannot load its HTTP API from {handshake.INSTALLATION} ({error}). "
                    f"If that was deleted or upgraded, restart the broker, process {os.getpid()}"
                ) from error
        return str(service)

    async def preload(self) -> None:
        """Import the broker's remaining code, without holding up the connected clients."""
        if self._preload is not None:
            with suppress(RuntimeError):  # no thread can be started
                await asyncio.to_thread(self._preload)
            self._preload = None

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
        self._timer.cancel()
        if self._watch is not None:
            self._watch.close()
        for task in (self._accepting, *self._handshakes):
            task.cancel()
        if self._http_api is not None:
            self._start(self._http_api.close())
        self.address.withdraw()
