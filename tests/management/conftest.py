"""Fixtures: a broker with a manual clock, and its HTTP API on a free port."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock
from minibroker.management import HostedApp, app

from ..support.invariants import check_invariants
from .api_client import ApiClient

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from starlette.types import ASGIApp, Receive, Scope, Send


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def broker(clock: ManualClock) -> Iterator[Broker]:
    with Broker(clock=clock, profile="rabbitmq-3.10") as broker:
        yield broker
        check_invariants(broker)


class DelegatingApp:
    """An ASGI application that delegates to the current test's, so tests can share a server."""

    current: ASGIApp

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self.current(scope, receive, send)


@pytest.fixture(scope="session")
def hosted() -> Iterator[tuple[DelegatingApp, HostedApp]]:
    def failed(action: str, error: BaseException) -> None:
        raise AssertionError(action) from error

    delegator = DelegatingApp()
    with HostedApp(lambda: delegator, failed, "127.0.0.1") as server:
        yield delegator, server


@pytest.fixture
def url(broker: Broker, hosted: tuple[DelegatingApp, HostedApp]) -> str:
    delegator, server = hosted
    delegator.current = app(broker)
    broker._listeners += server.listeners
    return server.url


@pytest.fixture
def api(url: str) -> ApiClient:
    """Return an API client that logs in as `guest`."""
    return ApiClient(url)


@pytest.fixture
def as_user(broker: Broker, url: str) -> Callable[..., ApiClient]:
    """Return a function that adds a user without permissions and returns an API client for it."""

    def make(name: str, tags: str = "management") -> ApiClient:
        broker.add_user(name, tags, password="secret")
        return ApiClient(url, name, "secret")

    return make
