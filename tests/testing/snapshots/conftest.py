"""Fixtures: an in-memory broker, and forks of it whose clocks show a different time."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock
from minibroker.testing.snapshots import apply, take

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker.model.channel import Channel
    from minibroker.testing.snapshots import Snapshot

LATER = 1_900_000_000_123
"""The start time of a fork's clock."""


@pytest.fixture
def make(clock: ManualClock) -> Iterator[Callable[..., Broker]]:
    """Yield a broker factory. Each broker is checked and closed after the test."""
    brokers: list[Broker] = []

    def made(**kwargs: Any) -> Broker:
        brokers.append(Broker(**{"clock": clock, **kwargs}))
        return brokers[-1]

    yield made
    for broker in brokers:
        broker._check()
        broker.close()


@pytest.fixture
def broker(make: Callable[..., Broker]) -> Broker:
    """Return the broker to take snapshots of."""
    return make()


@pytest.fixture
def channel(broker: Broker) -> Channel:
    return broker.connect().channel()


@pytest.fixture
def fork(make: Callable[..., Broker], broker: Broker) -> Callable[..., Broker]:
    """Return a function that creates a broker from a snapshot, by default a new one of `broker`."""

    def forked(snapshot: Snapshot | None = None, **kwargs: Any) -> Broker:
        snapshot = take(broker) if snapshot is None else snapshot
        made = make(**{"clock": ManualClock(LATER), **kwargs})
        apply(made, snapshot)
        made._check()
        return made

    return forked
