"""Runs each contract test with both clients on each transport.

`@pytest.mark.needs("transactions")` limits a test to the transports with these `Capabilities`, and
`needs(lease=False)` to transports without leases.

`make test` runs every test on `QUICK_TRANSPORTS`, and the tests marked `core` on all transports
that need no server. `make test-all` adds the other rows. The backends' servers are slow, so they
only run the `core` tests and the tests that name them in `also_on`. The driver in
docs/backends/writing-a-transport.md shares their client code and runs every test.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import pytest

from ..backends.namespaces import KINDS
from .clients import CLIENTS
from .endpoints import QUICK_TRANSPORTS, TRANSPORTS, open_endpoint
from .outboxes import Program

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from .clients import ChannelAdapter, Client, ConnectionAdapter
    from .endpoints import Endpoint

SLOW = pytest.mark.integration


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs(*flags, **values): the required `Capabilities`")
    config.addinivalue_line("markers", "core: the contract test runs on every transport")
    config.addinivalue_line("markers", "also_on(*kinds): backends that also run the contract test")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    chosen = [mark.args[0] for mark in metafunc.definition.iter_markers("parametrize")]
    if "endpoint" in metafunc.fixturenames and "endpoint" not in chosen:
        is_core = metafunc.definition.get_closest_marker("core") is not None
        also_on = {
            kind for mark in metafunc.definition.iter_markers("also_on") for kind in mark.args
        }
        rows = [
            pytest.param(name, marks=() if is_core or name in QUICK_TRANSPORTS else SLOW)
            for name in TRANSPORTS
            if is_core or name in also_on or name not in KINDS
        ]
        metafunc.parametrize("endpoint", rows, indirect=True)


@pytest.fixture
def endpoint(request: pytest.FixtureRequest) -> Iterator[Endpoint]:
    with open_endpoint(request.param) as endpoint:
        for mark in request.node.iter_markers("needs"):
            for name, value in {**dict.fromkeys(mark.args, True), **mark.kwargs}.items():
                if getattr(endpoint.capabilities, name) != value:
                    pytest.skip(f"needs a transport with {name}={value}")
        yield endpoint


@pytest.fixture(params=CLIENTS)
def client(request: pytest.FixtureRequest, endpoint: Endpoint) -> Iterator[Client]:
    """Yield each client. The dependency on `endpoint` makes its connections close first."""
    client = CLIENTS[request.param]()
    yield client
    client.close()


@pytest.fixture
def connection(client: Client, endpoint: Endpoint) -> ConnectionAdapter:
    return client.connect(endpoint)


@pytest.fixture
def recovering(client: Client, endpoint: Endpoint) -> ConnectionAdapter:
    """Return a connection with `recover` enabled."""
    return client.connect(endpoint, recover=True)


@pytest.fixture
def reopening(client: Client, endpoint: Endpoint) -> ConnectionAdapter:
    """Return a connection whose channels reopen after an error."""
    return client.connect(endpoint, recover=not client.reopens_channels)


@pytest.fixture
def channel(connection: ConnectionAdapter) -> ChannelAdapter:
    """Return a confirm channel that has declared the queue `q`."""
    channel = connection.channel(confirm=True)
    channel.declare_queue("q", durable=True)
    return channel


@pytest.fixture
def start(client: Client, endpoint: Endpoint, tmp_path: Path) -> Callable[..., Program]:
    """Declare the queue `q`, and return a function that starts a program with an outbox."""
    endpoint.observer.declare_queue("q", durable=True)
    return partial(Program, client, endpoint, tmp_path)
