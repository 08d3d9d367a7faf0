"""The common part of Kombu's integration tests, which all its transports pass, on `minibroker://`.

`catalogue` copies this file next to those tests. Tests that inspect ports and sockets are omitted.
"""

from __future__ import annotations

import kombu
import pytest

import minibroker.kombu

from .common import (
    BaseEventLoop,
    BaseExchangeTypes,
    BaseMessage,
    BasePriority,
    BaseTimeToLive,
    BasicFunctionality,
)


@pytest.fixture
def connection():
    """Yield a connection to an empty broker."""
    yield kombu.Connection("minibroker://")
    minibroker.kombu.reset()


@pytest.fixture
def invalid_connection():
    """Return a connection that cannot be opened."""
    return kombu.Connection("minibroker://name/no-such-vhost")


class TestBasicFunctionality(BasicFunctionality):
    """Connecting, channels, publishing, consuming."""


class TestExchangeTypes(BaseExchangeTypes):
    """Direct, topic, fanout."""


class TestTimeToLive(BaseTimeToLive):
    """Messages that expire."""


class TestPriority(BasePriority):
    """Message priorities."""


class TestMessage(BaseMessage):
    """Ack, reject, requeue."""


class TestEventLoop(BaseEventLoop):
    """Kombu's own event loop."""
