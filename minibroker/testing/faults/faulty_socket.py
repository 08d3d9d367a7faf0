"""The sockets of a broker's clients, which faults can cut, leave half open, or write in pieces."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import count
from typing import Any, cast
from weakref import WeakSet

from ...errors import ConnectionForced
from ...model.connection import Connection
from ...model.naming import name_of_connection
from ...server.listener import Server, _Socket
from ..watching.client_errors import ErrorLog
from .case import TEXT

SILENT = "missed heartbeats"
"""Why a server gives up a client who may not know it."""
MOST = 40
"""Bytes of the longest piece where pieces are cut at random."""


@dataclass(slots=True)
class Split:
    """How writes are cut: into pieces of `size` bytes, or at random places that `seed` says."""

    size: int | None
    seed: int | None

    def pieces(self, data: bytes, generator: random.Random) -> Iterator[bytes]:
        """The pieces of one write, in order."""
        at = 0
        while at < len(data):
            size = self.size or generator.randint(1, MOST)
            yield data[at : at + size]
            at += size


class FaultyTransport(asyncio.Transport):
    """Stands in for the transport of the event loop, and is used there; `die` by any thread.

    Args:
        inner: the transport of the event loop.
        loop: that loop.
        number: which of all the connections it is: each has random places of its own.
        split: how writes are cut at the moment; None: not at all.
    """

    def __init__(
        self,
        inner: asyncio.Transport,
        loop: asyncio.AbstractEventLoop,
        number: int,
        split: Callable[[], Split | None],
    ) -> None:
        super().__init__()
        self.dead = False
        """Whether nothing goes through any more."""
        self._inner = inner
        self._loop = loop
        self._number = number
        self._split = split
        self._cut_by: Split | None = None
        self._generator = random.Random(0)
        self._pieces: deque[bytes] = deque()
        self._closing = False

    def die(self) -> None:
        """Let nothing through any more, in either direction, and leave the socket open.

        What the socket has taken already arrives.
        """
        self.dead = True
        self._loop.call_soon_threadsafe(self._stop_reading)

    def _stop_reading(self) -> None:
        if not self._inner.is_closing():
            self._inner.pause_reading()

    # -- writing

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Write at once, or in pieces, each in a turn of the loop of its own."""
        if self.dead:
            return
        split = self._split()
        if self._pieces:  # they are being sent
            self._pieces.extend(self._cut(bytes(data), split))
        elif split is None:
            self._inner.write(data)
        else:
            self._pieces.extend(self._cut(bytes(data), split))
            self._send()

    def _cut(self, data: bytes, split: Split | None) -> Iterable[bytes]:
        if split is None:
            return (data,)
        if split is not self._cut_by:
            self._cut_by = split
            self._generator = random.Random(f"{split.seed}/{self._number}")
        return split.pieces(data, self._generator)

    def _send(self) -> None:
        if self.dead or self._inner.is_closing():
            self._pieces.clear()
        if self._pieces:
            self._inner.write(self._pieces.popleft())
        if self._pieces:
            self._loop.call_soon(self._send)
        elif self._closing:
            self.close()

    def get_write_buffer_size(self) -> int:
        """Bytes that wait, also those of pieces."""
        return self._inner.get_write_buffer_size() + sum(map(len, self._pieces))

    # -- the end

    def close(self) -> None:
        """Close when everything is written. A dead one stays open."""
        self._closing = True
        if not self._pieces and not self.dead:
            self._inner.close()

    def abort(self) -> None:
        """Close now."""
        self._pieces.clear()
        self._inner.abort()

    def is_closing(self) -> bool:
        """Whether it is closed, or will be."""
        return self._closing or self._inner.is_closing()

    # -- the rest

    def is_reading(self) -> bool:
        """Whether it reads."""
        return self._inner.is_reading()

    def pause_reading(self) -> None:
        """Stop reading."""
        self._inner.pause_reading()

    def resume_reading(self) -> None:
        """Read again, unless it is dead."""
        if not self.dead:
            self._inner.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set when the protocol is told to pause writing."""
        self._inner.set_write_buffer_limits(high, low)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """What the event loop knows of the socket."""
        return self._inner.get_extra_info(name, default)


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
