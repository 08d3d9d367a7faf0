"""The fixtures' broker when the tests run on a real one: see docs/testing-on-a-real-broker.md."""

from __future__ import annotations

from .real_broker import RealBroker
from .server import RealServer
from .skips import RealClock

__all__ = ["RealBroker", "RealClock", "RealServer"]
