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

AT_ONCE = 100
"""Maximum number of clients accepted in one event-loop iteration."""
RETRY = 0.5
"""Seconds to wait before accepting again after the operating system ran out of resources."""
logger = logging.getLogger("minibroker.server")


def new_shortage(time: Callable[[], float]) -> Outage:
    """Return an `Outage` that logs when the server stops and resumes accepting connections.

    `time` returns the current time in seconds.
    """
    begins = "cannot accept new connections: %s. New clients wait until existing connections close"
    return Outage(logger, begins, "accepting connections again after %.0f seconds", time)


class Acceptor:
    """Accepts clients on one listening socket in the running event loop.

    Raises `NotImplementedError` if the loop does not support `add_reader` (Windows).
    """

    def __init__(
        self,
        made: socket.socket,
        connect: Callable[[], asyncio.BaseProtocol],
        shortage: Outage,
        tls: ssl.SSLContext | None = None,
        handshake_timeout: float | None = None,
        failed: Callable[[str, Exception], None] = lambda _what, _error: None,
    ) -> None:
        """Start accepting clients.

        `protocol_factory` creates the asyncio protocol for each client. `on_error` is called with
        any unexpected error raised while a client is being set up.
        """
        self._loop = asyncio.get_running_loop()
        self._made = made
        self._connect = connect
        self._shortage = shortage
        self._tls = tls
        self._handshake_timeout = handshake_timeout
        self._failed = failed
        self._again: asyncio.TimerHandle | None = None
        self.greeting: set[asyncio.Task[None]] = set()
        """One task for each accepted client whose transport is still being set up."""
        made.setblocking(False)
        self._watch()

    @property
    def sockets(self) -> tuple[socket.socket, ...]:
        """The listening socket as a tuple, which is empty after `close`."""
        return () if self._made.fileno() < 0 else (self._made,)

    @property
    def is_greeting(self) -> bool:
        """Whether an accepted client is still being set up. Always false for TLS listeners."""
        return self._tls is None and bool(self.greeting)

    def close(self) -> None:
        """Stop listening and drop clients that are still being set up. Idempotent."""
        if self._made.fileno() >= 0:
            self._loop.remove_reader(self._made)
            self._made.close()
        if self._again is not None:
            self._again.cancel()
        for task in self.greeting:
            task.cancel()

    def _watch(self) -> None:
        self._again = None
        self._loop.add_reader(self._made, self._accept)

    def _watch_again(self) -> None:
        try:
            self._watch()
        except OSError as error:  # registering the socket can also fail for lack of resources
            self._wait(error)

    def _wait(self, error: OSError) -> None:
        self._shortage.begin(error)
        self._again = self._loop.call_later(RETRY, self._watch_again)

    def _accept(self) -> None:
        for _ in range(AT_ONCE):
            try:
                ensure_spare_descriptors(self._made.fileno())
                client, _address = self._made.accept()
            except (BlockingIOError, InterruptedError):
                self._shortage.end()
                return
            except ConnectionAbortedError:
                continue  # the client has already disconnected
            except OSError as error:
                # The socket stays readable, so leaving it registered would cause a busy loop.
                self._loop.remove_reader(self._made)
                self._wait(error)
                return
            client.setblocking(False)
            task = self._loop.create_task(self._greet(client))
            self.greeting.add(task)
            task.add_done_callback(partial(self._greeted, client))

    def _greeted(self, client: socket.socket, task: asyncio.Task[None]) -> None:
        self.greeting.discard(task)
        if task.cancelled():
            client.close()  # the task may have been cancelled before it started

    async def _greet(self, client: socket.socket) -> None:
        made: list[asyncio.BaseProtocol] = []

        def connect() -> asyncio.BaseProtocol:
            made.append(self._connect())
            return made[0]

        try:
            await self._loop.connect_accepted_socket(
                connect,
                client,
                ssl=self._tls,
                ssl_handshake_timeout=self._handshake_timeout,
            )
        except asyncio.CancelledError:
            for protocol in made:  # uvloop closes the socket without notifying the protocol
                protocol.connection_lost(None)
            raise
        except OSError:
            pass  # the TLS handshake failed; the client has received an alert
        except Exception as error:  # noqa: BLE001 -- reported below
            self._failed("setting up a new client connection", error)
            client.close()
