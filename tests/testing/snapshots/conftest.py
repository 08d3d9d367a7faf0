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
"""Where the clock of a fork begins."""


@pytest.fixture
def make(clock: ManualClock) -> Iterator[Callable[..., Broker]]:
    """`make(**kwargs)`: brokers, checked and closed when the test is over."""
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
    """The broker that is taken."""
    return make()


@pytest.fixture
def channel(broker: Broker) -> Channel:
    """A channel of it."""
    return broker.connect().channel()


@pytest.fixture
def fork(make: Callable[..., Broker], broker: Broker) -> Callable[..., Broker]:
    """`fork()`: another broker that is what `broker` is now; `fork(snapshot)`: what that is."""

    def forked(snapshot: Snapshot | None = None, **kwargs: Any) -> Broker:
        snapshot = take(broker) if snapshot is None else snapshot
        made = make(**{"clock": ManualClock(LATER), **kwargs})
        apply(made, snapshot)
        made._check()
        return made

    return forked
