"""Runs each contract test with both clients on each transport.

`@pytest.mark.needs("transactions")` limits a test to the transports with these `Capabilities`, and
`needs(lease=False)` to those without. Starting and reaching the backends' servers is slow, so only
tests marked `core` run on them. The driver of docs/howto-transport.md shares their client code and
runs every test.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from ..remote.places import KINDS
from .clients import CLIENTS
from .endpoints import TRANSPORTS, open_endpoint

if TYPE_CHECKING:
    from collections.abc import Iterator

    from .clients import ChannelAdapter, Client, ConnectionAdapter
    from .endpoints import Endpoint


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs(*flags, **values): the required `Capabilities`")
    config.addinivalue_line("markers", "core: the contract test also runs on the backends' servers")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "endpoint" in metafunc.fixturenames:
        is_core = metafunc.definition.get_closest_marker("core") is not None
        names = [name for name in TRANSPORTS if is_core or name not in KINDS]
        metafunc.parametrize("endpoint", names, indirect=True)


@pytest.fixture
def endpoint(request: pytest.FixtureRequest) -> Iterator[Endpoint]:
    servers = request.getfixturevalue("amqp_servers") if request.param == "rabbitmq" else None
    with open_endpoint(request.param, servers) as endpoint:
        for mark in request.node.iter_markers("needs"):
            for name, value in {**dict.fromkeys(mark.args, True), **mark.kwargs}.items():
                if getattr(endpoint.capabilities, name) != value:
                    pytest.skip(f"needs a transport with {name}={value}")
        yield endpoint


@pytest.fixture(params=CLIENTS)
def client(request: pytest.FixtureRequest, endpoint: Endpoint) -> Iterator[Client]:
    """Each client. It depends on `endpoint` so that its connections are closed first."""
    client = CLIENTS[request.param]()
    yield client
    client.close()


@pytest.fixture
def connection(client: Client, endpoint: Endpoint) -> ConnectionAdapter:
    return client.connect(endpoint)


@pytest.fixture
def recovering(client: Client, endpoint: Endpoint) -> ConnectionAdapter:
    """A connection with `recover`."""
    return client.connect(endpoint, recover=True)


@pytest.fixture
def channel(connection: ConnectionAdapter) -> ChannelAdapter:
    """A confirm channel that has declared the queue `q`."""
    channel = connection.channel(confirm=True)
    channel.declare_queue("q", durable=True)
    return channel
