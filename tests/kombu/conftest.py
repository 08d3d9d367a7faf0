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
def _reset_brokers() -> Iterator[None]:
    yield
    pools.reset()
    reset()


@pytest.fixture
def default_broker(broker: TestBroker) -> Iterator[TestBroker]:
    """Make `minibroker://` refer to the test's broker and its clock."""
    with use(broker):
        yield broker


@pytest.fixture
def connection(default_broker: TestBroker) -> Iterator[Any]:
    with kombu.Connection("minibroker://") as instance:
        yield instance


@pytest.fixture
def channel(connection: Any) -> Any:
    return connection.channel()
