"""The transport for Redis, Valkey and compatible servers: `redis://`, `rediss://`, `sentinel://`.

`layouts` defines how queues are stored: in streams, or in sorted sets if priorities or strict
ordering are required. `scripts` has the Lua scripts that the server runs atomically.
`topology_hash` stores the declarations, and `registry` the live clients. `master` finds the server
to write to and follows failovers, using `sentinel` and `cluster`.
"""

from __future__ import annotations

from .redis_driver import FEATURES, RedisDriver, transport

__all__ = ["FEATURES", "RedisDriver", "transport"]
