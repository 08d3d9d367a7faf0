"""The client registry in Redis: a hash of values and a sorted set of expiry times.

The keys have no TTL, because the `volatile-*` eviction policies would evict them first, and a live
client would then lose its exclusive queues. Every script deletes the expired records instead. That
removal comes first, so the scripts also run on a server that is out of memory.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ...remote.driver import DriverError, RegistryUnavailable
from .errors import is_denied
from .scripts import NOW

# KEYS: values, expiry times.
_DELETE_EXPIRED = (
    NOW
    + """
local function delete(client)
    redis.call('HDEL', KEYS[1], client)
    redis.call('ZREM', KEYS[2], client)
end
for _, client in ipairs(redis.call('ZRANGEBYSCORE', KEYS[2], '-inf', now)) do delete(client) end
"""
)
_REGISTER = """
delete(ARGV[1])
redis.call('ZADD', KEYS[2], now + ARGV[3], ARGV[1])
redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])
"""
_UNREGISTER = "delete(ARGV[1])"
_LOAD = "return redis.call('HGETALL', KEYS[1])"


class RedisRegistry:
    """The `ClientRegistry` for one prefix. Thread-safe."""

    def __init__(self, call: Callable[..., Any], script: Callable[[str], Any], prefix: str) -> None:
        """Create the registry. `script` turns Lua source into a callable, and `call` runs that."""
        self._call = call
        self._script = script
        self._keys = f"{prefix}:clients", f"{prefix}:clients:expiry"

    def register(self, client: str, value: str, seconds: float) -> None:
        """Create or replace a client's record, which expires by the server's clock."""
        self._run(_REGISTER, client, value, int(seconds * 1000))

    def unregister(self, client: str) -> None:
        """Remove a client's record, if it exists."""
        self._run(_UNREGISTER, client)

    def load(self) -> dict[str, str]:
        """Return the value of each record that has not expired, by client ID."""
        found = [each.decode() for each in self._run(_LOAD)]
        return dict(zip(found[::2], found[1::2], strict=True))

    def _run(self, source: str, *arguments: Any) -> Any:
        try:
            return self._call(self._script(_DELETE_EXPIRED + source), self._keys, arguments)
        except DriverError as error:
            if is_denied(error):
                raise RegistryUnavailable(str(error)) from error
            raise
