"""Shared fixtures for the client tests: a broker with a manual clock, and connections to it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock
from minibroker_client import Connection

from ..support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker_client import Channel


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def broker(clock: ManualClock) -> Iterator[Broker]:
    with Broker(clock=clock) as broker:
        yield broker
        check_invariants(broker)


@pytest.fixture
def connection(broker: Broker) -> Iterator[Connection]:
    with Connection(broker) as connection:
        yield connection


@pytest.fixture
def channel(connection: Connection) -> Channel:
    return connection.channel()
