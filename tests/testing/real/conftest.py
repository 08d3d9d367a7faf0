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
    """The broker itself; its user is bob, with the password hunter22."""
    with Broker() as made:
        made.users.add("bob")
        bob = made.users.get("bob")
        bob.password = hash_password("hunter22", os.urandom(4))
        bob.permissions["/"] = ALL
        yield made


@pytest.fixture
def there_url(there: Broker) -> Iterator[str]:
    """Its URL."""
    with there.listen(port=0) as server:
        yield server.url.replace("//", "//bob:hunter22@", 1)


@pytest.fixture
def server(there_url: str) -> Iterator[RealServer]:
    """The same as a run of tests knows it."""
    made = RealServer(there_url)
    yield made
    made.close()


@pytest.fixture
def broker(server: RealServer) -> Iterator[RealBroker]:
    """The same for one test."""
    with RealBroker(server) as made:
        yield made


@pytest.fixture
def connect(broker: RealBroker) -> Iterator[Connect]:
    """Makes connections through its proxy."""
    made: list[Connection] = []

    def connecting() -> Connection:
        made.append(Connection(broker.url))
        return made[-1].connect()

    yield connecting
    for each in made:
        each.close()
