from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import pytest

from minibroker.wire.amqp.spec import QueueDeclare

from .pair import Pair

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker
    from minibroker_client.network.protocol.channel import ProtocolChannel


@pytest.fixture
def connect(broker: Broker) -> Callable[..., Pair]:
    """Return a factory for unopened client-server pairs."""
    return partial(Pair, broker)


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
