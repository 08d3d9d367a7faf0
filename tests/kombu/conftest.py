"""Kombu connections to the test's broker, cleaned up after each test."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.kombu import reset, use

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker.testing import TestBroker

kombu: Any = import_module("kombu")
pools: Any = import_module("kombu.pools")


@pytest.fixture(autouse=True)
def no_broker_is_left() -> Iterator[None]:
    yield
    pools.reset()
    reset()


@pytest.fixture
def behind_the_url(broker: TestBroker) -> Iterator[TestBroker]:
    """The broker of the test, with its clock, is the one of `minibroker://`."""
    with use(broker):
        yield broker


@pytest.fixture
def connection(behind_the_url: TestBroker) -> Iterator[Any]:
    with kombu.Connection("minibroker://") as made:
        yield made


@pytest.fixture
def channel(connection: Any) -> Any:
    return connection.channel()
