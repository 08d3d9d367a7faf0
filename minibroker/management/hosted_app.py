"""Runs an ASGI application on a port, in a thread with its own event loop.

The thread sleeps until the first client connects and only then creates the application, so an
unused API costs neither memory nor startup time.
"""

from __future__ import annotations

import asyncio
import selectors
import socket
import ssl
import threading
from collections.abc import Callable
from dataclasses import replace
from importlib.util import find_spec
from typing import TYPE_CHECKING, Self

from ..common.extras import install_command
from ..common.forks import on_fork, release_in_child
from ..common.real_time import new_event_loop
from ..core.broker import CoreBroker
from ..core.listeners import Listener
from ..server.settings import ServerSettings
from ..server.sockets import listen_on_host, url_of

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from .http_server import HttpServer


BEAT_INTERVAL = 5.0
"""Seconds between calls of `beat`."""
NOT_INSTALLED = f"the HTTP API requires the `management` extra: {install_command('management')}"


def ensure_installed() -> None:
    """Raise `ImportError` with installation instructions if the `management` extra is missing."""
    if find_spec("starlette") is None or find_spec("uvicorn") is None:
        raise ImportError(NOT_INSTALLED)


class HostedApp:
    """An ASGI application that is served on a port, in a background thread, until it is closed.

    The port is listening when the constructor returns. The object is thread-safe, and is a context
    manager that closes the server on exit.

    Args:
        make: Creates the application. Called in the server's thread when the first client connects.
        failed: Called with a description of the operation and the exception if the server fails.
        host: The address to listen on. "localhost" means 127.0.0.1 and ::1; "*" means all
            interfaces.
        port: The port to listen on. 0 picks a free port.
        protocol: The protocol name that the HTTP API reports for this listener. With `tls`,
            `http` in the name becomes `https`.
        beat: Called at the start, and then every five seconds.
        broker: A `Broker` that lists this server among its listeners, and closes it when the
            broker closes.
        settings: Its `handshake_timeout` is the time that a client has to send a request head.
        tls: A server-side SSL context, to require HTTPS.

    Raises:
        OSError: The address cannot be bound.
        ImportError: The `management` extra is not installed.
    """

    def __init__(  # noqa: PLR0913 -- the application, its address and its callbacks
        self,
        make: Callable[[], ASGIApp],
        failed: Callable[[str, BaseException], None],
        host: str = "localhost",
        port: int = 0,
        protocol: str = "http",
        beat: Callable[[], None] | None = None,
        broker: CoreBroker | None = None,
        settings: ServerSettings | None = None,
        *,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        ensure_installed()
        self._make = make
        self._tls = tls
        self._failed = failed
        self._settings = settings or ServerSettings()
        self._beat = beat or (lambda: None)
        self._sockets = listen_on_host(host, port)
        self.urls = [url_of(each, tls is not None, "http") for each in self._sockets]
        """The URLs of all addresses that the server listens on."""
        if tls is not None:
            protocol = protocol.replace("http", "https", 1)
        self.listeners = [
            replace(Listener.of(each, protocol), context=tls) for each in self._sockets
        ]
        self._broker = broker
        if broker is not None:
            broker._listeners += self.listeners
        self._server: HttpServer | None = None
        self._closing = False
        """Whether the server is closed or closing."""
        self._waker, self._woken = socket.socketpair()
        self._thread = threading.Thread(target=self._run, name="minibroker-http", daemon=True)
        self._thread.start()
        on_fork(self._forked)
        if broker is not None:
            broker.on_close(self.close)

    @property
    def url(self) -> str:
        """The server's first URL, such as `http://127.0.0.1:15672`."""
        return self.urls[0]

    def _run(self) -> None:
        try:
            self._beat()
            with selectors.DefaultSelector() as waiting:
                for each in (*self._sockets, self._woken):
                    waiting.register(each, selectors.EVENT_READ)
                while not waiting.select(BEAT_INTERVAL):
                    self._beat()
            if not self._closing:
                self._serve()
        except Exception as error:  # noqa: BLE001 -- reported below
            self._failed(f"serving {self.url}", error)
        finally:
            for each in (*self._sockets, self._waker, self._woken):
                each.close()
            if self._broker is not None:
                for listener in self.listeners:
                    self._broker._listeners.remove(listener)
                self._broker._remove_close_callback(self.close)

    def _serve(self) -> None:
        from .http_server import HttpServer  # noqa: PLC0415 -- an optional dependency

        self._server = HttpServer(self._make(), self._settings.handshake_timeout, self._tls)
        if self._closing:
            self._server.stop()
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(self._serve_until_closed(self._server))

    async def _serve_until_closed(self, server: HttpServer) -> None:
        beating = asyncio.create_task(self._beat_periodically())
        try:
            await server.serve(sockets=self._sockets)
        finally:
            beating.cancel()

    async def _beat_periodically(self) -> None:
        while True:
            await asyncio.sleep(BEAT_INTERVAL)
            await asyncio.to_thread(self._beat)

    def close(self) -> None:
        """Stop the server and wait for its thread to finish. Closing again has no effect."""
        self._closing = True
        if self._server is not None:
            self._server.stop()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            if self._server is None:
                self._waker.send(b"x")
            self._thread.join()

    def _forked(self, parent: int) -> None:
        """Release a forked child's copies of the parent's sockets. See `forks.on_fork`."""
        release_in_child(each.fileno() for each in self._sockets)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<HostedApp {' '.join(self.urls)}>"
