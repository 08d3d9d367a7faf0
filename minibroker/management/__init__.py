"""The web UI and RabbitMQ's management HTTP API for a broker, as a Starlette ASGI application.

`app` can be mounted in another ASGI application; `serve` runs it on its own port and thread. Both
need the `management` extra, which is imported on first use.

A request passes from `hosted_app` through `application`, `login` and `dispatch` to a module in
`routes`. Requests to a data directory arrive through `directory_api`, which needs no extra.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection
from typing import TYPE_CHECKING

from ..core.broker import CoreBroker
from ..server.protocols import WEB_MQTT, ListenerProtocol
from ..server.settings import ServerSettings
from .hosted_app import HostedApp, ensure_installed
from .node import Node

if TYPE_CHECKING:
    from starlette.applications import Starlette

    from .application import Control

__all__ = ["HostedApp", "app", "serve", "serve_metrics", "serve_web_mqtt"]


def app(
    broker: CoreBroker, *, origins: Collection[str] = (), settings: ServerSettings | None = None
) -> Starlette:
    """Create an ASGI application with a broker's web UI at `/` and RabbitMQ's HTTP API at `/api`.

    Args:
        broker: A `Broker` in this process.
        origins: Additional web origins that may call the API, such as `https://example.com`.
        settings: CORS settings, and timeouts and login restrictions for MQTT over WebSocket.

    Returns:
        A Starlette application, which can be mounted in another ASGI application.

    Raises:
        ImportError: The `management` extra is not installed.
    """
    ensure_installed()
    from .application import make  # noqa: PLC0415 -- an optional dependency

    return make(Node(broker, settings), origins, None, lambda: False)


def serve(  # noqa: PLR0913 -- an address and keyword options
    broker: CoreBroker,
    host: str = "localhost",
    port: int = 15672,
    *,
    origins: Collection[str] = (),
    control: Control | None = None,
    prefix: str = "",
    settings: ServerSettings | None = None,
    tls: ssl.SSLContext | None = None,
) -> HostedApp:
    """Serve the web UI and the HTTP API on a port, in a background thread.

    The server runs until it or the broker is closed.

    Args:
        broker: A `Broker` in this process.
        host: The address to listen on. "localhost" means 127.0.0.1 and ::1; "*" means all
            interfaces.
        port: The port to listen on. 0 picks a free port; read it from the result's `url`.
        origins: Additional web origins that may call the API, such as `https://example.com`.
        control: For a test broker, the function that handles the requests under `/api/test`, which
            advance the clock and inject faults.
        prefix: A path prefix for all URLs, such as `/rabbitmq`.
        settings: CORS settings, and timeouts and login restrictions for MQTT over WebSocket. Its
            `handshake_timeout` is also the time that a client has to complete the TLS handshake
            and send a request head.
        tls: A server-side SSL context, to require HTTPS. See `minibroker.server.tls`.

    Returns:
        The running server.

    Raises:
        OSError: The address cannot be bound.
        ImportError: The `management` extra is not installed.
    """
    node, prefix = Node(broker, settings), f"/{prefix.strip('/')}".rstrip("/")

    def application() -> Starlette:
        from .application import make, mount_under  # noqa: PLC0415 -- an optional dependency

        found = make(node, origins, control, lambda: hosted._closing)
        return mount_under(prefix, found) if prefix else found

    failed, sample = broker._model.on_error, node.samples.sample
    hosted = HostedApp(
        application, failed, host, port, beat=sample, broker=broker, settings=settings, tls=tls
    )
    hosted.urls = [f"{each}{prefix}" for each in hosted.urls]
    return hosted


def serve_metrics(
    broker: CoreBroker,
    host: str = "localhost",
    port: int = 15692,
    *,
    settings: ServerSettings | None = None,
    tls: ssl.SSLContext | None = None,
    per_object: bool = False,
) -> HostedApp:
    """Serve Prometheus metrics on a port, without authentication, in a background thread.

    The server runs until it or the broker is closed.

    Args:
        broker: A `Broker` in this process.
        host: The address to listen on. "localhost" means 127.0.0.1 and ::1; "*" means all
            interfaces.
        port: The port to listen on. 0 picks a free port; read it from the result's `url`.
        settings: Its `handshake_timeout` is the time that a client has to complete the TLS
            handshake and send a request head.
        tls: A server-side SSL context, to require HTTPS. See `minibroker.server.tls`.
        per_object: Whether `/metrics` reports each queue, channel and connection, as
            `/metrics/per-object` does. This is RabbitMQ's `prometheus.return_per_object_metrics`.

    Returns:
        The running server.

    Raises:
        OSError: The address cannot be bound.
        ImportError: The `management` extra is not installed.
    """

    def make() -> Starlette:
        from .routes.metrics import app  # noqa: PLC0415 -- an optional dependency

        return app(broker, per_object)

    failed = broker._model.on_error
    return HostedApp(
        make, failed, host, port, "http/prometheus", broker=broker, settings=settings, tls=tls
    )


def serve_web_mqtt(
    broker: CoreBroker,
    host: str = "localhost",
    port: int = 15675,
    *,
    path: str = "/ws",
    settings: ServerSettings | None = None,
    tls: ssl.SSLContext | None = None,
) -> HostedApp:
    """Serve MQTT over WebSocket on a port of its own, in a background thread.

    As with RabbitMQ's Web MQTT plugin, web pages of any origin can connect. A page from another
    machine cannot log in as a loopback-only user, such as `guest`.

    Args:
        broker: A `Broker` in this process.
        host: The address to listen on. "localhost" means 127.0.0.1 and ::1; "*" means all
            interfaces.
        port: The port to listen on. 0 picks a free port; read it from the result's `url`.
        path: The URL path of the WebSocket.
        settings: Timeouts and login restrictions.
        tls: A server-side SSL context, to require TLS. See `minibroker.server.tls`.

    Returns:
        The running server, which runs until it or the broker is closed.

    Raises:
        OSError: The address cannot be bound.
        ImportError: The `management` extra is not installed.
    """
    return serve_websocket(broker, WEB_MQTT, (host, port), path, settings, tls)


def serve_websocket(
    broker: CoreBroker,
    protocol: ListenerProtocol,
    address: tuple[str, int],
    path: str,
    settings: ServerSettings | None,
    tls: ssl.SSLContext | None,
) -> HostedApp:
    """Serve a protocol that runs on WebSockets on a port of its own, like `serve_web_mqtt`."""

    def make() -> Starlette:
        from .routes.websockets import app  # noqa: PLC0415 -- an optional dependency

        return app(broker, settings or ServerSettings(), protocol, f"/{path.lstrip('/')}")

    failed = broker._model.on_error
    return HostedApp(
        make, failed, *address, protocol.name, broker=broker, settings=settings, tls=tls
    )
