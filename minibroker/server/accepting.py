"""Taking new clients off a socket that listens, also when the system has no room for them."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from functools import partial

from ..common.descriptors import ensure_some_are_left
from ..common.failures import Outage

AT_ONCE = 100
"""Clients that are taken in one turn of the loop, at the most."""
RETRY = 0.5
"""Seconds until it is tried again after there was no room."""
logger = logging.getLogger("minibroker.server")


def new_shortage(time: Callable[[], float]) -> Outage:
    """What tells the log that a server has no room for new clients; `time` gives seconds."""
    begins = "no more connections are accepted for now: %s. They wait until others end"
    return Outage(logger, begins, "connections are accepted again, after %.0f seconds", time)


class Acceptor:
    """One listening socket in an event loop. Raises NotImplementedError where loops cannot watch
    sockets (Windows).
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
        """`connect` makes the protocol of a new client; `failed` is told what fails in that."""
        self._loop = asyncio.get_running_loop()
        self._made = made
        self._connect = connect
        self._shortage = shortage
        self._tls = tls
        self._handshake_timeout = handshake_timeout
        self._failed = failed
        self._again: asyncio.TimerHandle | None = None
        self.greeting: set[asyncio.Task[None]] = set()
        """For each client that was taken and has no connection yet."""
        made.setblocking(False)
        self._watch()

    @property
    def sockets(self) -> tuple[socket.socket, ...]:
        """What it listens on; nothing once it is closed."""
        return () if self._made.fileno() < 0 else (self._made,)

    @property
    def is_greeting(self) -> bool:
        """Whether a client is there that has no connection yet, but for those that begin TLS."""
        return self._tls is None and bool(self.greeting)

    def close(self) -> None:
        """Stop listening, and end those without a connection. Closing twice does nothing."""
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
        except OSError as error:  # the system has no room for that, either
            self._wait(error)

    def _wait(self, error: OSError) -> None:
        self._shortage.begin(error)
        self._again = self._loop.call_later(RETRY, self._watch_again)

    def _accept(self) -> None:
        for _ in range(AT_ONCE):
            try:
                ensure_some_are_left(self._made.fileno())
                client, _address = self._made.accept()
            except (BlockingIOError, InterruptedError):
                self._shortage.end()
                return
            except ConnectionAbortedError:
                continue  # it has left already
            except OSError as error:
                # The socket stays readable: watching it would be a loop without a pause.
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
            client.close()  # it may not have begun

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
            for protocol in made:  # uvloop closes its socket, and does not say so
                protocol.connection_lost(None)
            raise
        except OSError:
            pass  # a TLS handshake that failed: the client was told
        except Exception as error:  # noqa: BLE001 -- it is told
            self._failed("welcoming a new client", error)
            client.close()
