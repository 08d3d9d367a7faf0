"""Fixtures: a broker and an authenticated AMQP 1.0 client."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock

from ...support.invariants import check_invariants
from .amqp1_pair import Client

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker.model.channel import Channel


@pytest.fixture
def broker() -> Iterator[Broker]:
    """Yield a broker with the default profile, and check its invariants after the test."""
    with Broker(clock=ManualClock()) as broker:
        yield broker
        check_invariants(broker)


@pytest.fixture
def client(broker: Broker) -> Client:
    """Return a client with an open session."""
    return Client(broker).login()


@pytest.fixture
def channel(broker: Broker) -> Channel:
    """Return an in-process channel that has declared queue `q`."""
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True)
    return channel
