"""RabbitMQ's management API for a broker: an ASGI application, on Starlette.

`app` can be mounted in another program, `serve` gives it a port and a thread of its own. What they
need is the extra `management`, and is imported when it is asked for.

A request goes from `hosted_app` through `application` and `login` to a module in `routes`.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from .hosted_app import HostedApp, ensure_installed
from .node import Node

if TYPE_CHECKING:
    from starlette.applications import Starlette

    from ..broker.broker import Broker
    from .application import Control

__all__ = ["HostedApp", "app", "serve", "serve_metrics"]


def app(broker: Broker, *, origins: Collection[str] = ()) -> Starlette:
    """The page of a broker, and RabbitMQ's HTTP API below `/api`.

    Args:
        broker: any broker of this process.
        origins: web pages elsewhere that may use it, such as `https://example.com`.

    Raises ImportError that says what to install.
    """
    ensure_installed()
    from .application import make  # noqa: PLC0415 -- an optional dependency

    return make(Node(broker), origins, None, lambda: False)


def serve(
    broker: Broker,
    host: str = "localhost",
    port: int = 15672,
    *,
    origins: Collection[str] = (),
    control: Control | None = None,
    prefix: str = "",
) -> HostedApp:
    """Answer on a port, in a thread, until it is closed, or the broker.

    Args:
        broker: as of `app`.
        host: "localhost" is 127.0.0.1 and ::1, "*" every address.
        port: 0 takes a free one: see `url` of what is returned.
        origins: as of `app`.
        control: moves the clock of a broker under test, and lets it fail.
        prefix: the path below which all of it is, such as `/rabbitmq`.

    Raises OSError when it cannot listen there, ImportError that says what to install.
    """
    node, prefix = Node(broker), f"/{prefix.strip('/')}".rstrip("/")

    def application() -> Starlette:
        from .application import below, make  # noqa: PLC0415 -- an optional dependency

        found = make(node, origins, control, lambda: hosted.closing)
        return below(prefix, found) if prefix else found

    failed, look = broker.model.failed, node.history.look
    hosted = HostedApp(application, failed, host, port, beat=look, broker=broker)
    hosted.urls = [f"{each}{prefix}" for each in hosted.urls]
    return hosted


def serve_metrics(broker: Broker, host: str = "localhost", port: int = 15692) -> HostedApp:
    """Answer Prometheus on a port, without a login, until it is closed, or the broker.

    The arguments and errors are those of `serve`.
    """

    def make() -> Starlette:
        from .routes.metrics import app  # noqa: PLC0415 -- an optional dependency

        return app(broker)

    return HostedApp(make, broker.model.failed, host, port, "http/prometheus", broker=broker)
