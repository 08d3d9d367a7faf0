"""The sockets of a broker's clients, which faults can cut or leave half open."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import cast

from ...errors import ConnectionForced
from ...model.connection import Connection
from ...model.host import Guard
from ...model.naming import name_of_connection
from ...server.listener import Server, _Socket
from ..watching.client_errors import ErrorLog
from .case import TEXT
from .transport import FaultyTransport, Split

SILENT = "missed heartbeats"
"""Why a server gives up a client who may not know it."""


class FaultySocket(_Socket):
    """A server's socket on a `FaultyTransport`, which records the errors that it sends."""

    wire: FaultyTransport

    def __init__(self, server: Server, clients: ClientSockets, errors: ErrorLog) -> None:
        super().__init__(server)
        self._clients = clients
        self._errors = errors

    @property
    def half_open(self) -> bool:
        """Whether nothing is read and written any more."""
        return self.wire.dead

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """There is a client."""
        clients = self._clients
        inner = cast("asyncio.Transport", transport)
        self.wire = FaultyTransport(
            inner, self.server.loop, next(clients.numbers), lambda: clients.split
        )
        super().connection_made(self.wire)
        clients.add(self)
        if clients.down:  # it was accepted just before the broker was killed
            self.wire.abort()

    def told(self, event: str, **fields: object) -> None:
        """The protocol reports an event: one that closes a channel or a connection is recorded."""
        connection, reason = self.protocol.model, str(fields.get("reason"))
        errors = self._errors
        if event == "channel closed" and connection is not None:
            errors.told(connection, reason, f"channel {fields['channel']} of {connection.name}")
        elif event == "login refused":
            errors.told(None, f"ACCESS_REFUSED - {reason}", f"a client of user {fields['user']!r}")
        elif event == "closing" and (connection is None or connection.error is None):
            # Else it was closed from within, by a fault or a reset, which tells of it.
            if connection is not None:
                errors.told(connection, reason, connection.name)
            elif not reason.startswith("ACCESS_REFUSED"):  # that login was told of
                errors.told(None, reason, f"a client of user {fields['user']!r}")
        elif event == "closed" and connection is not None and reason == SILENT:
            errors.lost(connection, reason, by_test=self.half_open)
        super().told(event, **fields)

    def buffer_updated(self, nbytes: int) -> None:
        """Bytes came."""
        if self.half_open:
            return
        with self._clients.reading(self):
            super().buffer_updated(nbytes)

    def connection_lost(self, exc: Exception | None) -> None:
        """The socket is gone."""
        self._clients.remove(self)
        super().connection_lost(exc)


class ClientSockets:
    """The sockets of all clients of one broker. Thread-safe."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard
        self.sockets: dict[FaultySocket, None] = {}
        """In the order in which they came."""
        self.split: Split | None = None
        """How writes are cut."""
        self.down = False
        """Whether the broker is killed: whoever comes is cut."""
        self._reading: dict[int, FaultySocket] = {}
        """The socket that a thread reads from just now."""
        self.numbers = count(1)
        """One for each socket."""

    def add(self, socket: FaultySocket) -> None:
        """There is a client."""
        with self._guard:
            self.sockets[socket] = None

    def remove(self, socket: FaultySocket) -> None:
        """It is gone."""
        with self._guard:
            self.sockets.pop(socket, None)

    @contextmanager
    def reading(self, socket: FaultySocket) -> Iterator[None]:
        """What happens meanwhile in this thread is what this client asked for."""
        thread = threading.get_ident()
        self._reading[thread] = socket
        try:
            yield
        finally:
            del self._reading[thread]

    def socket_of(self, connection: Connection) -> FaultySocket | None:
        """The socket of a connection; None for one within this process.

        Called under the broker's lock, as those below.
        """
        for socket in self.sockets:
            if socket.protocol.model is connection:
                return socket
        if connection in connection.vhost.connections:
            return None
        return self._reading.get(threading.get_ident())  # it is just being opened

    def wake(self, connection: Connection) -> None:
        """Let its server look at a connection that was closed while it looked already."""
        socket = self.socket_of(connection)
        if socket is not None:
            socket.woken()

    def cut(self, connection: Connection, text: str = TEXT) -> None:
        """Lose a connection without a goodbye."""
        socket = self.socket_of(connection)
        if socket is not None:
            socket.protocol.abort(text)
        connection.close(ConnectionForced(text))

    def cut_half_open(self) -> None:
        """Lose those who cannot be told of anything any more."""
        for socket in [each for each in self.sockets if each.half_open]:
            socket.protocol.abort(TEXT)

    def freeze(self, connection: Connection) -> None:
        """Make its socket half open. Raises ValueError for a connection without one."""
        socket = self.socket_of(connection)
        if socket is None:
            name = name_of_connection(connection)
            raise ValueError(f"{name} is within this process: it has no socket to be half open")
        socket.wire.die()
