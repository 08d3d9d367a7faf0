"""A proxy that forwards bytes between clients and a broker unchanged, and reports AMQP events."""

from __future__ import annotations

import asyncio
import itertools
import logging
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Self
from urllib.parse import quote

from ..common.failures import FailureLog
from ..common.real_time import new_event_loop
from ..common.urls import read_url
from ..server.hosting import ServiceThread
from ..server.sockets import ensure_no_listener
from .connection import Bodies, ConnectionRecorder
from .events import Event, Sender

PORTS = {"amqp": 5672, "amqps": 5671}
type Listener = Callable[[Event], object]
"""A callback for each event. It runs in the proxy's event loop, before the client receives the
broker's reply, and must not block. An exception is logged and ends the recording of that
connection.
"""
type Side = tuple[asyncio.StreamReader, asyncio.StreamWriter]
"""The streams of the socket to a client or to the broker."""
READ_SIZE = 1 << 16
"""The maximum number of bytes per read."""
HALF_CLOSE_TIMEOUT = 5.0
"""Seconds to wait for one side to close its socket after the other side has closed."""
CLOSE_TIMEOUT = 1.0
"""Seconds to wait for buffered data to be sent when a socket is closed."""
CONNECT_TIMEOUT = 10.0
"""Seconds after which connecting to the broker times out."""
logger = logging.getLogger("minibroker.recording")


@dataclass(slots=True)
class Upstream:
    """The parsed URL of the upstream broker."""

    host: str
    port: int
    tls: bool
    login: str = field(repr=False)
    """The user and password in URL form, including the `@`; empty if the URL has none."""
    path: str
    """The virtual host in URL form, including the leading slash."""

    @classmethod
    def parse(cls, url: str) -> Self:
        """Parse an `amqp://` or `amqps://` URL. A `ValueError` never contains the password."""
        problem = "the upstream URL must have the form amqp://host or amqps://host"
        try:
            parts = read_url(url)
        except ValueError as error:
            raise ValueError(f"{problem}: {error}") from None
        if parts.scheme not in PORTS or not parts.host:
            raise ValueError(f"{problem}: got scheme {parts.scheme!r}, host {parts.host!r}")
        login = quote(parts.user or "", safe="")
        if parts.password:
            login += f":{quote(parts.password, safe='')}"
        return cls(
            parts.host, PORTS[parts.scheme] if parts.port is None else parts.port,
            parts.scheme == "amqps", login and f"{login}@",
            parts.path[:1] + quote(parts.vhost, safe=""),
        )  # fmt: skip

    @property
    def url(self) -> str:
        """The URL without user and password."""
        scheme = "amqps" if self.tls else "amqp"
        return f"{scheme}://{_bracketed(self.host)}:{self.port}{self.path}"


def _bracketed(host: str) -> str:
    """Format a host for a URL, with brackets around an IPv6 address."""
    return f"[{host}]" if ":" in host else host


def _stopwatch() -> Callable[[], float]:
    """Return a function that returns the milliseconds elapsed since this call."""
    began = time.monotonic_ns()
    return lambda: (time.monotonic_ns() - began) / 1e6


def _nothing() -> None:
    """Do nothing; the default callback."""


@dataclass(slots=True)
class ProxySettings:
    """Settings for a `RecordingProxy` or `HostedProxy`.

    Args:
        host: The address to listen on.
        port: The port to listen on.
        bodies: Which events include the message body.
        tls: The TLS context for the upstream connection.
        now: The clock for the events' timestamps.
        turn_ended: A callback after each batch of events.
    """

    host: str = "127.0.0.1"
    port: int = 0
    """The port to listen on; 0 picks a free one."""
    bodies: Bodies = "all"
    """Which events include the message body: `"all"`, `"published"` or `"none"`."""
    tls: ssl.SSLContext | None = None
    """The TLS context for an `amqps://` upstream. `None` uses the system's CA certificates."""
    now: Callable[[], float] = field(default_factory=_stopwatch)
    """Returns the milliseconds since the recording began."""
    turn_ended: Callable[[], object] = _nothing
    """Called after all events from one socket read have been reported, for example to flush a
    trace.
    """


class RecordingProxy:
    """A recording proxy for asyncio. Call all its methods from one event loop.

    `async with` starts and closes it. Clients log in with their own credentials, which are
    forwarded and never appear in an event.

    Args:
        upstream_url: The broker's `amqp://` or `amqps://` URL.
        listener: Called with each event in the event loop. It must not block. An exception ends
            the recording of that connection.
        settings: The listening address and recording options. `None` uses the defaults.

    Raises:
        ValueError: The URL is not an `amqp://` or `amqps://` URL with a host.
    """

    def __init__(
        self, upstream_url: str, listener: Listener, settings: ProxySettings | None = None
    ) -> None:
        self.upstream = Upstream.parse(upstream_url)
        self._port = 0
        self._settings = settings or ProxySettings()
        self._listener = listener
        self._tls = self._settings.tls
        if self.upstream.tls and self._tls is None:
            self._tls = ssl.create_default_context()
        self._numbers = itertools.count(1)
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def port(self) -> int:
        """The port that the proxy listens on; 0 before `start`."""
        return self._port

    @property
    def url(self) -> str:
        """The URL for clients, without credentials: `amqp://127.0.0.1:40000`."""
        return self._url("")

    @property
    def url_with_login(self) -> str:
        """The URL for clients, with the user and password of the upstream URL."""
        return self._url(self.upstream.login)

    def _url(self, login: str) -> str:
        return f"amqp://{login}{_bracketed(self._settings.host)}:{self._port}{self.upstream.path}"

    async def check(self) -> None:
        """Check that the broker is reachable by opening and closing a socket.

        Raises:
            OSError: The broker is unreachable.
        """
        _, writer = await self._connect()
        await _close_socket(writer)

    async def start(self) -> None:
        """Start listening for clients.

        Raises:
            OSError: The address cannot be bound.
        """
        settings = self._settings
        ensure_no_listener(settings.host, settings.port)
        self._server = await asyncio.start_server(
            self._accepted, settings.host, settings.port, limit=READ_SIZE
        )
        self._port = self._server.sockets[0].getsockname()[1]

    async def close(self) -> None:
        """Stop listening and close all connections. Idempotent."""
        server, self._server = self._server, None
        if server is None:
            return
        server.close()
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await server.wait_closed()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _connect(self) -> Side:
        upstream = self.upstream
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                return await asyncio.open_connection(
                    upstream.host, upstream.port, limit=READ_SIZE, ssl=self._tls
                )
        except TimeoutError:
            raise OSError(f"{upstream.url} did not respond within {CONNECT_TIMEOUT:g} s") from None
        except OSError as error:
            raise OSError(f"{upstream.url} cannot be reached: {error}") from error

    def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Use a separate task: asyncio logs an error when its own handler task is cancelled.
        task = asyncio.create_task(self._serve(next(self._numbers), reader, writer))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(
        self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        async with AsyncExitStack() as stack:
            stack.push_async_callback(_close_socket, writer)
            try:
                server = await self._connect()
            except OSError as error:
                logger.error("connection %d: %s", number, error)  # noqa: TRY400 -- no traceback needed
                return
            stack.push_async_callback(_close_socket, server[1])
            settings = self._settings
            recorder = ConnectionRecorder(number, self._listener, settings.now, settings.bodies)
            await self._relay(recorder, (reader, writer), server)

    async def _relay(self, recorder: ConnectionRecorder, client: Side, server: Side) -> None:
        """Forward both directions until both sides close, or one closes and the other times out."""
        up = asyncio.create_task(self._forward(recorder, "client", client, server))
        down = asyncio.create_task(self._forward(recorder, "server", server, client))
        try:
            _, left = await asyncio.wait((up, down), return_when=asyncio.FIRST_COMPLETED)
            if left:
                await asyncio.wait(left, timeout=HALF_CLOSE_TIMEOUT)
        finally:
            up.cancel()
            down.cancel()
            with self._recording(recorder):
                recorder.ended("server", "the proxy was closed")
            await asyncio.gather(up, down, return_exceptions=True)

    async def _forward(
        self, recorder: ConnectionRecorder, sender: Sender, source: Side, destination: Side
    ) -> None:
        reader, writer = source[0], destination[1]
        # A reset on either socket ends this direction, too.
        with suppress(OSError):
            while data := await reader.read(READ_SIZE):
                with self._recording(recorder):
                    recorder.received(sender, data)
                writer.write(data)
                await writer.drain()
        with self._recording(recorder):
            recorder.ended(sender, f"the {sender} closed its socket without closing the connection")
        with suppress(OSError):
            if writer.can_write_eof():
                writer.write_eof()

    @contextmanager
    def _recording(self, recorder: ConnectionRecorder) -> Iterator[None]:
        """Guard one batch of recording, so that an error there cannot affect the connection."""
        try:
            yield
            self._settings.turn_ended()
        except Exception:
            logger.exception("connection %d: recording stopped", recorder.number)
            recorder.stop()


async def _close_socket(writer: asyncio.StreamWriter) -> None:
    """Close a socket, ignoring errors."""
    writer.close()
    try:
        async with asyncio.timeout(CLOSE_TIMEOUT):
            await writer.wait_closed()
    except OSError:
        pass
    finally:
        writer.transport.abort()


class HostedProxy:
    """A recording proxy that runs in a background thread with its own event loop. Thread-safe.

    `with` closes it on exit.

    The constructor checks that the broker is reachable and starts listening.

    Args:
        upstream_url: The broker's `amqp://` or `amqps://` URL.
        listener: Called with each event in the proxy's thread. It must not block. An exception
            ends the recording of that connection.
        settings: The listening address and recording options. `None` uses the defaults.

    Raises:
        OSError: The broker is unreachable, or the address cannot be bound.
        ValueError: The URL is not an `amqp://` or `amqps://` URL with a host.

    Example:
        ```python
        from minibroker import Broker
        from minibroker.recording import HostedProxy
        from minibroker.recording.events import Published
        from minibroker_client import Connection

        events = []
        with Broker() as broker, broker.listen(port=0) as server:
            with HostedProxy(server.url, events.append) as proxy, Connection(proxy.url) as client:
                client.SimpleQueue("jobs").put({"n": 1})
        assert [e.routing_key for e in events if isinstance(e, Published)] == ["jobs"]
        ```
    """

    def __init__(
        self, upstream_url: str, listener: Listener, settings: ProxySettings | None = None
    ) -> None:
        self._proxy = RecordingProxy(upstream_url, listener, settings)
        self._service = ServiceThread(
            "minibroker-recording", new_event_loop(), self._serving(), FailureLog().report
        )

    @property
    def url(self) -> str:
        """The URL for clients, without credentials: `amqp://127.0.0.1:40000`."""
        return self._proxy.url

    @property
    def url_with_login(self) -> str:
        """The URL for clients, with the user and password of the upstream URL."""
        return self._proxy.url_with_login

    @property
    def port(self) -> int:
        """The port that the proxy listens on."""
        return self._proxy.port

    def close(self) -> None:
        """Stop listening, close all connections and wait for the thread to exit. Idempotent."""
        self._service.close()

    @asynccontextmanager
    async def _serving(self) -> AsyncIterator[None]:
        await self._proxy.check()
        async with self._proxy:
            yield

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<HostedProxy {self.url} for {self._proxy.upstream.url}>"
