"""Fixtures: a broker with a manual clock, and its HTTP API on a free port."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock
from minibroker.management import HostedApp, app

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
        broker._check()


class Switch:
    """An ASGI application that delegates to the current test's, so tests can share a server."""

    now: ASGIApp

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self.now(scope, receive, send)


@pytest.fixture(scope="session")
def hosted() -> Iterator[tuple[Switch, HostedApp]]:
    def failed(what: str, error: BaseException) -> None:
        raise AssertionError(what) from error

    switch = Switch()
    with HostedApp(lambda: switch, failed, "127.0.0.1") as server:
        yield switch, server


@pytest.fixture
def url(broker: Broker, hosted: tuple[Switch, HostedApp]) -> str:
    switch, server = hosted
    switch.now = app(broker)
    broker.listeners += server.listeners
    return server.url


@pytest.fixture
def ask(url: str) -> ApiClient:
    """Return an API client that logs in as `guest`."""
    return ApiClient(url)


@pytest.fixture
def as_user(broker: Broker, url: str) -> Callable[..., ApiClient]:
    """Return a function that adds a user without permissions and returns an API client for it."""

    def make(name: str, tags: str = "management") -> ApiClient:
        broker.add_user(name, tags, password="secret")
        return ApiClient(url, name, "secret")

    return make
