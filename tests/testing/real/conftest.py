"""A MiniBroker server that acts as the real broker: the code under test knows only its URL."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

import pytest

from minibroker import Broker
from minibroker.model.access import Permissions
from minibroker.model.passwords import hash_password
from minibroker.testing.real import RealBroker, RealServer
from minibroker_client import Connection

ALL = Permissions(".*", ".*", ".*")
Connect = Callable[[], Connection]


@pytest.fixture
def upstream() -> Iterator[Broker]:
    """Yield the broker that acts as the real one, with user bob and password hunter22."""
    with Broker() as broker:
        broker.users.add("bob")
        bob = broker.users.get("bob")
        bob.password = hash_password("hunter22", os.urandom(4))
        bob.permissions["/"] = ALL
        yield broker


@pytest.fixture
def upstream_url(upstream: Broker) -> Iterator[str]:
    """Yield the upstream broker's URL, with credentials."""
    with upstream.listen(port=0) as server:
        yield server.url.replace("//", "//bob:hunter22@", 1)


@pytest.fixture
def server(upstream_url: str) -> Iterator[RealServer]:
    """Yield the run-wide handle for the upstream broker."""
    server = RealServer(upstream_url)
    yield server
    server.close()


@pytest.fixture
def broker(server: RealServer) -> Iterator[RealBroker]:
    """Yield the per-test handle for the upstream broker."""
    with RealBroker(server) as broker:
        yield broker


@pytest.fixture
def connect(broker: RealBroker) -> Iterator[Connect]:
    """Yield a function that opens a connection through the test's proxy."""
    connections: list[Connection] = []

    def open_connection() -> Connection:
        connections.append(Connection(broker.url))
        return connections[-1].connect()

    yield open_connection
    for each in connections:
        each.close()
