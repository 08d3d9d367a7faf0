"""Fixtures: the recorder of an in-memory broker, and a channel."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import ManualClock
from minibroker.testing import TestBroker

if TYPE_CHECKING:
    from minibroker.testing.watching import Recorder


@pytest.fixture
def clock() -> ManualClock:
    """Return a manual clock set to 2024-01-01 00:00 UTC."""
    return ManualClock(1_704_067_200_000)


@pytest.fixture
def recorder(broker: TestBroker) -> Recorder:
    return broker.recorder
