"""Runs the pytest fixtures against a real broker; see docs/testing/real-broker.md."""

from __future__ import annotations

from .real_broker import RealBroker
from .real_proxy import RealServer
from .skips import RealClock

__all__ = ["RealBroker", "RealClock", "RealServer"]
