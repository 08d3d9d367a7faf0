"""Broker fixtures for the server tests: with a manual clock, or listening on real sockets."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock
from minibroker.server import HostedServer, ServerSettings
from minibroker.server.hosting import Address

from ..broker.conftest import clock, make_broker
from ..support.invariants import check_invariants
from .pair import Client

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Iterator

__all__ = ["broker", "client", "clock", "frozen_broker", "make_broker", "realtime_broker", "serve"]

LOOPBACK = Address("127.0.0.1", 0, None, None)


@pytest.fixture
def broker(make_broker: Callable[..., Broker]) -> Broker:
    """Return a broker with the RabbitMQ 3.10 profile, the source of the expected errors."""
    return make_broker(profile="rabbitmq-3.10")


@pytest.fixture
def client(broker: Broker) -> Client:
    """Return a client with channel 1 open."""
    return Client(broker).open(1)


@pytest.fixture(params=["asyncio", "uvloop"])
def serve(request: pytest.FixtureRequest) -> Iterator[Callable[..., HostedServer]]:
    """Yield a function that starts a server on asyncio or uvloop until the end of the test."""
    uvloop = request.param == "uvloop"
    if uvloop:
        pytest.importorskip("uvloop")
    servers: list[HostedServer] = []

    def begin(
        broker: Broker, settings: ServerSettings | None = None, tls: ssl.SSLContext | None = None
    ) -> HostedServer:
        servers.append(HostedServer(broker, replace(LOOPBACK, tls=tls), settings, uvloop=uvloop))
        return servers[-1]

    yield begin
    for server in servers:
        server.close(timeout=0.2)


@pytest.fixture
def realtime_broker() -> Iterator[Broker]:
    """Yield a broker that uses the system clock."""
    with Broker(profile="rabbitmq-3.10") as broker:
        yield broker
        check_invariants(broker)


@pytest.fixture
def frozen_broker(clock: ManualClock) -> Iterator[Broker]:
    """Yield a broker that uses a manual clock."""
    with Broker(profile="rabbitmq-3.10", clock=clock) as broker:
        yield broker
        check_invariants(broker)
