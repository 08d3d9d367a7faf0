"""The client libraries that run the contract tests, each with its own connections."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from ...support.proxy import Proxy
from ...support.servers.base import AmqpServer
from .clients.base import Connection, ConnectionLost

Connect = Callable[[str], Connection]

# Each is a module of the folder `clients`.
CLIENTS = (
    "pika_blocking",
    "pika_connection",
    "pika_select",
    "pika_asyncio",
    "py_amqp",
    "kombu_amqp",
    "aio_pika_plain",
    "aiormq_plain",
    "amqpstorm_plain",
    "rabbitpy_plain",
)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Ignore the sockets that third-party libraries leak when a connection fails."""
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            item.add_marker(pytest.mark.filterwarnings("ignore::ResourceWarning"))


@pytest.fixture(scope="module", autouse=True)
def _collect_leaked_sockets(collect_leaked_sockets: None) -> None:
    """Collect the libraries' leaked sockets after each module."""


@pytest.fixture(params=CLIENTS)
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Yield each library's `connect(url)` function, and close its connections after the test."""
    module = importlib.import_module(f"{__package__}.clients.{request.param}")

    def connecting(url: str) -> Connection:
        connection: Connection = module.connect(url)
        stack.callback(close, connection)
        return connection

    def close(connection: Connection) -> None:
        with suppress(ConnectionLost):
            connection.close()

    with ExitStack() as stack:
        yield connecting


@pytest.fixture
def proxy(amqp_server: AmqpServer) -> Iterator[Proxy]:
    """Yield a proxy to the server, whose connections the test can drop."""
    instance = Proxy(amqp_server.port)
    yield instance
    instance.close()
