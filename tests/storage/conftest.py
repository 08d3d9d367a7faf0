"""The broker fixtures from `tests/broker`, reused by the storage tests."""

from __future__ import annotations

from ..broker.conftest import broker, channel, clock, connection, make_broker, restart, world

__all__ = ["broker", "channel", "clock", "connection", "make_broker", "restart", "world"]
