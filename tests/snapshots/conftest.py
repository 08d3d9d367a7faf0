"""Fixtures: an in-memory broker, and forks of it whose clocks show a different time."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock
from minibroker.snapshots import apply, take

from ..support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker.model.channel import Channel
    from minibroker.snapshots import Snapshot

FORK_START = 1_900_000_000_123
"""The start time of a fork's clock."""


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def make_broker(clock: ManualClock) -> Iterator[Callable[..., Broker]]:
    """Yield a broker factory. Each broker is checked and closed after the test."""
    brokers: list[Broker] = []

    def create(**kwargs: Any) -> Broker:
        brokers.append(Broker(**{"clock": clock, **kwargs}))
        return brokers[-1]

    yield create
    for broker in brokers:
        check_invariants(broker)
        broker.close()


@pytest.fixture
def broker(make_broker: Callable[..., Broker]) -> Broker:
    """Return the broker to take snapshots of."""
    return make_broker()


@pytest.fixture
def channel(broker: Broker) -> Channel:
    return broker.connect().channel()


@pytest.fixture
def fork(make_broker: Callable[..., Broker], broker: Broker) -> Callable[..., Broker]:
    """Return a function that creates a broker from a snapshot, by default a new one of `broker`."""

    def forked(snapshot: Snapshot | None = None, **kwargs: Any) -> Broker:
        snapshot = take(broker) if snapshot is None else snapshot
        restored = make_broker(**{"clock": ManualClock(FORK_START), **kwargs})
        apply(restored, snapshot)
        check_invariants(restored)
        return restored

    return forked
