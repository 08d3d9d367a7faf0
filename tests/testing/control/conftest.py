"""Fixtures: a test broker, its control API, and a client for it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.testing import TestBroker
from minibroker.testing.control import Target, serve_control

from .http_client import ControlClient

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def broker() -> Iterator[TestBroker]:
    with TestBroker() as broker:
        yield broker
        broker.faults._take_unused()  # many tests inspect a fault without triggering it


@pytest.fixture
def target(broker: TestBroker) -> Target:
    return Target(broker, broker.server, initial_vhosts=["shop"])


@pytest.fixture
def api(target: Target) -> Iterator[ControlClient]:
    endpoint = serve_control(target)
    with ControlClient(endpoint.url) as caller:
        yield caller
    endpoint.close()
