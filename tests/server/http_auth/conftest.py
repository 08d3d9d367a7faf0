"""Fixtures for the HTTP authentication backend."""

from __future__ import annotations

import pytest

from minibroker import Broker, ManualClock

from ...support.servers.auth_service import AuthService


@pytest.fixture
def service():
    """Yield a service that allows everything."""
    with AuthService() as running:
        yield running


@pytest.fixture
def broker():
    """Yield a broker without users, on a manual clock."""
    with Broker(clock=ManualClock(), history=100) as created:
        yield created
