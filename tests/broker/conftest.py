"""Broker fixtures for the core tests. They use a manual clock, which only the test advances."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock

from ..support.invariants import check_invariants
from .restarts import RestartableBroker

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel


@pytest.fixture
def clock() -> ManualClock:
    """Return the manual clock that all brokers of a test share."""
    return ManualClock()


@pytest.fixture
def make_broker(clock: ManualClock) -> Iterator[Callable[..., Broker]]:
    """Yield a factory for brokers on `clock`, which are checked and closed at teardown."""
    brokers: list[Broker] = []

    def make(**kwargs: Any) -> Broker:
        brokers.append(Broker(**{"clock": clock, **kwargs}))
        return brokers[-1]

    yield make
    for broker in brokers:
        check_invariants(broker)
        broker.close()


@pytest.fixture
def broker(make_broker: Callable[..., Broker]) -> Broker:
    return make_broker()


@pytest.fixture
def connection(broker: Broker) -> LocalConnection:
    return broker.connect()


@pytest.fixture
def channel(connection: LocalConnection) -> Channel:
    return connection.channel()


@pytest.fixture
def world(clock: ManualClock) -> Iterator[RestartableBroker]:
    """Yield a broker on a simulated disk that the test can crash and restart."""
    world = RestartableBroker(clock)
    yield world
    world.close()


@pytest.fixture(params=["in order", "by a crash", "by a power cut"])
def restart(request: pytest.FixtureRequest, world: RestartableBroker) -> Callable[[], Broker]:
    """Return a function that commits, stops the broker cleanly or by a crash, and reopens it."""

    def end() -> Broker:
        if request.param == "in order":
            return world.restart()
        world.broker.sync()
        return world.crash(power=1 if request.param == "by a power cut" else None)

    return end
