"""A proxy that passes bytes between clients and a broker unchanged, and tells what they mean."""

from __future__ import annotations

import asyncio
import itertools
import logging
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Self, TypeAlias
from urllib.parse import quote

from ..common.failures import Failures
from ..common.real_time import new_event_loop
from ..common.urls import read_url
from ..server.hosting import run_to_end
from .connection import Bodies, ConnectionRecorder
from .events import Event, Sender

PORTS = {"amqp": 5672, "amqps": 5671}
Listener: TypeAlias = Callable[[Event], object]
"""Is called with each event in the proxy's loop, before the client sees what the broker answered.
It must not block. What it raises ends the recording of the connection, and is logged."""
Side: TypeAlias = tuple[asyncio.StreamReader, asyncio.StreamWriter]
"""The socket to a client, or that to the broker."""
PIECE = 1 << 16
"""Bytes that are read in one go."""
GRACE = 5.0
"""Seconds that one side has to close its socket when the other has closed its own."""
CLOSING = 1.0
"""Seconds that a side has to take what it was sent last."""
CONNECTING = 10.0
"""Seconds after which a broker that does not answer cannot be reached."""
logger = logging.getLogger("minibroker.recording")


@dataclass(slots=True)
class Upstream:
    """Where the broker is, and what else its URL says."""

    host: str
    port: int
    tls: bool
    login: str = field(repr=False)
    """User and password as they stand in the URL, with the `@`; empty without."""
    path: str
    """The virtual host as it stands in the URL, with the slash in front."""

    @classmethod
    def parse(cls, url: str) -> Self:
        """Raises ValueError, without the password, for anything but amqp:// and amqps://."""
        wrong = "the upstream is not amqp://host or amqps://host"
        try:
            parts = read_url(url)
        except ValueError as error:
            raise ValueError(f"{wrong}: {error}") from None
        if parts.scheme not in PORTS or not parts.host:
            raise ValueError(f"{wrong}: it has scheme {parts.scheme!r}, host {parts.host!r}")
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
        """Without user and password."""
        scheme = "amqps" if self.tls else "amqp"
        return f"{scheme}://{_bracketed(self.host)}:{self.port}{self.path}"


def _bracketed(host: str) -> str:
    """A host as it stands in a URL."""
    return f"[{host}]" if ":" in host else host


def _stopwatch() -> Callable[[], float]:
    """A clock of milliseconds since it was made."""
    began = time.monotonic_ns()
    return lambda: (time.monotonic_ns() - began) / 1e6


def _nothing() -> None:
    """Nobody asked for it."""


@dataclass(slots=True)
class ProxySettings:
    """How a proxy listens, connects and records."""

    host: str = "127.0.0.1"
    port: int = 0
    """0 for a free one."""
    bodies: Bodies = "all"
    """Which bodies events have."""
    tls: ssl.SSLContext | None = None
    """For `amqps://`; None: the system's certificates."""
    now: Callable[[], float] = field(default_factory=_stopwatch)
    """Milliseconds since the recording began."""
    turn_ended: Callable[[], object] = _nothing
    """Is called when all events of what was read in one go were told."""


class RecordingProxy:
    """A proxy in an event loop, to which all calls belong. `async with` starts and closes it.

    Clients log in with what is theirs, which is passed on and is in no event.
    """

    def __init__(
        self, upstream_url: str, listener: Listener, settings: ProxySettings | None = None
    ) -> None:
        """Raises ValueError for an address that is neither `amqp://` nor `amqps://`."""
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
        """The port that it listens on; 0 before `start`."""
        return self._port

    @property
    def url(self) -> str:
        """Where clients reach it, without a user: `amqp://127.0.0.1:40000`."""
        return self._url("")

    @property
    def url_with_login(self) -> str:
        """The same with user and password of the upstream URL."""
        return self._url(self.upstream.login)

    def _url(self, login: str) -> str:
        return f"amqp://{login}{_bracketed(self._settings.host)}:{self._port}{self.upstream.path}"

    async def check(self) -> None:
        """Connect to the broker and close the socket again. Raises OSError that names it."""
        _, writer = await self._connect()
        await _close_socket(writer)

    async def start(self) -> None:
        """Listen. Raises OSError."""
        settings = self._settings
        self._server = await asyncio.start_server(
            self._accepted, settings.host, settings.port, limit=PIECE
        )
        self._port = self._server.sockets[0].getsockname()[1]

    async def close(self) -> None:
        """Listen no more, and end all connections. Twice does nothing."""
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
            async with asyncio.timeout(CONNECTING):
                return await asyncio.open_connection(
                    upstream.host, upstream.port, limit=PIECE, ssl=self._tls
                )
        except TimeoutError:
            raise OSError(f"{upstream.url} does not answer in {CONNECTING:g} s") from None
        except OSError as error:
            raise OSError(f"{upstream.url} cannot be reached: {error}") from error

    def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # A task of its own: asyncio's would log it as an error when it is cancelled.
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
                logger.error("connection %d: %s", number, error)  # noqa: TRY400 -- it says all
                return
            stack.push_async_callback(_close_socket, server[1])
            settings = self._settings
            recorder = ConnectionRecorder(number, self._listener, settings.now, settings.bodies)
            await self._relay(recorder, (reader, writer), server)

    async def _relay(self, recorder: ConnectionRecorder, client: Side, server: Side) -> None:
        """Until both sides have ended, or one has and the other takes too long over it."""
        up = asyncio.create_task(self._pass_on(recorder, "client", client, server))
        down = asyncio.create_task(self._pass_on(recorder, "server", server, client))
        try:
            _, left = await asyncio.wait((up, down), return_when=asyncio.FIRST_COMPLETED)
            if left:
                await asyncio.wait(left, timeout=GRACE)
        finally:
            up.cancel()
            down.cancel()
            with self._recording(recorder):
                recorder.ended("server", "the proxy was closed")
            await asyncio.gather(up, down, return_exceptions=True)

    async def _pass_on(
        self, recorder: ConnectionRecorder, sender: Sender, source: Side, destination: Side
    ) -> None:
        reader, writer = source[0], destination[1]
        # A reset is an end, too: of the side that is read, or of the one that is written to.
        with suppress(OSError):
            while data := await reader.read(PIECE):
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
        """One turn of recording. Whatever goes wrong in it, the connection must not suffer."""
        try:
            yield
            self._settings.turn_ended()
        except Exception:
            logger.exception("connection %d: it is not recorded any more", recorder.number)
            recorder.stop()


async def _close_socket(writer: asyncio.StreamWriter) -> None:
    """Close a socket; how it ended does not matter any more."""
    writer.close()
    try:
        async with asyncio.timeout(CLOSING):
            await writer.wait_closed()
    except OSError:
        pass
    finally:
        writer.transport.abort()


class HostedProxy:
    """A proxy with a thread and an event loop of its own. Thread-safe; `with` closes it.

    The listener is called in that thread.
    """

    def __init__(
        self, upstream_url: str, listener: Listener, settings: ProxySettings | None = None
    ) -> None:
        """Returns when it listens and the broker was reached. Raises OSError and ValueError."""
        self._proxy = RecordingProxy(upstream_url, listener, settings)
        self._loop = new_event_loop()
        self._stop = asyncio.Event()
        started: Future[None] = Future()
        self._thread = threading.Thread(
            target=lambda: run_to_end(self._loop, self._main(started), Failures().tell),
            name="minibroker-recording",
            daemon=True,
        )
        self._thread.start()
        if error := started.exception():
            self._thread.join()
            raise error

    @property
    def url(self) -> str:
        """Where clients reach it, without a user: `amqp://127.0.0.1:40000`."""
        return self._proxy.url

    @property
    def url_with_login(self) -> str:
        """The same with user and password of the upstream URL."""
        return self._proxy.url_with_login

    @property
    def port(self) -> int:
        """The port that it listens on."""
        return self._proxy.port

    def close(self) -> None:
        """Listen no more, end all connections, and return when that is done. Twice is fine."""
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stop.set)
            self._thread.join()

    async def _main(self, started: Future[None]) -> None:
        try:
            await self._proxy.check()
            await self._proxy.start()
        except BaseException as error:  # noqa: BLE001 -- it is raised in the thread that waits
            started.set_exception(error)
            return
        started.set_result(None)
        await self._stop.wait()
        await self._proxy.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<HostedProxy {self.url} for {self._proxy.upstream.url}>"
