"""Sockets and the event loop: the one place with asyncio.

Everything is done once per turn of the loop: what came in the turn is handled, then what has to be
confirmed is committed, then each connection writes once.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar, cast

from ..common.forks import on_fork
from ..common.unix_sockets import AF_UNIX
from ..errors import ConnectionForced, InternalError
from ..wire.amqp.frames import Piece
from ..wire.amqp1.frames import GREETING, SASL_GREETING
from ..wire.native import MAGIC
from .accepting import Acceptor, new_shortage
from .amqp import AMQPConnection
from .amqp1 import AMQP1Connection
from .mqtt import MQTTConnection
from .native import NativeConnection
from .pacing import Pacer
from .protocol import ServerConnection, log_event
from .sasl import Peer
from .settings import ServerSettings
from .sockets import (
    Listener,
    give_back_in_child,
    is_loopback,
    listening,
    listening_at,
    listening_unix,
    url_of,
)

if TYPE_CHECKING:
    from ..broker.broker import Broker

READ_SIZE = 128 << 10
"""Bytes that are read at one time: it takes some milliseconds to publish so many."""
BULK_SIZE = 512 << 10
"""The same in the middle of a large body, which is read into its place."""
READS = 4
"""How often one connection is read in one turn, at the most: the others wait that long."""
PROTOCOLS: dict[bytes, type[AMQP1Connection | NativeConnection]] = {
    GREETING: AMQP1Connection,
    SASL_GREETING: AMQP1Connection,
    MAGIC[:-1]: NativeConnection,
}
"""Who answers clients that begin with these bytes; all others are taken for AMQP 0-9-1."""
WRITE_BUFFER = 256 << 10
"""Bytes that wait in a socket's buffer before its client is taken for slow. No larger piece is
written at one time, for what the system does not take of it is copied."""
Taken = TypeVar("Taken")


class Server:
    """A broker's listeners and their connections, in one event loop. Not thread-safe.

    Made in a coroutine or a callback of the loop. With `own_loop`, for a loop that has nothing else
    to do, it stops the loop for 0.4 ms at a time while a publisher streams and no client waits.
    """

    def __init__(
        self, broker: Broker, settings: ServerSettings | None = None, *, own_loop: bool = False
    ) -> None:
        self.broker = broker
        self._pacer = Pacer() if own_loop else None
        self.settings = settings or ServerSettings()
        self.urls: list[str] = []
        """Where clients reach it, the addresses that were asked for first come first."""
        self.native_urls: list[str] = []
        """The same for the native protocol."""
        self.mqtt_urls: list[str] = []
        """Where clients of MQTT reach it, if it listens for them."""
        self.loop = asyncio.get_running_loop()
        self.connections: set[_Socket] = set()
        self.buffer = memoryview(bytearray(READ_SIZE))
        """Into which nearly everything is read: each read is handled before the next one."""
        self._thread = threading.get_ident()
        self._servers: list[Acceptor | asyncio.Server] = []
        self._shortage = new_shortage(self.loop.time)
        self._places: list[tuple[Any, socket.AddressFamily, ssl.SSLContext | None, bool]] = []
        self._listeners: list[Listener] = []
        self._dirty: list[_Socket] = []
        self._closing = False
        self.empty = asyncio.Event()
        self._closer: asyncio.Task[None] | None = None
        on_fork(self)

    @property
    def url(self) -> str:
        """Where clients reach it. Raises IndexError before `listen`."""
        return self.urls[0]

    @property
    def native_url(self) -> str:
        """Where clients of the native protocol reach it. Raises IndexError before `listen`."""
        return self.native_urls[0]

    # -- listening

    async def listen(
        self, host: str = "localhost", port: int = 5672, *, tls: ssl.SSLContext | None = None
    ) -> None:
        """Listen on all addresses of a host, with TLS if there is a context for it.

        Port 0 takes a free one, "localhost" is 127.0.0.1 and ::1, "*" is every address. May be
        called several times. Raises OSError, and then listens on none of them.
        """
        for made in listening(host, port):
            await self._serve(made, tls)

    async def listen_mqtt(
        self, host: str = "localhost", port: int = 1883, *, tls: ssl.SSLContext | None = None
    ) -> None:
        """As `listen`, for clients of MQTT."""
        for made in listening(host, port):
            await self._serve(made, tls, mqtt=True)

    async def listen_unix(self, path: str) -> None:
        """Listen on a Unix socket. Raises OSError."""
        await self._serve(listening_unix(path), None)

    async def _serve(
        self, made: socket.socket, tls: ssl.SSLContext | None, mqtt: bool = False
    ) -> None:
        await self._accept(made, tls, mqtt)
        self._places.append((made.getsockname(), made.family, tls, mqtt))
        listener = Listener.of(made, "mqtt" if mqtt else "amqp", tls)
        self._listeners.append(listener)
        self.broker.listeners.append(listener)
        if mqtt:
            self.mqtt_urls.append(url_of(made, tls is not None, "mqtt"))
            return
        self.urls.append(url_of(made, tls is not None))
        self.native_urls.append(url_of(made, tls is not None, "minibroker"))

    async def _accept(self, made: socket.socket, tls: ssl.SSLContext | None, mqtt: bool) -> None:
        connect = partial(self._new_socket, mqtt)
        timeout = self.settings.handshake_timeout if tls is not None else None
        server: Acceptor | asyncio.Server
        try:
            failed = self.broker.model.failed
            server = Acceptor(made, connect, self._shortage, tls, timeout, failed)
        except NotImplementedError:  # pragma: no cover -- Windows
            server = await self.loop.create_server(
                connect, sock=made, ssl=tls, ssl_handshake_timeout=timeout
            )
        self._servers.append(server)

    def _new_socket(self, mqtt: bool) -> _Socket:
        made = self.broker.new_socket(self) or _Socket(self)
        made.is_mqtt = mqtt
        return made

    def hang_up(self) -> None:
        """Stop listening, and drop all clients without a word; `listen_again` is the way back."""
        for server in self._servers:
            server.close()
        self._servers.clear()
        for each in list(self.connections):
            each.transport.abort()

    async def listen_again(self) -> None:
        """After `hang_up` listen where it listened before. Raises OSError."""
        for address, family, tls, mqtt in [] if self._servers else self._places:
            await self._accept(listening_at(address, family), tls, mqtt)

    # -- turns

    def woken(self, connection: _Socket) -> None:
        """A connection has something to write. Called by any thread."""
        if threading.get_ident() == self._thread:
            self.mark(connection)
        else:
            with suppress(RuntimeError):  # the loop is closed, and with it the connection
                self.loop.call_soon_threadsafe(self.mark, connection)

    def mark(self, connection: _Socket) -> None:
        """A connection has to be looked at when this turn ends."""
        if not connection.marked:
            connection.marked = True
            if not self._dirty:
                self.loop.call_soon(self._turn)
            self._dirty.append(connection)

    def _turn(self) -> None:
        dirty, self._dirty = self._dirty, []
        model = self.broker.model
        if model.journal is not None and model.journal.confirms:
            try:
                model.journal.committer.hasten()
            except Exception as error:  # noqa: BLE001 -- it is told: the connections are served
                model.failed("having the log written", error)
        for connection in dirty:
            connection.marked = False
        for connection in dirty:
            try:
                connection.flush()
            except Exception as error:  # noqa: BLE001 -- it is told
                what = f"an error of the broker: writing to {connection.name}"
                model.failed(what, error)
                connection.transport.abort()
        if self._pacer is not None:
            self._pacer.end_turn()

    # -- the end

    async def close(
        self,
        timeout: float = 5.0,  # noqa: ASYNC109 -- the name is that of `HostedServer.close`
        reason: str = "shutdown",
    ) -> None:
        """Stop listening, tell every client, wait for their answers, and drop who has none.

        `timeout` is in seconds. Closing twice does nothing.
        """
        if self._closing:
            return
        self._closing = True
        for server in self._servers:
            server.close()
        self._remove_paths()
        self.broker.forget(self.close_soon)
        for listener in self._listeners:
            self.broker.listeners.remove(listener)
        self._fail_all(ConnectionForced(f"broker forced connection closure with reason '{reason}'"))
        if self.connections:
            with suppress(TimeoutError):
                await asyncio.wait_for(self.empty.wait(), timeout)
        for each in list(self.connections):
            each.transport.abort()
        # A turn or two: a transport says one turn later that it is gone.
        while self.connections or any(getattr(each, "greeting", ()) for each in self._servers):  # noqa: ASYNC110 -- as above
            await asyncio.sleep(0)

    def _fail_all(self, error: ConnectionForced) -> None:
        opened = (each.protocol.model for each in self.connections)
        self.broker.model.stop_deliveries(filter(None, opened))
        for each in list(self.connections):
            try:
                each.protocol.fail(error)
            except Exception as wrong:  # noqa: BLE001 -- it is told, and so are the others
                self.broker.model.failed(f"closing the connection of {each.name}", wrong)
                each.transport.abort()
            self.mark(each)

    def _remove_paths(self) -> None:
        for path, family, *_ in self._places:
            if family == AF_UNIX:
                Path(path).unlink(missing_ok=True)

    def close_soon(self) -> None:
        """Close, from any thread, without waiting for it."""
        with suppress(RuntimeError):  # the loop is closed, and with it everything else
            self.loop.call_soon_threadsafe(self._start_closing)

    def _start_closing(self) -> None:
        self._closer = self.loop.create_task(self.close())

    def forked(self, parent: int) -> None:
        """In a forked child the sockets are the parent's. See `forks.ForkAware`."""
        self._closing = True
        listening = [made for server in self._servers for made in server.sockets]
        clients = [each.transport.get_extra_info("socket") for each in self.connections]
        # uvloop has None for one that is closed.
        give_back_in_child(made.fileno() for made in (*listening, *clients) if made is not None)

    def gone(self, connection: _Socket) -> None:
        """A socket is closed."""
        self.connections.discard(connection)
        if not self.connections:
            self.empty.set()


class _Socket(asyncio.BufferedProtocol):
    """One socket: what came goes to the protocol, what it has is written."""

    transport: asyncio.Transport
    protocol: ServerConnection

    def __init__(self, server: Server) -> None:
        self.server = server
        self.marked = False
        self.is_mqtt = False
        """Whether it came where clients of MQTT are served."""
        self.name = ""
        self._rest: deque[Piece] = deque()
        """What is to be written and was not given to the transport."""
        self._slow = False
        """Whether the client does not take what is written."""
        self._held = False
        """Whether nothing is read for now."""
        self._reads = 0
        """How often something was read in this turn: uvloop reads until nothing is left."""
        self._lost = True
        """Whether there is no client: not yet, or no more."""
        self._placed: memoryview | None = None
        """Where the next bytes go, if not into the server's buffer."""
        self._first: bytes | None = b""
        """What came while it is not clear which protocol the client speaks; then None."""

    # -- what asyncio calls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """There is a client."""
        server = self.server
        self.transport = transport = cast("asyncio.Transport", transport)  # uvloop has its own
        transport.set_write_buffer_limits(high=WRITE_BUFFER)
        peer = transport.get_extra_info("peername")
        self.name = f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else "unix"
        own = transport.get_extra_info("sockname")
        client = Peer(
            is_loopback(peer),
            transport.get_extra_info("peercert") or None,
            peer[:2] if isinstance(peer, tuple) else None,
            own[:2] if isinstance(own, tuple) else None,
            transport.get_extra_info("cipher"),
        )
        self._first = None if self.is_mqtt else b""
        protocol = MQTTConnection if self.is_mqtt else AMQPConnection
        self.protocol = protocol(server.broker, server.settings, client, self)
        self._lost = False
        server.connections.add(self)
        server.empty.clear()
        if server._closing:
            transport.abort()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Where the next bytes go."""
        self._placed = place = self.protocol.place()
        return self.server.buffer if place is None else place[:BULK_SIZE]

    def buffer_updated(self, nbytes: int) -> None:
        """Bytes came."""
        peer = self.protocol.peer
        peer.received += nbytes
        peer.reads += 1
        if self._placed is not None:
            self._placed = None
            self._handle(self.protocol.placed, nbytes)
        else:
            data = bytes(self.server.buffer[:nbytes])
            if self._first is not None:
                data = self._begin(self._first + data)
            self._handle(self.protocol.receive, data)
        if self.server._pacer is not None:
            self.server._pacer.note(nbytes, self.protocol.publishes, self.protocol.waits)
        self._reads += 1
        if self._reads >= READS or (self._slow and not self.protocol.reading):
            self._hold_reading()
        self.server.mark(self)

    def _handle(self, take: Callable[[Taken], None], taken: Taken) -> None:
        try:
            take(taken)
        except Exception as error:  # noqa: BLE001 -- it is told
            what = f"an error of the broker: serving {self.name}"
            self.server.broker.model.failed(what, error)
            self.protocol.fail(InternalError("an error of the broker, see its log"))

    def _begin(self, first: bytes) -> bytes:
        """The first bytes say which protocol it is. Nothing as long as that is not clear."""
        self._first = first
        if any(len(first) < len(each) and each.startswith(first) for each in PROTOCOLS):
            return b""
        self._first = None
        for begins, protocol in PROTOCOLS.items():
            if first.startswith(begins):
                self.protocol.end("")  # it has not begun
                server = self.server
                self.protocol = protocol(server.broker, server.settings, self.protocol.peer, self)
        return first

    def pause_writing(self) -> None:
        """The client is slow: it gets nothing more before it has taken what there is."""
        self._slow = True

    def resume_writing(self) -> None:
        """The client goes on."""
        self._slow = False
        self.server.mark(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """The socket is gone. It may be said twice."""
        if self._lost:
            return
        self._lost = True
        try:
            if isinstance(exc, ConnectionError) and self._first is None:
                self._read_rest()
            self.protocol.lost()
        except Exception as error:  # noqa: BLE001 -- it is told
            self.server.broker.model.failed(f"ending the connection of {self.name}", error)
        finally:
            self.server.gone(self)

    def _read_rest(self) -> None:
        """Take what a client had sent before it ended, where writing to it failed before that."""
        transport = self.transport
        if transport.get_extra_info("ssl_object") is not None:
            return
        with suppress(OSError, AttributeError), transport.get_extra_info("socket").dup() as left:
            left.setblocking(False)
            while data := left.recv(READ_SIZE):
                self._handle(self.protocol.receive, data)

    # -- what the protocol calls

    def woken(self) -> None:
        """See `Outlet`."""
        self.server.woken(self)

    def told(self, event: str, **fields: object) -> None:
        """See `Outlet`."""
        log_event(self.name, event, fields)

    # -- writing

    def flush(self) -> None:
        """The end of a turn: write, and close or go on reading."""
        protocol = self.protocol
        transport = self.transport
        self._reads = 0
        if self._lost:
            return
        if protocol.aborted:
            transport.abort()
            return
        self._write()
        if (self._slow or self._rest) and not (protocol.ending or protocol.discarding):
            # It gets nothing more for now, but is read: it may read only when it has sent all.
            protocol.notice()
        else:
            pieces = protocol.take()
            if protocol.bulky:
                protocol.bulky = False
                self._rest += pieces
            elif pieces:
                self._rest.append(b"".join(pieces))
            self._write()
            if protocol.ending:
                transport.close()
                if transport.get_write_buffer_size():
                    self.server.loop.call_later(self.server.settings.close_timeout, transport.abort)
                return
        if not protocol.reading:
            self._hold_reading()
        elif self._held:
            self._held = False
            transport.resume_reading()

    def _write(self) -> None:
        """Write what there is, as far as the client takes it, and all of it at the end."""
        rest, protocol = self._rest, self.protocol
        peer = protocol.peer
        while rest and (not self._slow or protocol.ending or protocol.discarding):
            piece = rest.popleft()
            if len(piece) > WRITE_BUFFER:
                view = memoryview(piece)
                rest.appendleft(view[WRITE_BUFFER:])
                piece = view[:WRITE_BUFFER]
            peer.sent += len(piece)
            peer.writes += 1
            self.transport.write(piece)

    def _hold_reading(self) -> None:
        if not self._held:
            self._held = True
            self.transport.pause_reading()
