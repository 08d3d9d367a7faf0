"""The sockets of a broker's clients, which faults can cut or leave half open."""

from __future__ import annotations

import asyncio
from itertools import count
from typing import cast
from weakref import WeakSet

from ...errors import ConnectionForced
from ...model.connection import Connection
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
        if not self.half_open:
            super().buffer_updated(nbytes)


def socket_of(connection: Connection) -> FaultySocket | None:
    """The socket of a connection; None for one within this process."""
    outlet = None if connection.served is None else connection.served.outlet
    return outlet if isinstance(outlet, FaultySocket) else None


def cut(connection: Connection, text: str = TEXT) -> None:
    """Lose a connection without a goodbye. Called under the broker's lock."""
    socket = socket_of(connection)
    if socket is not None:
        socket.protocol.abort(text)
    connection.close(ConnectionForced(text))


class ClientSockets:
    """What holds for the sockets of all clients of one broker. Called under its lock."""

    def __init__(self) -> None:
        self.split: Split | None = None
        """How writes are cut."""
        self.down = False
        """Whether the broker is killed: whoever comes is cut."""
        self.numbers = count(1)
        """One for each socket."""
        self._half_open: WeakSet[FaultySocket] = WeakSet()

    def freeze(self, connection: Connection) -> None:
        """Make its socket half open. Raises ValueError for a connection without one."""
        socket = socket_of(connection)
        if socket is None:
            name = name_of_connection(connection)
            raise ValueError(f"{name} is within this process: it has no socket to be half open")
        socket.wire.die()
        self._half_open.add(socket)

    def cut_half_open(self) -> None:
        """Lose those who cannot be told of anything any more."""
        for socket in list(self._half_open):
            socket.protocol.abort(TEXT)
        self._half_open.clear()
