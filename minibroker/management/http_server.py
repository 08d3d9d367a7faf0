"""The uvicorn server of a `HostedApp`, whose connections are accepted by `HttpConnections`."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from contextlib import suppress
from email.utils import formatdate
from importlib.util import find_spec
from inspect import signature
from typing import TYPE_CHECKING, Any

import uvicorn

from ..common.extras import incompatible_library
from .http_connections import MAX_HEAD, MAX_WEBSOCKET_MESSAGE, HttpConnections, supervised

try:  # uvicorn's private API
    from uvicorn.protocols.http.h11_impl import H11Protocol
    from uvicorn.server import ServerState

    signature(H11Protocol).bind(config=None, server_state=None, app_state=None)
except (ImportError, TypeError) as error:
    raise incompatible_library(package="uvicorn", tested="1.0", cause=error) from error

if TYPE_CHECKING:
    from starlette.types import ASGIApp

CLOSE_TIMEOUT = 1
"""Seconds that requests in progress get to finish at shutdown."""


class _State(ServerState):
    """Computes the `Date` header for each response. uvicorn would refresh it with a timer."""

    @property
    def default_headers(self) -> list[tuple[bytes, bytes]]:
        """The headers of every response."""
        return [(b"date", formatdate(usegmt=True).encode())]

    @default_headers.setter
    def default_headers(self, _: list[tuple[bytes, bytes]]) -> None:  # pyright: ignore[reportIncompatibleVariableOverride]  # see the class
        pass


class HttpServer(uvicorn.Server):
    """Serves an application. A client has `timeout` seconds to send each request head."""

    connections: HttpConnections

    def __init__(self, app: ASGIApp, timeout: float, tls: ssl.SSLContext | None = None) -> None:
        config = uvicorn.Config(
            supervised(app),
            lifespan="off",
            http="h11",  # httptools does not limit the size of a request head
            h11_max_incomplete_event_size=MAX_HEAD,
            ws="none" if find_spec("websockets") is None else "websockets-sansio",
            ws_max_size=MAX_WEBSOCKET_MESSAGE,
            ws_per_message_deflate=False,
            log_config=None,
            log_level=logging.WARNING,
            access_log=False,
            proxy_headers=False,  # otherwise a client behind a proxy could claim to be local
            server_header=False,
            timeout_graceful_shutdown=CLOSE_TIMEOUT,
        )
        super().__init__(config)
        self._timeout = timeout
        self._tls = tls
        self.server_state = _State()
        self._exit = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None

    async def main_loop(self) -> None:
        """Wait for `stop`. uvicorn's own loop checks `should_exit` ten times per second."""
        self._loop = asyncio.get_running_loop()
        if not self.should_exit:
            await self._exit.wait()

    def stop(self) -> None:
        """Make `serve` shut down and return. Any thread may call this."""
        self.should_exit = True
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._exit.set)

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start accepting clients on the listening sockets."""
        await super().startup([])
        self.connections = HttpConnections(self._new_protocol, self._timeout, self._tls)
        for each in sockets or ():
            self.connections.accept_from(each)

    def _new_protocol(self, state: dict[str, Any]) -> asyncio.Protocol:
        return H11Protocol(config=self.config, server_state=self.server_state, app_state=state)

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        """Close the listening sockets and all connections."""
        await self.connections.stop_accepting()
        await super().shutdown(sockets)
        # These connections are lingering, or outlasted the shutdown timeout.
        for each in list(self.connections.all):
            each.abort()
        await asyncio.sleep(0)
