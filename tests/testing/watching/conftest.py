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
    """The broker's time: midnight of the first of January 2024, in UTC."""
    return ManualClock(1_704_067_200_000)


@pytest.fixture
def recorder(broker: TestBroker) -> Recorder:
    """What it remembers."""
    return broker.recorder
