"""Fixtures that open a broker's web UI in Debian's Chromium."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker.wire.properties import Properties

from .browser import (  # noqa: F401 -- fixtures and their hook
    chromium,
    open_page,
    pytest_runtest_teardown,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture
def channel(broker: Broker) -> Any:
    """Return a channel of an in-process client."""
    return broker.connect().channel()


@pytest.fixture
def url(broker: Broker) -> Iterator[str]:
    with broker.listen(management=0) as server:
        yield server.management_url


@pytest.fixture
def publish(channel: Any) -> Callable[..., None]:
    """Return the function `publish(key, body, exchange="", **properties)`."""

    def publish(key: str, body: bytes, exchange: str = "", **properties: Any) -> None:
        channel.publish(exchange, key, body, Properties(**properties))

    return publish
