"""Topology storage in Redis: a hash of entries, a change counter, and a stream of recent changes.

`put` reads the counter along with each write. Each stream entry has the counter value and the
changed keys. If the stream has every change since a client's last read, that client reloads only
the changed keys. Clients of earlier versions, and clients whose ACL forbids the stream, increment
the counter without adding an entry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import msgpack

from ..driver import DriverError

MAX_VERSION_GAP = 10_000_000
"""Versions further apart than this come from different counters. Each counter starts at the current
time in microseconds.
"""
# KEYS: topology hash, counter. The change stream is not listed, because Redis rejects the whole
# script if an ACL forbids one of its declared keys.
_COUNT = """
local function count(keys)
    local number = redis.call('INCR', KEYS[2])
    if number == 1 then -- start at the current time, so an emptied server never reuses a number
        local clock = redis.call('TIME')
        number = redis.call('INCRBY', KEYS[2], clock[1] .. string.format('%06d', clock[2]))
    end
    local changes, field = string.sub(KEYS[1], 1, -6) .. 'changes', string.format('%.0f', number)
    redis.pcall('XADD', changes, 'MAXLEN', 100, '*', field, cmsgpack.pack(keys))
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
# KEYS: topology hash, then the keys to delete.
_DELETE_UNLESS = """
if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then redis.call('DEL', unpack(KEYS, 2)) end
"""


class TopologyHash:
    """The topology store for one prefix. `call` is the driver's wrapper for client calls.

    Thread-safe, but only one thread at a time may call `load`.
    """

    def __init__(
        self, call: Callable[..., Any], client: Any, prefix: str, response_error: type[Exception]
    ) -> None:
        """Create the store. `response_error` is redis-py's exception for a rejected command."""
        self._call = call
        self._client = client
        self._response_error = response_error
        self._keys = self._hash, self.counter = f"{prefix}:facts", f"{prefix}:version"
        self._changes = f"{prefix}:changes"
        self._add = client.register_script(_COUNT + _ADD)
        self._remove = client.register_script(_COUNT + _REMOVE)
        self._entries: dict[str, str] = {}
        self._last_change: Any = None
        """The latest change-stream entry that existed before `_entries` was read."""
        self.last_version = b""
        """The counter value that was last read."""

    def version(self) -> Any:
        """Read and return the change counter."""
        self.last_version = self._call(self._client.get, self.counter) or b""
        return self.last_version

    def is_same_epoch(self, version: bytes | None) -> bool:
        """Return whether `version` continues the known counter, so the server was not emptied."""
        return bool(
            version
            and self.last_version
            and abs(int(version) - int(self.last_version)) < MAX_VERSION_GAP
        )

    def next_version(self, version: Any) -> object:
        """Return the counter value after one more change."""
        return b"%d" % (int(version or 0) + 1)

    def load(self) -> dict[str, str]:
        """Return all topology entries."""
        self._last_change = self._call(self._catch_up)
        return dict(self._entries)

    def _catch_up(self) -> Any:
        """Reload the changed entries, or else all of them. Returns the last change before that."""
        version = int(self.version() or 0)
        entries: list[Any] = []
        with suppress(self._response_error):
            entries = self._client.xrange(
                self._changes, self._last_change[0] if self._last_change else "-"
            )
            numbers = [int(number) for _, fields in entries for number in fields]
            if entries[:1] == [self._last_change] and _is_complete(numbers, version):
                since = [keys for _, fields in entries[1:] for keys in fields.values()]
                self._reload_keys([key for keys in since for key in msgpack.unpackb(keys)])
                return entries[-1]
        found = self._client.hgetall(self._hash)
        self._entries = {key.decode(): value.decode() for key, value in found.items()}
        return entries[-1] if entries else None

    def _reload_keys(self, keys: list[str]) -> None:
        values = self._client.hmget(self._hash, keys) if keys else []
        for key, value in zip(keys, values, strict=True):
            if value is None:
                self._entries.pop(key, None)
            else:
                self._entries[key] = value.decode()

    def add(self, key: str, value: str) -> str:
        """Add an entry unless its key exists, count the change, and return the stored value."""
        stored: bytes = self._call(self._add, keys=self._keys, args=[key, value])
        if not self.last_version:
            self.version()
        return stored.decode()

    def remove(self, keys: Sequence[str]) -> None:
        """Remove the entries with the given keys, and count the change."""
        self._call(self._remove, keys=self._keys, args=keys)

    def delete_unless_declared(self, entry_key: str, keys: Sequence[str]) -> None:
        """Atomically delete Redis keys unless the topology entry `entry_key` exists.

        Errors, such as a missing permission, are ignored.
        """
        with suppress(DriverError):
            self._call(
                self._client.eval, _DELETE_UNLESS, 1 + len(keys), self._hash, *keys, entry_key
            )


def _is_complete(numbers: list[int], version: int) -> bool:
    """Return whether the change numbers are consecutive and include `version`."""
    return version in numbers and numbers == list(range(numbers[0], numbers[0] + len(numbers)))
