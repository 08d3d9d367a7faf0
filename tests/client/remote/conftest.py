"""Fixtures for connections to an in-memory backend, and a manual clock."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client.remote import (
    expiry,
    ownership,
    registration,
    remote_channel,
    remote_connection,
    shared,
)

from .fake import Clock, FakeBackend, FakeSide, connected
from .places import HOWTO_KIND, KINDS, one_place

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from ..transport.side import Side


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """The time of the connections that are made after it."""
    clock = Clock()
    for module in (remote_connection, shared, remote_channel, registration, ownership, expiry):
        monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.fixture
def opened(clock: Clock) -> Iterator[Callable[..., FakeSide]]:
    """Makes connections to one system."""
    with connected() as opened:
        yield opened


@pytest.fixture
def side(opened: Callable[..., FakeSide]) -> FakeSide:
    """A connection with a queue `q`; its calls so far are forgotten."""
    side = opened()
    side.channel.call(QueueDeclare("q"))
    side.driver.calls.clear()
    return side


@pytest.fixture
def confirming(side: FakeSide) -> FakeSide:
    """The same in confirm mode."""
    side.confirm()
    side.driver.calls.clear()
    return side


@pytest.fixture
def system(side: FakeSide) -> FakeBackend:
    """What lies in the system of `side`."""
    return side.driver.system


@pytest.fixture(params=[HOWTO_KIND, *KINDS])
def each_kind(request: pytest.FixtureRequest) -> str:
    """Each system in turn."""
    kind: str = request.param
    return kind


@pytest.fixture
def each_system(each_kind: str, tmp_path: Path) -> Iterator[Callable[..., Side]]:
    """Makes connections to one place of each system, with short leases."""
    with one_place(each_kind, tmp_path) as opened:
        yield opened
