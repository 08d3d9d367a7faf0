"""Client sockets that faults can abort, leave half-open, or write to in small pieces."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import count
from typing import Any, cast
from weakref import WeakKeyDictionary, WeakSet

from ...errors import AccessRefused, ConnectionForced
from ...model.connection import Connection
from ...model.naming import describe_connection
from ...processes.sockets import Ports
from ...server.listener import Server
from ...server.protocol import MISSED_HEARTBEATS, server_connection_of
from ..patches.addresses import patch_sockets
from ..patches.client_sockets import ClientSocket, unwatch_port, watch_port
from ..patches.installer import release
from ..patches.origins import UNKNOWN, Origin, Supervised, current_origin
from ..processes.supervised import Supervisor
from ..waiting.unread_bytes import WatchedSocket
from ..watching.client_errors import ErrorLog
from .case import DEFAULT_REPLY_TEXT

MAX_RANDOM_PIECE = 40
"""Maximum size of a piece, in bytes, when writes are split at random."""


@dataclass(slots=True)
class Split:
    """How to split writes: into pieces of `size` bytes, or at random positions from `seed`."""

    size: int | None
    seed: int | None

    def pieces(self, data: bytes, generator: random.Random) -> Iterator[bytes]:
        """Yield the pieces of one write, in order."""
        at = 0
        while at < len(data):
            size = self.size or generator.randint(1, MAX_RANDOM_PIECE)
            yield data[at : at + size]
            at += size


class FaultyTransport(asyncio.Transport):
    """A wrapper around an asyncio transport that can split writes or stop all traffic.

    Use it only in the event loop's thread, except for `freeze`.

    Args:
        inner: The transport to wrap.
        loop: The transport's event loop.
        number: The connection's number, which gives each connection its own random splits.
        split: Returns the current split setting, or `None` if writes are not split.
    """

    def __init__(
        self,
        inner: asyncio.Transport,
        loop: asyncio.AbstractEventLoop,
        number: int,
        split: Callable[[], Split | None],
    ) -> None:
        super().__init__()
        self.frozen = False
        """Whether all traffic has been stopped."""
        self._inner = inner
        self._loop = loop
        self._number = number
        self._split = split
        self._current_split: Split | None = None
        self._generator = random.Random(0)
        self._pieces: deque[bytes] = deque()
        self._closing = False

    def freeze(self) -> None:
        """Stop all traffic in both directions, but leave the socket open. Thread-safe.

        Data that was already written still arrives.
        """
        self.frozen = True
        self._loop.call_soon_threadsafe(self._stop_reading)

    def _stop_reading(self) -> None:
        if not self._inner.is_closing():
            self._inner.pause_reading()

    @property
    def has_completed_read(self) -> bool:
        """Whether data has left the socket but has not reached the protocol. Only on Windows.

        The proactor event loop keeps an overlapped read pending, which takes data as soon as it
        arrives, so the socket never appears readable. asyncio has no public API for that read.
        """
        tls = getattr(self._inner, "_ssl_protocol", None)
        read = getattr(self._inner if tls is None else tls._transport, "_read_fut", None)
        return read is not None and (read.done() or not read._ov.pending)

    # -- writing

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Write data immediately, or in pieces at one piece per event-loop iteration."""
        if self.frozen:
            return
        split = self._split()
        if self._pieces:  # earlier pieces are still being sent
            self._pieces.extend(self._split_data(bytes(data), split))
        elif split is None:
            self._inner.write(data)
        else:
            self._pieces.extend(self._split_data(bytes(data), split))
            self._send()

    def _split_data(self, data: bytes, split: Split | None) -> Iterable[bytes]:
        if split is None:
            return (data,)
        if split is not self._current_split:
            self._current_split = split
            self._generator = random.Random(f"{split.seed}/{self._number}")
        return split.pieces(data, self._generator)

    def _send(self) -> None:
        if self.frozen or self._inner.is_closing():
            self._pieces.clear()
        if self._pieces:
            self._inner.write(self._pieces.popleft())
        if self._pieces:
            self._loop.call_soon(self._send)
        elif self._closing:
            self.close()

    def get_write_buffer_size(self) -> int:
        """Return the number of buffered bytes, including unsent pieces."""
        return self._inner.get_write_buffer_size() + sum(map(len, self._pieces))

    # -- closing

    def close(self) -> None:
        """Close the transport once all data is written. A frozen transport stays open."""
        self._closing = True
        if not self._pieces and not self.frozen and not self._inner.is_closing():
            self._inner.close()

    def can_write_eof(self) -> bool:
        """Return whether the transport supports `write_eof`."""
        return self._inner.can_write_eof()

    def write_eof(self) -> None:
        """Close the write end, unless the transport is frozen or pieces are still being sent."""
        if not self._pieces and not self.frozen:
            self._inner.write_eof()

    def abort(self) -> None:
        """Close the transport immediately, discarding buffered data."""
        self._pieces.clear()
        self._inner.abort()

    def is_closing(self) -> bool:
        """Return whether the transport is closing or closed."""
        return self._closing or self._inner.is_closing()

    # -- delegated methods

    def is_reading(self) -> bool:
        """Return whether the transport is reading."""
        return self._inner.is_reading()

    def pause_reading(self) -> None:
        """Pause reading."""
        self._inner.pause_reading()

    def resume_reading(self) -> None:
        """Resume reading, unless the transport is frozen."""
        if not self.frozen:
            self._inner.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the high- and low-water marks for write flow control."""
        self._inner.set_write_buffer_limits(high, low)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the underlying transport, such as its socket."""
        return self._inner.get_extra_info(name, default)


class FaultySocket(WatchedSocket):
    """A server socket that uses a `FaultyTransport` and records the errors that it sends."""

    wire: FaultyTransport

    def __init__(self, server: Server, clients: ClientSockets, errors: ErrorLog) -> None:
        super().__init__(server)
        self._clients = clients
        self._errors = errors

    @property
    def half_open(self) -> bool:
        """Whether a fault has stopped all traffic on the socket."""
        return self.wire.frozen

    @property
    def has_completed_read(self) -> bool:
        """Whether data has left the socket but has not reached the protocol. Only on Windows."""
        return self.wire.has_completed_read

    @property
    def client(self) -> ClientSocket | None:
        """The other end of the socket, if it is known to be in this process."""
        own, peer = self.protocol.peer.own_address, self.protocol.peer.address
        return self._clients.by_port.get(own[1], {}).get(peer[1]) if own and peer else None

    @property
    def origin(self) -> Origin:
        """The party at the other end. The first access must not hold the broker's lock."""
        return self._external_origin if (client := self.client) is None else client.origin

    @cached_property
    def _external_origin(self) -> Origin:
        own, peer = self.protocol.peer.own_address, self.protocol.peer.address
        for process in self._clients.supervisor.processes.copy():
            if own and peer and process._claims(Ports(peer[1], own[1])):
                return process._origin
        return self._clients.default_origin

    def connection_lost(self, exc: Exception | None) -> None:
        """Clean up, and forget the client, whose port another process may get."""
        own, peer = self.protocol.peer.own_address, self.protocol.peer.address
        if own and peer:
            self._clients.by_port.get(own[1], {}).pop(peer[1], None)
        super().connection_lost(exc)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wrap the transport of a newly accepted client."""
        clients = self._clients
        inner = cast("asyncio.Transport", transport)
        self.wire = FaultyTransport(
            inner, self.server.loop, next(clients.numbers), lambda: clients.split
        )
        super().connection_made(self.wire)
        if clients.down:  # accepted just before the broker was killed
            self.wire.abort()

    def log(self, event: str, **fields: object) -> None:
        """Handle a protocol event, recording it if an error closed a channel or connection."""
        connection, reason = self.protocol.model, str(fields.get("reason"))
        errors = self._errors
        if event == "channel closed" and connection is not None:
            errors.sent_by_server(
                connection, reason, f"channel {fields['channel']} of {connection.name}"
            )
        elif event == "login refused":
            errors.sent_by_server(
                None, f"ACCESS_REFUSED - {reason}", f"a client of user {fields['user']!r}"
            )
        elif event == "closing" and (connection is None or connection._error is None):
            # If the connection has an error, the broker closed it (by a fault or a reset), and that
            # is recorded elsewhere.
            if connection is not None:
                errors.sent_by_server(connection, reason, connection.name)
            elif not reason.startswith(AccessRefused.reply_name):  # recorded as a refused login
                errors.sent_by_server(None, reason, f"a client of user {fields['user']!r}")
        elif event == "closed" and connection is not None and reason == MISSED_HEARTBEATS:
            errors.lost(connection, reason, injected=self.half_open)
        super().log(event, **fields)

    def buffer_updated(self, nbytes: int) -> None:
        """Process received bytes, unless the socket is half-open or the broker is restarting."""
        # A client in this process is refused when it connects.
        is_new = not self.protocol.peer.received and self.client is None
        if is_new and self._clients.refuses(self.origin):
            self.wire.abort()
        elif not self.half_open:
            super().buffer_updated(nbytes)


def socket_of(connection: Connection) -> FaultySocket | None:
    """Return a connection's socket, or `None` for an in-process or WebSocket connection."""
    client = server_connection_of(connection)
    outlet = None if client is None else client.owner
    return outlet if isinstance(outlet, FaultySocket) else None


def abort_connection(connection: Connection, text: str = DEFAULT_REPLY_TEXT) -> None:
    """Drop a connection without a close handshake. Call with the broker's lock held."""
    if (client := server_connection_of(connection)) is not None:
        client.abort(text)
    connection.close(ConnectionForced(text))


class ClientSockets:
    """Fault state shared by all client sockets of a broker. Call with the broker's lock held."""

    def __init__(self, refuses: Callable[[Origin], bool]) -> None:
        self.refuses = refuses
        """Returns whether the broker is down for a client that is connecting."""
        self.split: Split | None = None
        """How writes are split, or `None` if they are not."""
        self.down = False
        """Whether the broker is killed, in which case new connections are aborted."""
        self.numbers = count(1)
        """The source of socket numbers."""
        self._half_open: WeakSet[FaultySocket] = WeakSet()
        self.by_port: dict[int, dict[int, ClientSocket]] = {}
        """The clients in this process, by the server's port and by their own."""
        self.supervisor = Supervisor()
        self.origins: WeakKeyDictionary[Connection, Origin] = WeakKeyDictionary()
        """The origin of each connection."""
        self.default_origin = UNKNOWN
        """The origin of the connections that no thread and no supervised process accounts for."""

    def origin_of(self, connection: Connection) -> Origin:
        """Return the origin of a connection that is being opened."""
        if (socket := socket_of(connection)) is not None:
            return socket.origin
        origin = current_origin() if connection._is_local else UNKNOWN
        return self.default_origin if origin is UNKNOWN else origin

    def owner_of(self, connection: Connection) -> Supervised | None:
        """Return the background consumer or the process that opened a connection, if any."""
        return self.origins.get(connection, UNKNOWN).supervised

    def watch(self, ports: Iterable[int]) -> None:
        """Record this process's connections to these ports."""
        patch_sockets(self)
        self.by_port.update({port: watch_port(port, self.refuses) for port in ports})

    def unwatch(self) -> None:
        """Stop recording connections, because the servers are closed."""
        while self.by_port:
            unwatch_port(self.by_port.popitem()[0])
        release(self)

    def freeze(self, connection: Connection) -> None:
        """Make a connection's socket half-open. Raises ValueError for an in-process connection."""
        socket = socket_of(connection)
        if socket is None:
            name = describe_connection(connection)
            if server_connection_of(connection) is not None:
                raise ValueError(f"{name} uses a WebSocket, which half_open() does not support")
            raise ValueError(f"{name} is an in-process connection: half_open() requires a socket")
        socket.wire.freeze()
        self._half_open.add(socket)

    def abort_half_open(self) -> None:
        """Abort all half-open sockets, whose clients cannot receive a close frame."""
        for socket in list(self._half_open):
            socket.protocol.abort(DEFAULT_REPLY_TEXT)
        self._half_open.clear()
