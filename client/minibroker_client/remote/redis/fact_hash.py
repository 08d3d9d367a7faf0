"""Facts in Redis: a hash, a counter of its changes, which `put` reads along, and the last changes.

Those are a stream with an entry for each: the counter, and the keys. A client that finds all there
since it read last reads only these keys. Clients of earlier versions count and add no entry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import msgpack

# KEYS: facts, counter, changes.
_COUNT = """
local function count(keys)
    local number = redis.call('INCR', KEYS[2])
    redis.call('XADD', KEYS[3], 'MAXLEN', 100, '*', number, cmsgpack.pack(keys))
end
"""
_ADD = """
if redis.call('HSETNX', KEYS[1], ARGV[1], ARGV[2]) == 1 then count({ARGV[1]}) end
return redis.call('HGET', KEYS[1], ARGV[1])
"""
_REMOVE = """
for _, key in ipairs(ARGV) do redis.call('HDEL', KEYS[1], key) end
count(ARGV)
"""


class FactHash:
    """The facts of one prefix. `ask` is the driver's way to call the client.

    Thread-safe, but one thread at a time loads.
    """

    def __init__(self, ask: Callable[..., Any], client: Any, prefix: str) -> None:
        self._ask = ask
        self._client = client
        self._keys = [f"{prefix}:facts", f"{prefix}:version", f"{prefix}:changes"]
        self._hash, self.counter, self._changes = self._keys
        self._add = client.register_script(_COUNT + _ADD)
        self._remove = client.register_script(_COUNT + _REMOVE)
        self._facts: dict[str, str] = {}
        self._last: Any = None
        """The entry of the last change that was there before `_facts` were read."""

    def version(self) -> Any:
        """The counter of changes."""
        return self._ask(self._client.get, self.counter) or b""

    def next_version(self, version: Any) -> object:
        """The counter after one more change."""
        return b"%d" % (int(version or 0) + 1)

    def load(self) -> dict[str, str]:
        """All facts."""
        version = int(self.version() or 0)
        first = self._last[0] if self._last else "-"
        entries = self._ask(self._client.xrange, self._changes, first)
        changes = {int(number): keys for _, fields in entries for number, keys in fields.items()}
        if entries[:1] == [self._last] and min(changes) + len(entries) > max(version, *changes):
            since = list(changes.values())[1:]  # none is missing
            self._read([key for keys in since for key in msgpack.unpackb(keys)])
        else:
            found = self._ask(self._client.hgetall, self._hash)
            self._facts = {key.decode(): value.decode() for key, value in found.items()}
        self._last = entries[-1] if entries else None
        return dict(self._facts)

    def _read(self, keys: list[str]) -> None:
        values = self._ask(self._client.hmget, self._hash, keys) if keys else []
        for key, value in zip(keys, values, strict=True):
            if value is None:
                self._facts.pop(key, None)
            else:
                self._facts[key] = value.decode()

    def add(self, key: str, value: str) -> str:
        """HSETNX, and count."""
        there: bytes = self._ask(self._add, keys=self._keys, args=[key, value])
        return there.decode()

    def remove(self, keys: Sequence[str]) -> None:
        """HDEL, and count."""
        self._ask(self._remove, keys=self._keys, args=keys)
