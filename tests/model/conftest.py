"""Fixtures: the brokers shared with the broker tests, a queue and a dead-letter queue."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from ..broker.conftest import broker, channel, clock, connection, make_broker, restart, world

if TYPE_CHECKING:
    from minibroker.model.channel import Channel

__all__ = ["broker", "channel", "clock", "connection", "make_broker", "q", "restart", "world"]


@pytest.fixture
def q(channel: Channel) -> Channel:
    """Declare the queue `q` and return the channel."""
    channel.declare_queue("q")
    return channel


@pytest.fixture
def dead(channel: Channel) -> str:
    """Declare the fanout exchange `dlx`, bind the queue `dead`, and return the exchange name."""
    channel.declare_exchange("dlx", "fanout")
    channel.declare_queue("dead", durable=True)
    channel.bind_queue("dead", "dlx")
    return "dlx"
