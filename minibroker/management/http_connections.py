"""Limits the number of connections to an HTTP port, and the time and bytes that each may use.

uvicorn has no timeout for a request head or an unread response, and buffers WebSocket messages
without regard to a login. `HttpConnection` therefore sits between the socket and uvicorn: it is the
socket's protocol, and the transport of uvicorn's protocol. It does not parse HTTP. The ASGI
messages show where a request begins and ends, and the application calls `mark_logged_in`.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

from starlette.datastructures import Headers

from ..common.descriptors import ensure_spare_descriptors, max_open_files
from ..common.failures import FailureLog, Outage
from .request_body import has_body
from .tls_session import TLSSession

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Receive, Scope, Send

MAX_HEAD = 64 << 10
"""The maximum size in bytes of a request line and its headers."""
MAX_ANONYMOUS_BYTES = 128 << 10
"""The bytes that are accepted before a login: a request head, or a WebSocket's CONNECT."""
MAX_WEBSOCKET_MESSAGE = (16 << 20) + (64 << 10)
"""The maximum WebSocket message size in bytes: RabbitMQ 4's maximum message size, plus headers."""
MAX_WEBSOCKET_BYTES = MAX_WEBSOCKET_MESSAGE + (1 << 20)
"""The same limit including frame headers and pings, which uvicorn does not count."""
ANONYMOUS_READ_SIZE, READ_SIZE = 8 << 10, 64 << 10
"""The maximum bytes per read, before and after a login. Parsing tiny chunks or frames is slow."""
SEND_TIMEOUT = 60.0
"""Seconds that a client may go without reading any of a response."""
MAX_CONNECTIONS = 1000
"""The maximum number of connections to a port, up to a quarter of the open file limit.

Logged-in WebSockets do not count, because they are messaging clients.
"""
MAX_SLOW_READERS = 16
"""The maximum number of clients without a login for which a response is buffered."""
GRACE_PERIOD = 0.25
"""Seconds for which a silent connection is not closed to make room for a new one."""
RETRY_DELAY = 0.02
"""Seconds between attempts to make room for a new connection."""
STATE_KEY = "minibroker.connection"
logger = logging.getLogger("minibroker.server")


def mark_logged_in(scope: Scope) -> None:
    """Lift the limits for anonymous clients until this request or WebSocket ends.

    Call it in the event loop. It has no effect in another ASGI server.
    """
    if (connection := scope.get("state", {}).get(STATE_KEY)) is not None:
        connection.log_in()


def cipher_of(scope: Scope) -> tuple[str, str, int] | None:
    """Return the TLS cipher of a request's connection. In another ASGI server, it is `None`."""
    connection: HttpConnection | None = scope.get("state", {}).get(STATE_KEY)
    return None if connection is None or connection.tls is None else connection.tls.cipher()


def supervised(app: ASGIApp) -> ASGIApp:
    """Wrap an application so that each request runs through its `HttpConnection`."""

    async def run(scope: Scope, receive: Receive, send: Send) -> None:
        await scope["state"][STATE_KEY].run(app, scope, receive, send)

    return run


class HttpConnections:
    """Accepts and tracks the connections to one HTTP port. Create it in the event loop.

    Args:
        new_protocol: Creates uvicorn's protocol, given the `state` of its ASGI scopes.
        timeout: Seconds that a client has to send a request head, or to log in on a WebSocket.
            For the first request, this includes the TLS handshake.
        tls: A server-side SSL context, to require TLS.
    """

    def __init__(
        self,
        new_protocol: Callable[[dict[str, Any]], asyncio.Protocol],
        timeout: float,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.tls = tls
        self.new_protocol = new_protocol
        self.timeout = timeout
        self.loop = asyncio.get_running_loop()
        self.buffer = memoryview(bytearray(READ_SIZE))
        """The shared read buffer. Each read is copied before the next one starts."""
        self.all: set[HttpConnection] = set()
        self.counted: set[HttpConnection] = set()
        """The connections that count towards `MAX_CONNECTIONS`."""
        self.slow_readers: list[HttpConnection] = []
        """The connections that count towards `MAX_SLOW_READERS`, oldest first."""
        self._accepting: dict[socket.socket, asyncio.Task[None]] = {}
        self._stopping = False
        self._failures = FailureLog()
        self._outage = Outage(
            logger,
            "cannot accept more HTTP connections: %s. Idle ones are closed, and new clients wait",
            "accepting HTTP connections again after %.0f seconds",
            self.loop.time,
        )

    def accept_from(self, listener: socket.socket) -> None:
        """Start accepting clients on a listening socket."""
        listener.setblocking(False)
        self._accepting[listener] = self.loop.create_task(self._accept(listener))

    async def stop_accepting(self) -> None:
        """Stop accepting clients, and wait until every accepted socket is set up or closed."""
        self._stopping = True
        for listener in self._accepting:
            with suppress(NotImplementedError):  # Windows
                self.loop.remove_reader(listener)
        # One loop iteration each for a new client's task, its transport and its protocol.
        for _ in range(3):
            await asyncio.sleep(0)
        for task in self._accepting.values():
            task.cancel()
        await asyncio.gather(*self._accepting.values(), return_exceptions=True)

    async def _accept(self, listener: socket.socket) -> None:
        while not self._stopping:
            try:
                client, _ = await self.loop.sock_accept(listener)
                await self._set_up(client)
            except ConnectionError:
                continue  # the client has already disconnected
            except OSError as error:
                self._outage.begin(error)
                self._evict()
                await asyncio.sleep(RETRY_DELAY)
            except Exception as error:  # noqa: BLE001 -- reported; other clients are still accepted
                self._failures.report("accepting an HTTP connection", error)
                await asyncio.sleep(RETRY_DELAY)

    async def _set_up(self, client: socket.socket) -> None:
        try:
            if self._has_room(client):
                self._outage.end()
            while not self._has_room(client):
                delay = 0 if self._evict() else RETRY_DELAY
                await asyncio.sleep(delay)
            await self.loop.connect_accepted_socket(lambda: HttpConnection(self), client)
        except BaseException:
            client.close()
            raise

    def _has_room(self, client: socket.socket) -> bool:
        limit = min(MAX_CONNECTIONS, (max_open_files() or 4 * MAX_CONNECTIONS) // 4)
        try:
            if len(self.counted) >= limit:
                raise OSError(f"the limit of {limit} connections per port is reached")
            if self.all:  # one connection may use the reserve, so that an administrator gets in
                ensure_spare_descriptors(client.fileno())
        except OSError as error:
            self._outage.begin(error)
            return False
        return True

    def _evict(self) -> bool:
        """Close the connection that has been idle longest, and return whether there is one."""
        idle = (each for each in self.counted if each.is_idle)
        oldest = min(idle, key=lambda each: each.idle_since, default=None)
        if oldest is None or self.loop.time() - oldest.idle_since < GRACE_PERIOD:
            return False
        oldest.abort()
        return True


class HttpConnection(asyncio.BufferedProtocol, asyncio.Transport):
    """One client of an HTTP port. Its input reaches uvicorn only while it is within the limits."""

    _socket: asyncio.Transport
    _timer: asyncio.TimerHandle

    def __init__(self, port: HttpConnections) -> None:
        super().__init__()
        self._port = port
        self.tls = None if port.tls is None else TLSSession(port.tls)
        self._protocol = port.new_protocol({STATE_KEY: self})
        self._detached = asyncio.Event()
        """Set once uvicorn's protocol has been notified that the connection is lost."""
        self._held = b""
        """Input that has not been passed on. The socket is not read while there is any."""
        self._received = 0
        """The bytes passed on since the last response or WebSocket message."""
        self._written = 0
        self._sent = 0
        """The number of written bytes that had left the buffer at the last timeout."""
        self._running = 0
        """The number of requests in the application. A request may outlast its response."""
        self._paused = False
        """Whether uvicorn has paused reading."""
        self._writing_paused = False
        self._answering = False
        """Whether a whole request has arrived and its response is incomplete."""
        self._logged_in = False
        self._is_websocket = False
        self._closing = False
        self._aborted = False
        self.idle_since = port.loop.time()

    @property
    def is_idle(self) -> bool:
        """Whether the connection only waits for input from a client that is not logged in."""
        return not (self._logged_in or self._answering or self._writing_paused or self._aborted)

    # -- The socket's protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection, and start the timeout for its first request."""
        self._socket = cast("asyncio.Transport", transport)
        self._port.all.add(self)
        self._port.counted.add(self)
        self._timer = self._port.loop.call_later(self._port.timeout, self._on_timeout)
        self._protocol.connection_made(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer for the next read."""
        return self._port.buffer[: READ_SIZE if self._logged_in else ANONYMOUS_READ_SIZE]

    def buffer_updated(self, nbytes: int) -> None:
        """Handle input. After `close`, it is discarded."""
        if self._closing:
            return
        data = self._port.buffer[:nbytes]
        if self.tls is None:
            self._held += data
        else:
            self._held += self.tls.decrypt(data)
            self._send(self.tls.take_output())
            if self.tls.ended:
                self.close()
        self._pass_on()

    def pause_writing(self) -> None:
        """Handle a full write buffer. Only a few anonymous clients may have one."""
        self._writing_paused = True
        self._protocol.pause_writing()
        slow = self._port.slow_readers
        if not self._logged_in:
            slow.append(self)
            if len(slow) > MAX_SLOW_READERS:
                slow.pop(0).abort()

    def resume_writing(self) -> None:
        """Handle a write buffer that has room again."""
        with suppress(ValueError):
            self._port.slow_readers.remove(self)
        self._writing_paused = False
        self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the connection. It counts towards the limit until its request has ended."""
        self._closing = self._aborted = True
        self._timer.cancel()
        self._port.all.discard(self)
        with suppress(ValueError):
            self._port.slow_readers.remove(self)
        if not self._running:
            self._port.counted.discard(self)
        self._detach()

    def _detach(self) -> None:
        if not self._detached.is_set():
            self._detached.set()
            self._protocol.connection_lost(None)

    def _pass_on(self) -> None:
        if self._closing:
            return
        # Pipelined requests wait here, because uvicorn would buffer more with each of them.
        if self._held and not (self._paused or self._answering):
            if self._is_within_budget():
                self._feed()
            elif self._is_websocket:
                peer = self._socket.get_extra_info("peername")
                logger.warning("closing the WebSocket of %s: its message is too large", peer)
                self.abort()
        if self._held:
            self._socket.pause_reading()
        elif not self._closing:
            self._socket.resume_reading()

    def _is_within_budget(self) -> bool:
        if not self._logged_in:
            return self._received < MAX_ANONYMOUS_BYTES
        return not self._is_websocket or self._received < MAX_WEBSOCKET_BYTES

    def _feed(self) -> None:
        data, self._held = self._held, b""
        self._received += len(data)
        try:
            self._protocol.data_received(data)
        except Exception:
            # uvicorn raises for some invalid input, such as a bad chunk after the response.
            logger.debug("invalid HTTP input", exc_info=True)
            self.abort()

    def _pass_on_soon(self) -> None:
        if self._held:
            self._port.loop.call_soon(self._pass_on)

    def _set_timeout(self, seconds: float) -> None:
        self._timer.cancel()
        if not self._aborted:
            self._timer = self._port.loop.call_later(seconds, self._on_timeout)

    def _on_timeout(self) -> None:
        unsent = self._socket.get_write_buffer_size()
        before, self._sent = self._sent, self._written - unsent
        if self._is_websocket:  # after the login, the protocol's heartbeats apply
            is_alive = self._logged_in and not self._closing
        elif unsent:
            is_alive = self._sent > before
        else:  # the application limits the time for a body
            is_alive = self._running > 0 and not self._closing
        if is_alive:
            self._set_timeout(SEND_TIMEOUT)
        else:
            self.abort()

    # -- The transport of uvicorn's protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the socket. uvicorn derives the URL scheme from `sslcontext`."""
        if name == "sslcontext":
            return self._port.tls
        return self._socket.get_extra_info(name, default)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Switch to uvicorn's WebSocket protocol."""
        self._protocol = cast("asyncio.Protocol", protocol)
        self._is_websocket, self._received = True, 0
        self._set_timeout(self._port.timeout)

    def pause_reading(self) -> None:
        """Stop passing input on."""
        self._paused = True

    def resume_reading(self) -> None:
        """Pass input on again."""
        self._paused = False
        self._pass_on_soon()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send data, unless the connection is closing."""
        if not self._closing:
            self._send(data if self.tls is None else self.tls.encrypt(data))

    def _send(self, data: bytes | bytearray | memoryview) -> None:
        self._written += len(data)
        self._socket.write(data)

    def is_closing(self) -> bool:
        """Return whether the connection is closing or closed."""
        return self._closing or self._socket.is_closing()

    def close(self) -> None:
        """Close the connection once all output is sent.

        If the client may still be sending, its input is discarded until it closes or the timeout
        expires. Otherwise a TCP reset would make the client lose the response.
        """
        if self._closing:
            return
        self._closing, self._held = True, b""
        if self.tls is not None:
            self._send(self.tls.close())
        self._set_timeout(
            SEND_TIMEOUT if self._socket.get_write_buffer_size() else self._port.timeout
        )
        if self._answering or not (self._received or self._is_websocket):
            self._socket.close()
            return
        with suppress(OSError):  # the client has already disconnected
            self._socket.write_eof()
        self._socket.resume_reading()
        self._port.loop.call_soon(self._detach)

    def abort(self) -> None:
        """Close the connection immediately."""
        self._closing = self._aborted = True
        self._socket.abort()

    # -- Requests

    def log_in(self) -> None:
        """Lift the limits for anonymous clients. See `mark_logged_in`."""
        self._logged_in = True
        if self._is_websocket:
            self._port.counted.discard(self)
        self._pass_on_soon()

    async def run(self, app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        """Run the application for one request or WebSocket, and track its progress."""

        async def receive_message() -> Message:
            message = await receive()
            if message["type"] == "http.request":
                self._answering = not message.get("more_body", False)
            elif message["type"] == "websocket.receive" and self._logged_in:
                self._received = 0
            return message

        async def send_message(message: Message) -> None:
            if self._closing:
                await self._detached.wait()  # until then, uvicorn would raise a protocol error
            if message["type"] == "http.response.start" and not self._answering:
                # Rather than parse a body that the application did not need, end the connection.
                headers = [*message.get("headers", ()), (b"connection", b"close")]
                message = {**message, "headers": headers}
            await send(message)
            if message["type"] == "http.response.body" and not message.get("more_body", False):
                self._await_next_request()

        if scope["type"] == "http":
            self._answering = not has_body(Headers(scope=scope))
        self._running += 1
        try:
            await app(scope, receive_message, send_message)
        finally:
            self._end_run(scope)

    def _end_run(self, scope: Scope) -> None:
        self._running -= 1
        if scope["type"] == "websocket":
            self.close()  # uvicorn would wait for the client's close frame
        if self not in self._port.all:
            self._port.counted.discard(self)

    def _await_next_request(self) -> None:
        if not self._is_websocket:  # uvicorn may already have handled a pipelined upgrade
            self._received = 0
        self._answering = self._logged_in = False
        self.idle_since = self._port.loop.time()
        self._set_timeout(self._port.timeout)
        self._pass_on_soon()
