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
def there() -> Iterator[Broker]:
    """Yield the broker that acts as the real one, with user bob and password hunter22."""
    with Broker() as made:
        made.users.add("bob")
        bob = made.users.get("bob")
        bob.password = hash_password("hunter22", os.urandom(4))
        bob.permissions["/"] = ALL
        yield made


@pytest.fixture
def there_url(there: Broker) -> Iterator[str]:
    """Yield the upstream broker's URL, with credentials."""
    with there.listen(port=0) as server:
        yield server.url.replace("//", "//bob:hunter22@", 1)


@pytest.fixture
def server(there_url: str) -> Iterator[RealServer]:
    """Yield the run-wide handle for the upstream broker."""
    made = RealServer(there_url)
    yield made
    made.close()


@pytest.fixture
def broker(server: RealServer) -> Iterator[RealBroker]:
    """Yield the per-test handle for the upstream broker."""
    with RealBroker(server) as made:
        yield made


@pytest.fixture
def connect(broker: RealBroker) -> Iterator[Connect]:
    """Yield a function that opens a connection through the test's proxy."""
    made: list[Connection] = []

    def connecting() -> Connection:
        made.append(Connection(broker.url))
        return made[-1].connect()

    yield connecting
    for each in made:
        each.close()
