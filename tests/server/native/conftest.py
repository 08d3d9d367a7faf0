from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from .native_pair import NativeClient

if TYPE_CHECKING:
    from minibroker import Broker


@pytest.fixture
def native(broker: Broker) -> NativeClient:
    """Return a native client that has opened channel 1 and declared queue `q`."""
    client = NativeClient(broker).open(1)
    client.declare()
    return client
