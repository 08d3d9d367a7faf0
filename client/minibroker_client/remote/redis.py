"""The released path of the Redis transport, which programs may pass to `register`."""

from __future__ import annotations

from ..backends.redis import FEATURES, RedisDriver, transport

__all__ = ["FEATURES", "RedisDriver", "transport"]
