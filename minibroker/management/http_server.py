"""The uvicorn server of a `HostedApp`, whose connections are accepted by `HttpConnections`."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

from .http_connections import MAX_HEAD, MAX_WEBSOCKET_MESSAGE, HttpConnections, supervised

if TYPE_CHECKING:
    from starlette.types import ASGIApp

CLOSE_TIMEOUT = 1
"""Seconds that requests in progress get to finish at shutdown."""


class HttpServer(uvicorn.Server):
    """Serves an application. A client has `timeout` seconds to send each request head."""

    connections: HttpConnections

    def __init__(self, app: ASGIApp, timeout: float, tls: ssl.SSLContext | None = None) -> None:
        config = uvicorn.Config(
            supervised(app),
            lifespan="off",
            http="h11",  # httptools does not limit the size of a request head
            h11_max_incomplete_event_size=MAX_HEAD,
            ws="none" if find_spec("wsproto") is None else "wsproto",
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
