"""Facts in Redis: a hash, a counter of its changes, which `put` reads along, and the last changes.

Those are a stream with an entry for each: the counter, and the keys. A client that finds all there
since it read last reads only these keys. Clients of earlier versions count and add no entry, and
so do those whose ACL does not let them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import msgpack

from ..driver import DriverError

LEAP = 10_000_000
"""Versions that are further apart are of two counts: each begins at the time, in microseconds."""
# KEYS: facts, counter. Not the changes: a script is refused whole for a key that an ACL forbids.
_COUNT = """
local function count(keys)
    local number = redis.call('INCR', KEYS[2])
    if number == 1 then -- from the time on: an emptied server must not reach an old number again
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
# KEYS: facts, and what is deleted.
_DELETE_UNLESS = """
if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then redis.call('DEL', unpack(KEYS, 2)) end
"""


class FactHash:
    """The facts of one prefix. `ask` is the driver's way to call the client.

    Thread-safe, but one thread at a time loads.
    """

    def __init__(
        self, ask: Callable[..., Any], client: Any, prefix: str, refusal: type[Exception]
    ) -> None:
        """`refusal` is the library's error for a command that the server does not take."""
        self._ask = ask
        self._client = client
        self._refusal = refusal
        self._keys = self._hash, self.counter = f"{prefix}:facts", f"{prefix}:version"
        self._changes = f"{prefix}:changes"
        self._add = client.register_script(_COUNT + _ADD)
        self._remove = client.register_script(_COUNT + _REMOVE)
        self._facts: dict[str, str] = {}
        self._last: Any = None
        """The entry of the last change that was there before `_facts` were read."""
        self.known = b""
        """The counter as it was read last."""

    def version(self) -> Any:
        """The counter of changes."""
        self.known = self._ask(self._client.get, self.counter) or b""
        return self.known

    def is_counted(self, version: bytes | None) -> bool:
        """Whether a version is of the count that is known: the server was not emptied between."""
        return bool(version and self.known and abs(int(version) - int(self.known)) < LEAP)

    def next_version(self, version: Any) -> object:
        """The counter after one more change."""
        return b"%d" % (int(version or 0) + 1)

    def load(self) -> dict[str, str]:
        """All facts."""
        self._last = self._ask(self._catch_up)
        return dict(self._facts)

    def _catch_up(self) -> Any:
        """Read what has changed, or else all; the entry of the last change before that."""
        version = int(self.version() or 0)
        entries: list[Any] = []
        with suppress(self._refusal):
            entries = self._client.xrange(self._changes, self._last[0] if self._last else "-")
            numbers = [int(number) for _, fields in entries for number in fields]
            if entries[:1] == [self._last] and _are_all(numbers, version):
                since = [keys for _, fields in entries[1:] for keys in fields.values()]
                self._read([key for keys in since for key in msgpack.unpackb(keys)])
                return entries[-1]
        found = self._client.hgetall(self._hash)
        self._facts = {key.decode(): value.decode() for key, value in found.items()}
        return entries[-1] if entries else None

    def _read(self, keys: list[str]) -> None:
        values = self._client.hmget(self._hash, keys) if keys else []
        for key, value in zip(keys, values, strict=True):
            if value is None:
                self._facts.pop(key, None)
            else:
                self._facts[key] = value.decode()

    def add(self, key: str, value: str) -> str:
        """HSETNX, and count."""
        there: bytes = self._ask(self._add, keys=self._keys, args=[key, value])
        if not self.known:
            self.version()
        return there.decode()

    def remove(self, keys: Sequence[str]) -> None:
        """HDEL, and count."""
        self._ask(self._remove, keys=self._keys, args=keys)

    def delete_unless(self, fact: str, keys: Sequence[str]) -> None:
        """Delete keys of Redis unless there is a fact, in one step. Who may not, does not."""
        with suppress(DriverError):
            self._ask(self._client.eval, _DELETE_UNLESS, 1 + len(keys), self._hash, *keys, fact)


def _are_all(numbers: list[int], version: int) -> bool:
    """Whether changes of these numbers lead to a version, and none is missing."""
    return version in numbers and numbers == list(range(numbers[0], numbers[0] + len(numbers)))
