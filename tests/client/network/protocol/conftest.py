from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare

from .pair import PROTOCOLS, Pair

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker
    from minibroker_client.network.protocol.channel import ProtocolChannel


@pytest.fixture(params=PROTOCOLS)
def connect(request: pytest.FixtureRequest, broker: Broker) -> Callable[..., Pair]:
    """Return a factory for unopened client-server pairs, for each protocol."""

    def make(**fields: Any) -> Pair:
        return Pair(broker, request.param, **fields)

    return make


@pytest.fixture
def pair(connect: Callable[..., Pair]) -> Pair:
    """Return a client-server pair that has completed the handshake."""
    return connect().open()


@pytest.fixture
def channel(pair: Pair) -> ProtocolChannel:
    """Return a channel that has declared the queue `q`."""
    channel = pair.channel()
    channel.call(QueueDeclare("q"))
    return channel
