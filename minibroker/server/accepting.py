"""Accepts clients on a listening socket, and backs off when file descriptors run out."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from functools import partial

from ..common.descriptors import ensure_spare_descriptors
from ..common.failures import Outage

ACCEPT_BATCH = 100
"""Maximum number of clients accepted in one event-loop iteration."""
RETRY_DELAY = 0.5
"""Seconds to wait before accepting again after the operating system ran out of resources."""
logger = logging.getLogger("minibroker.server")


def new_accept_outage(time: Callable[[], float]) -> Outage:
    """Return an `Outage` that logs when the server stops and resumes accepting connections.

    `time` returns the current time in seconds.
    """
    message = "cannot accept new connections: %s. New clients wait until existing connections close"
    return Outage(logger, message, "accepting connections again after %.0f seconds", time)


class Acceptor:
    """Accepts clients on one listening socket in the running event loop.

    Raises `NotImplementedError` if the loop does not support `add_reader` (Windows).
    """

    def __init__(
        self,
        sock: socket.socket,
        protocol_factory: Callable[[], asyncio.BaseProtocol],
        outage: Outage,
        tls: ssl.SSLContext | None = None,
        handshake_timeout: float | None = None,
        on_error: Callable[[str, Exception], None] = lambda _what, _error: None,
    ) -> None:
        """Start accepting clients.

        `protocol_factory` creates the asyncio protocol for each client. `on_error` is called with
        any unexpected error raised while a client is being set up.
        """
        self._loop = asyncio.get_running_loop()
        self._socket = sock
        self._protocol_factory = protocol_factory
        self._outage = outage
        self._tls = tls
        self._handshake_timeout = handshake_timeout
        self._on_error = on_error
        self._retry_timer: asyncio.TimerHandle | None = None
        self.setup_tasks: set[asyncio.Task[None]] = set()
        """One task for each accepted client whose transport is still being set up."""
        sock.setblocking(False)
        self._watch()

    @property
    def sockets(self) -> tuple[socket.socket, ...]:
        """The listening socket as a tuple, which is empty after `close`."""
        return () if self._socket.fileno() < 0 else (self._socket,)

    @property
    def has_pending_setup(self) -> bool:
        """Whether an accepted client is still being set up. Always false for TLS listeners."""
        return self._tls is None and bool(self.setup_tasks)

    def close(self) -> None:
        """Stop listening and drop clients that are still being set up. Idempotent."""
        if self._socket.fileno() >= 0:
            self._loop.remove_reader(self._socket)
            self._socket.close()
        if self._retry_timer is not None:
            self._retry_timer.cancel()
        for task in self.setup_tasks:
            task.cancel()

    def _watch(self) -> None:
        self._retry_timer = None
        self._loop.add_reader(self._socket, self._accept)

    def _retry_watch(self) -> None:
        try:
            self._watch()
        except OSError as error:  # registering the socket can also fail for lack of resources
            self._schedule_retry(error)

    def _schedule_retry(self, error: OSError) -> None:
        self._outage.begin(error)
        self._retry_timer = self._loop.call_later(RETRY_DELAY, self._retry_watch)

    def _accept(self) -> None:
        for _ in range(ACCEPT_BATCH):
            try:
                ensure_spare_descriptors(self._socket.fileno())
                client, _address = self._socket.accept()
            except (BlockingIOError, InterruptedError):
                self._outage.end()
                return
            except ConnectionAbortedError:
                continue  # the client has already disconnected
            except OSError as error:
                # The socket stays readable, so leaving it registered would cause a busy loop.
                self._loop.remove_reader(self._socket)
                self._schedule_retry(error)
                return
            client.setblocking(False)
            task = self._loop.create_task(self._set_up(client))
            self.setup_tasks.add(task)
            task.add_done_callback(partial(self._on_setup_done, client))

    def _on_setup_done(self, client: socket.socket, task: asyncio.Task[None]) -> None:
        self.setup_tasks.discard(task)
        if task.cancelled():
            client.close()  # the task may have been cancelled before it started

    async def _set_up(self, client: socket.socket) -> None:
        protocols: list[asyncio.BaseProtocol] = []

        def connect() -> asyncio.BaseProtocol:
            protocols.append(self._protocol_factory())
            return protocols[0]

        try:
            await self._loop.connect_accepted_socket(
                connect,
                client,
                ssl=self._tls,
                ssl_handshake_timeout=self._handshake_timeout,
            )
        except asyncio.CancelledError:
            for protocol in protocols:  # uvloop closes the socket without notifying the protocol
                protocol.connection_lost(None)
            raise
        except OSError:
            pass  # the TLS handshake failed; the client has received an alert
        except Exception as error:  # noqa: BLE001 -- reported below
            self._on_error("setting up a new client connection", error)
            client.close()
