"""An ASGI application on a port, in a thread with an event loop of its own.

The thread sleeps until the first client comes, and makes the application then: a broker whose API
nobody uses pays with neither memory nor time.
"""

from __future__ import annotations

import asyncio
import logging
import selectors
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from importlib.util import find_spec
from typing import TYPE_CHECKING, Self

from ..common.forks import on_fork
from ..common.real_time import new_event_loop
from ..server.sockets import Listener, give_back_in_child, listening, url_of

if TYPE_CHECKING:
    import uvicorn
    from starlette.types import ASGIApp

    from ..broker.broker import Broker

BEAT = 5.0
"""Seconds between two calls of `beat`."""
CLOSE_TIMEOUT = 1
"""Seconds that requests have to end when it closes."""
MAX_WEBSOCKET_MESSAGE = (16 << 20) + (64 << 10)
"""Bytes of a WebSocket's message: the largest of RabbitMQ 4's, and what stands before it."""
NOT_INSTALLED = "the HTTP API needs the extra `management`: pip install 'minibroker[management]'"


def ensure_installed() -> None:
    """Raise ImportError that says what to install, if something is missing."""
    if find_spec("starlette") is None or find_spec("uvicorn") is None:
        raise ImportError(NOT_INSTALLED)


class HostedApp:
    """An application that answers on a port until it is closed. Thread-safe; `with` closes it."""

    def __init__(  # noqa: PLR0913 -- what is served, where, and who hears of it
        self,
        make: Callable[[], ASGIApp],
        failed: Callable[[str, BaseException], None],
        host: str = "localhost",
        port: int = 0,
        protocol: str = "http",
        beat: Callable[[], None] | None = None,
        broker: Broker | None = None,
    ) -> None:
        """Returns when it listens.

        Args:
            make: makes the application, in the thread, when the first client is there.
            failed: told what failed, and why, when that does.
            host: "localhost" is 127.0.0.1 and ::1, "*" every address.
            port: 0 takes a free one.
            protocol: what administrators are told that is spoken.
            beat: called every few seconds.
            broker: whose listener it is, and with which it closes.

        Raises OSError when it cannot listen there, ImportError that says what to install.
        """
        ensure_installed()
        self._make = make
        self._failed = failed
        self._beat = beat or (lambda: None)
        self._sockets = listening(host, port)
        self.urls = [url_of(each, tls=False, protocol="http") for each in self._sockets]
        """All addresses that it listens on."""
        self.listeners = [Listener.of(each, protocol) for each in self._sockets]
        self._broker = broker
        if broker is not None:
            broker.listeners += self.listeners
        self._server: uvicorn.Server | None = None
        self.closing = False
        """Whether it is closed, or about to be."""
        self._waker, self._woken = socket.socketpair()
        self._thread = threading.Thread(target=self._run, name="minibroker-http", daemon=True)
        self._thread.start()
        on_fork(self)
        if broker is not None:
            broker.on_close(self.close)

    @property
    def url(self) -> str:
        """Where it is reached, such as `http://127.0.0.1:15672`."""
        return self.urls[0]

    def _run(self) -> None:
        try:
            with selectors.DefaultSelector() as waiting:
                for each in (*self._sockets, self._woken):
                    waiting.register(each, selectors.EVENT_READ)
                while not waiting.select(BEAT):
                    self._beat()
            if not self.closing:
                self._serve()
        except Exception as error:  # noqa: BLE001 -- it is told
            self._failed(f"answering on {self.url}", error)
        finally:
            for each in (*self._sockets, self._waker, self._woken):
                each.close()
            if self._broker is not None:
                for listener in self.listeners:
                    self._broker.listeners.remove(listener)
                self._broker.forget(self.close)

    def _serve(self) -> None:
        import uvicorn  # noqa: PLC0415 -- an optional dependency

        config = uvicorn.Config(
            self._make(),
            lifespan="off",
            ws="none" if find_spec("wsproto") is None else "wsproto",
            ws_max_size=MAX_WEBSOCKET_MESSAGE,
            ws_per_message_deflate=False,
            log_config=None,
            log_level=logging.WARNING,
            access_log=False,
            proxy_headers=False,  # or anybody behind a proxy could be from this machine
            server_header=False,
            timeout_graceful_shutdown=CLOSE_TIMEOUT,
        )

        class Server(uvicorn.Server):
            async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
                await _stop_accepting(sockets or [])
                await super().shutdown(sockets)
                for each in list(self.server_state.connections):  # that outlasted the timeout
                    each.transport.abort()
                await asyncio.sleep(0)

        self._server = Server(config)
        self._server.should_exit = self.closing
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(self._serve_until_closed(self._server))

    async def _serve_until_closed(self, server: uvicorn.Server) -> None:
        beating = asyncio.create_task(self._go_on_beating())
        try:
            await server.serve(sockets=self._sockets)
        finally:
            beating.cancel()

    async def _go_on_beating(self) -> None:
        while True:
            await asyncio.sleep(BEAT)
            await asyncio.to_thread(self._beat)

    def close(self) -> None:
        """Stop listening, and return when it has ended. Closing twice does nothing."""
        self.closing = True
        if self._server is not None:
            self._server.should_exit = True
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            if self._server is None:
                self._waker.send(b"x")
            self._thread.join()

    def forked(self, parent: int) -> None:
        """In a forked child the sockets are the parent's. See `forks.ForkAware`."""
        give_back_in_child(each.fileno() for each in self._sockets)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<HostedApp {' '.join(self.urls)}>"


async def _stop_accepting(sockets: list[socket.socket]) -> None:
    """Return when all who were accepted have a connection.

    uvicorn ends only those, and asyncio leaves the socket of another one open for good.
    """
    for each in sockets:
        with suppress(NotImplementedError):  # Windows
            asyncio.get_running_loop().remove_reader(each)
    for _ in range(3):  # a turn each for the task of a new client, its transport and its protocol
        await asyncio.sleep(0)
