"""In-process connections. For blocking in other threads, see `test_threads`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import ConnectionForced
from minibroker.events import Returned
from minibroker.model.queues import Entry

if TYPE_CHECKING:
    from minibroker import Broker
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel


def test_drain_returns_queued_items_in_order(connection: LocalConnection, channel: Channel) -> None:
    channel.declare_queue("q")
    channel.consume("q")
    channel.publish("", "q", b"1")
    channel.publish("", "nowhere", b"2", mandatory=True)
    first, second = connection.drain(), connection.drain()
    assert isinstance(first, Entry)
    assert first.message.body == b"1"
    assert isinstance(second, Returned)


def test_drain_raises_timeout_error_if_nothing_arrives(connection: LocalConnection) -> None:
    with pytest.raises(TimeoutError, match="nothing arrived within 0 seconds"):
        connection.drain(0)
    assert not connection._needs_wakeup


def test_drain_raises_on_a_closed_connection(connection: LocalConnection) -> None:
    connection.close()
    with pytest.raises(ConnectionForced, match="the connection is closed"):
        connection.drain()


def test_context_manager_closes_the_connection(broker: Broker) -> None:
    with broker.connect() as connection:
        channel = connection.channel()
    assert connection.closed
    assert channel.closed
    connection.close()
