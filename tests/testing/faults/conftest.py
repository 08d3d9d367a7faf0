"""Fixtures for fault tests: a broker, its faults and a channel."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pika
import pytest

from minibroker import ManualClock
from minibroker.testing import TestBroker

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.testing.faults import Faults


@pytest.fixture
def clock() -> ManualClock:
    """Return a manual clock set to 2024-01-01 00:00 UTC."""
    return ManualClock(1_704_067_200_000)


@pytest.fixture
def broker(clock: ManualClock) -> Iterator[TestBroker]:
    with TestBroker(clock=clock) as broker:
        yield broker
        broker.faults._take_unused()  # many tests inspect a fault without triggering it


@pytest.fixture
def faults(broker: TestBroker) -> Faults:
    return broker.faults


@pytest.fixture
def channel(broker: TestBroker) -> Channel:
    """Return channel 1 of connection 1, in confirm mode, with a queue `q`."""
    channel = broker.connect().channel()
    channel.confirm_select()
    channel.declare_queue("q", durable=True)
    return channel


@pytest.fixture
def dial(broker: TestBroker) -> Iterator[Callable[..., Any]]:
    """Yield a function that opens a pika connection, optionally with a connection name."""
    connections: list[Any] = []

    def connect(name: str | None = None) -> Any:
        parameters = pika.URLParameters(broker.url)
        if name is not None:
            parameters.client_properties = {"connection_name": name}
        connections.append(pika.BlockingConnection(parameters))
        return connections[-1]

    yield connect
    broker.close()  # otherwise, closing a half-open connection would wait for a reply
    for each in connections:
        if each.is_open:
            with suppress(pika.exceptions.AMQPError):
                each.close()
