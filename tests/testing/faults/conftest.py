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
    """The broker's time: midnight of the first of January 2024, in UTC."""
    return ManualClock(1_704_067_200_000)


@pytest.fixture
def broker(clock: ManualClock) -> Iterator[TestBroker]:
    """A broker of its own."""
    with TestBroker(clock=clock) as made:
        yield made
        made.faults.take_unused()  # many tests only look at a fault


@pytest.fixture
def faults(broker: TestBroker) -> Faults:
    """What goes wrong with it."""
    return broker.faults


@pytest.fixture
def channel(broker: TestBroker) -> Channel:
    """Channel 1 of connection 1, in confirm mode, with a queue `q`."""
    made = broker.connect().channel()
    made.confirm_select()
    made.declare_queue("q", durable=True)
    return made


@pytest.fixture
def dial(broker: TestBroker) -> Iterator[Callable[..., Any]]:
    """`dial(name)`: a connection of pika to the broker, which may know it by a name."""
    made: list[Any] = []

    def connect(name: str | None = None) -> Any:
        parameters = pika.URLParameters(broker.url)
        if name is not None:
            parameters.client_properties = {"connection_name": name}
        made.append(pika.BlockingConnection(parameters))
        return made[-1]

    yield connect
    broker.close()  # those that do not know that they are lost would wait for an answer
    for each in made:
        if each.is_open:
            with suppress(pika.exceptions.AMQPError):
                each.close()
