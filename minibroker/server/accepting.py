"""Accepts clients on a listening socket, and limits those that have not logged in.

When there is no room for another client, the one that has waited longest without logging in is
dropped. If there is none, accepting pauses.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable, Hashable
from functools import partial
from itertools import islice

from ..common.descriptors import ensure_spare_descriptors
from ..common.failures import Outage

ACCEPT_BATCH = 100
"""Maximum number of clients accepted in one event-loop iteration."""
RETRY_DELAY = 0.5
"""Seconds to wait before accepting again after the operating system ran out of resources."""
MAX_PENDING_LOGINS = 1000
"""Maximum number of a server's clients that have not logged in yet."""
LOGIN_GRACE = 2.0
"""Seconds for which a new client is never dropped to make room for another one."""
ROOM_DELAY = 0.01
"""Seconds to wait before accepting again while clients log in or dropped sockets close."""
logger = logging.getLogger("minibroker.server")


def new_accept_outage(time: Callable[[], float]) -> Outage:
    """Return an `Outage` that logs when the server stops and resumes accepting connections.

    `time` returns the current time in seconds.
    """
    message = "cannot accept new connections: %s. New clients wait until existing connections close"
    return Outage(logger, message, "accepting connections again after %.0f seconds", time)


class PendingLogins:
    """A server's clients that have not logged in yet, oldest first. Not thread-safe."""

    def __init__(self, time: Callable[[], float]) -> None:
        """Use `time` to get the current time in seconds."""
        self._time = time
        self._clients: dict[Hashable, tuple[float, Callable[[], object]]] = {}
        self._has_warned = False

    def __len__(self) -> int:
        return len(self._clients)

    def add(self, client: Hashable, drop: Callable[[], object]) -> None:
        """Register a new client, and the function that closes its socket."""
        self._clients[client] = self._time(), drop

    def discard(self, client: Hashable) -> None:
        """Unregister a client that has logged in or disconnected, if it is registered."""
        self._clients.pop(client, None)

    def make_room(self) -> bool:
        """Drop overdue clients if the limit is reached; return whether another client fits."""
        return len(self) < MAX_PENDING_LOGINS or self.drop_oldest()

    def make_room_or_warn(self) -> None:
        """Make room for a client that cannot be made to wait, and warn once if there is none."""
        if not self.make_room() and not self._has_warned:
            self._has_warned = True
            logger.warning(
                "%d clients have not logged in yet, and this event loop cannot make new clients "
                "wait, so the limit is exceeded; if these clients are unexpected, restrict access "
                "to the port",
                len(self),
            )

    def drop_oldest(self) -> bool:
        """Drop a batch of the clients whose grace period is over; return whether there were any."""
        latest = self._time() - LOGIN_GRACE
        oldest = islice(self._clients.items(), ACCEPT_BATCH)
        overdue = [(client, drop) for client, (since, drop) in oldest if since <= latest]
        for client, drop in overdue:
            self.discard(client)
            drop()
        return bool(overdue)


class Acceptor:
    """Accepts clients on one listening socket in the running event loop.

    Raises `NotImplementedError` if the loop does not support `add_reader` (Windows).
    """

    def __init__(  # noqa: PLR0913 -- all but three are optional
        self,
        sock: socket.socket,
        protocol_factory: Callable[[], asyncio.BaseProtocol],
        outage: Outage,
        tls: ssl.SSLContext | None = None,
        handshake_timeout: float | None = None,
        on_error: Callable[[str, Exception], None] = lambda _what, _error: None,
        pending: PendingLogins | None = None,
    ) -> None:
        """Start accepting clients.

        `protocol_factory` creates the asyncio protocol for each client. `on_error` is called with
        any unexpected error raised while a client is being set up. Clients are in `pending` until
        their transport is set up; after that, the protocol registers them.
        """
        self._loop = asyncio.get_running_loop()
        self._socket = sock
        self._protocol_factory = protocol_factory
        self._outage = outage
        self._tls = tls
        self._handshake_timeout = handshake_timeout
        self._on_error = on_error
        self._pending = PendingLogins(self._loop.time) if pending is None else pending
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
            self._outage.begin(error)
            self._pause(RETRY_DELAY)

    def _pause(self, seconds: float) -> None:
        # The socket stays readable, so leaving it registered would cause a busy loop.
        self._loop.remove_reader(self._socket)
        self._retry_timer = self._loop.call_later(seconds, self._retry_watch)

    def _accept(self) -> None:
        for _ in range(ACCEPT_BATCH):
            if not self._pending.make_room():
                self._pause(ROOM_DELAY)
                return
            try:
                ensure_spare_descriptors(self._socket.fileno())
                client, _address = self._socket.accept()
            except BlockingIOError, InterruptedError:
                self._outage.end()
                return
            except ConnectionAbortedError:
                continue  # the client has already disconnected
            except OSError as error:
                self._outage.begin(error)
                self._pause(ROOM_DELAY if self._pending.drop_oldest() else RETRY_DELAY)
                return
            client.setblocking(False)
            task = self._loop.create_task(self._set_up(client))
            self.setup_tasks.add(task)
            self._pending.add(task, task.cancel)
            task.add_done_callback(partial(self._on_setup_done, client))

    def _on_setup_done(self, client: socket.socket, task: asyncio.Task[None]) -> None:
        self.setup_tasks.discard(task)
        self._pending.discard(task)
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
