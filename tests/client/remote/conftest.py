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
    """Install a manual clock for the connections that are opened afterwards."""
    clock = Clock()
    for module in (remote_connection, shared, remote_channel, registration, ownership, expiry):
        monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.fixture
def opened(clock: Clock) -> Iterator[Callable[..., FakeSide]]:
    """Yield a function that opens connections to one in-memory backend."""
    with connected() as opened:
        yield opened


@pytest.fixture
def side(opened: Callable[..., FakeSide]) -> FakeSide:
    """Return a client that has declared the queue `q`, with no recorded driver calls."""
    side = opened()
    side.channel.call(QueueDeclare("q"))
    side.driver.calls.clear()
    return side


@pytest.fixture
def confirming(side: FakeSide) -> FakeSide:
    """Return the `client` fixture in confirm mode."""
    side.confirm()
    side.driver.calls.clear()
    return side


@pytest.fixture
def system(side: FakeSide) -> FakeBackend:
    """Return the in-memory backend that `client` is connected to."""
    return side.driver.system


@pytest.fixture(params=[HOWTO_KIND, *KINDS])
def each_kind(request: pytest.FixtureRequest) -> str:
    """Run the test once for each kind of backend server."""
    kind: str = request.param
    return kind


@pytest.fixture
def each_system(each_kind: str, tmp_path: Path) -> Iterator[Callable[..., Side]]:
    """Yield a function that connects to one namespace with short leases, for each backend."""
    with one_place(each_kind, tmp_path) as opened:
        yield opened
