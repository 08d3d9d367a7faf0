"""Topology storage in Redis: a hash of entries, a change counter, and a stream of recent changes.

Each stream entry has the counter value and the changed keys. If the stream has every change since a
client's last read, that client reloads only the changed keys. Clients whose ACL forbids the stream
increment the counter without adding an entry.

Redis can lose changes without a client noticing a disconnect, because sockets are reopened quietly:
it is flushed, restarts from an older snapshot, or fails over to a lagging replica. Other clients
may then advance the counter to its old value or beyond. Each client therefore keeps a `Checkpoint`
and compares it with the server on every publish, lease and refresh. Changes were lost if:

- The counter has gone back, or has restarted elsewhere.
- The checkpoint's stream entry is gone, although the stream was not trimmed that far.
- Entries are gone, although no change explains it.
- Entries are gone, the server was replaced, and the stream cannot show whether they were deleted.

Reading uses no script, so a user who only publishes needs no permission to run one.
"""

from __future__ import annotations

import re
import secrets
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgpack

from ...remote.driver import DriverError
from .commands import Command, map_items
from .errors import moved_to
from .master import Master
from .scripts import IS_CURRENT

MAX_CHANGES = 100
"""The length to which every client trims the change stream."""
MAX_VERSION_GAP = 10_000_000
"""Versions further apart than this come from different counters."""
MAX_FIRST_VERSION = 1 << 52
"""A counter starts at a random value below this, which Lua's numbers still represent exactly."""
OPTIONAL_COMMANDS = {"XRANGE", "HLEN", "HMGET", "INFO"}
"""The commands that the store can do without, if the server or the user's ACL rejects them."""
TOPOLOGY_LOST = (
    "Redis has lost declarations: it was flushed, restarted from an older snapshot, or replaced by "
    "a lagging replica"
)
# KEYS: topology hash, counter. The change stream is not listed, because Redis rejects the whole
# script if an ACL forbids one of its declared keys. ARGV: the guard (four values), the start of a
# new counter, then the script's own arguments. The reply starts with the guard's result, the
# counter and the ID of the change.
_COUNT = f"""{IS_CURRENT}
local reply = {{is_current(1) and 1 or 0, ARGV[2], ARGV[4]}}
local function count(keys)
    local number = redis.call('INCR', KEYS[2])
    if number == 1 then number = redis.call('INCRBY', KEYS[2], ARGV[5]) end
    reply[2] = string.format('%.0f', number)
    local id = redis.pcall('XADD', ARGV[3], 'MAXLEN', {MAX_CHANGES}, '*', reply[2],
        cmsgpack.pack(keys))
    reply[3] = type(id) == 'string' and id or ''
end
"""
_ADD = """
redis.pcall('HDEL', KEYS[1], '') -- removes nothing, but a full server then accepts the entry
if redis.call('HSETNX', KEYS[1], ARGV[6], ARGV[7]) == 1 then count({ARGV[6]}) end
reply[4] = redis.call('HGET', KEYS[1], ARGV[6])
return reply
"""
_REMOVE = """
local keys = {}
for place = 6, #ARGV do
    keys[place - 5] = ARGV[place]
    redis.call('HDEL', KEYS[1], ARGV[place])
end
count(keys)
return reply
"""
# KEYS: topology hash, then the keys to delete.
_DELETE_UNLESS = """
if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then redis.call('DEL', unpack(KEYS, 2)) end
"""


class Checkpoint(NamedTuple):
    """The latest point in the topology's history that this client has read."""

    counter: bytes = b"0"
    """The counter value: empty if there is no counter, and 0 before the first read."""
    change: bytes = b""
    """The ID of the stream entry for that counter value, or empty if there is none to read."""
    server: object = None
    """The server's replication ID, which changes with each restart or failover, if readable."""

    def matches(self, counter: Any, witness: Any = None) -> bool:
        """Return whether the replies to `TopologyHash.probe` show an unchanged topology."""
        if (counter or b"") != self.counter:
            return False
        if self.change:
            return isinstance(witness, list) and bool(witness)
        return _replication_id(witness) == self.server


class Change(NamedTuple):
    """An entry of the change stream."""

    id: bytes
    number: int
    packed_keys: bytes


class TopologyHash:
    """The topology store for one prefix. Thread-safe.

    All methods but `delete_unless_declared` raise `DriverError` once Redis has lost changes. With
    `wait_for_replicas`, reads also wait for any changes that they find: declaring an existing entry
    writes nothing, and must not succeed before the replicas have that entry.
    """

    def __init__(self, master: Master) -> None:
        self._master = master
        self._call = master.call
        self._client = client = master.client
        prefix = master.prefix
        self._keys = self._hash, self._counter = f"{prefix}:facts", f"{prefix}:version"
        self._changes = f"{prefix}:changes"
        self._add = client.register_script(_COUNT + _ADD)
        self._remove = client.register_script(_COUNT + _REMOVE)
        self._lock = threading.RLock()
        self._rejected_commands: set[str] = set()
        self._entries: dict[str, str] = {}
        """The entries as of `checkpoint`, or later."""
        self.checkpoint = self._replicated = Checkpoint()

    def __contains__(self, key: str) -> bool:
        """Return whether an entry existed at the last read."""
        return key in self._entries

    # -- Reading

    def probe(self, checkpoint: Checkpoint) -> list[Command]:
        """Return the commands whose replies `checkpoint.matches` checks."""
        commands: list[Command] = [("GET", self._counter)]
        if checkpoint.change:
            commands.append(("XRANGE", self._changes, checkpoint.change, checkpoint.change))
        elif checkpoint.server is not None:
            commands.append(("INFO", "replication"))
        return commands

    def guard(self, checkpoint: Checkpoint) -> tuple[Any, ...]:
        """Return the script arguments for the Lua function `is_current`."""
        return self._counter, checkpoint.counter, self._changes, checkpoint.change

    def version(self) -> bytes:
        """Return the change counter, after loading any changes."""
        with self._lock:
            self._refresh()
            self._wait_for_replicas()
            return self.checkpoint.counter

    def _refresh(self) -> None:
        known = self.checkpoint
        size, *replies = self._read(("HLEN", self._hash), *self.probe(known))
        if not known.matches(*replies) or self._has_shrunk_to(size):
            self.catch_up()

    def _wait_for_replicas(self) -> None:
        while self._master.required_replicas and self._replicated != self.checkpoint:
            known, node = self.checkpoint, self._master.node
            self._master.wait_for_replicas()
            self._replicated = known
            if self._master.node != node:  # a new master has replied, and may lack the changes
                self._refresh()

    def next_version(self, version: Any) -> object:
        """Return the counter value after one more change."""
        return b"%d" % (int(version or 0) + 1)

    def load(self) -> dict[str, str]:
        """Return all topology entries."""
        with self._lock:
            self.version()
            return dict(self._entries)

    def catch_up(self) -> bytes:
        """Reload the changed entries, or else all of them, and return the change counter."""
        with self._lock:
            known = self.checkpoint
            stream, counter, info = self._read(
                ("XRANGE", self._changes, known.change or "-", "+"),
                ("GET", self._counter),
                ("INFO", "replication"),
            )
            changes = _parse_changes(stream)
            number = int(counter or 0)
            if _counter_was_reset(known, number) or (
                stream is not None and _change_was_lost(known, changes)
            ):
                raise DriverError(TOPOLOGY_LOST)
            last = changes[-1].id if changes and changes[-1].number == number else b""
            latest = Checkpoint(counter or b"", last, _replication_id(info))
            continues = bool(changes) and changes[0].id == known.change
            is_complete = continues and last and len(changes) == number - changes[0].number + 1
            if not (is_complete and self._reload_changed(known, latest, changes[1:])):
                self._reload_all(known, latest, continues or latest.server == known.server)
            return self.checkpoint.counter

    def changed_after(self, counter: object) -> set[str]:
        """Return the keys that are known to have changed since the counter had a given reply."""
        if not isinstance(counter, bytes):
            return set()
        changes = _parse_changes(*self._read(("XRANGE", self._changes, "-", "+")))
        return set(_keys_of([each for each in changes if each.number > int(counter)]))

    def _reload_changed(self, known: Checkpoint, latest: Checkpoint, changes: list[Change]) -> bool:
        """Reload the entries that `changes` name. Returns `False` if HMGET is not permitted."""
        keys = _keys_of(changes)
        values, size, counter = self._read(
            ("HMGET", self._hash, *(keys or [""])), ("HLEN", self._hash), ("GET", self._counter)
        )
        if values is not None and self.checkpoint is known:  # unless a signal handler has reloaded
            self._update(dict(zip(keys, values, strict=False)))
            if counter == latest.counter and self._has_shrunk_to(size):
                raise DriverError(TOPOLOGY_LOST)
            self.checkpoint = latest
        return values is not None

    def _reload_all(self, known: Checkpoint, latest: Checkpoint, same_history: bool) -> None:
        """Reload all entries. Unless `same_history` is true, a missing entry counts as lost."""
        found, counter = self._read(("HGETALL", self._hash), ("GET", self._counter))
        if self.checkpoint is not known:  # a signal handler has reloaded
            return
        entries = {key.decode(): value.decode() for key, value in map_items(found)}
        if (counter or b"") == known.counter:
            is_intact = entries == self._entries
        else:
            is_intact = same_history or self._entries.items() <= entries.items()
        if not is_intact:
            raise DriverError(TOPOLOGY_LOST)
        self._entries, self.checkpoint = entries, latest

    def _has_shrunk_to(self, size: int | None) -> bool:
        return size is not None and size < len(self._entries)

    def _update(self, values: Mapping[str, bytes | None]) -> None:
        for key, value in values.items():
            if value is None:
                self._entries.pop(key, None)
            else:
                self._entries[key] = value.decode()

    def _read(self, *commands: Command) -> list[Any]:
        """Run commands in one round trip. An optional command that is rejected returns `None`."""
        sent = [each for each in commands if each[0] not in self._rejected_commands]
        answers = self._call(self._execute, sent)
        replies = {command[0]: reply for command, reply in zip(sent, answers, strict=True)}
        failed = {name for name, each in replies.items() if isinstance(each, Exception)}
        if required := failed - OPTIONAL_COMMANDS:
            raise DriverError(f"Redis: {replies[min(required)]}")
        self._rejected_commands |= failed
        return [None if each[0] in failed else replies.get(each[0]) for each in commands]

    def _execute(self, commands: list[Command]) -> list[Any]:
        replies = self._master.pool.execute(commands)
        for reply in replies:
            if isinstance(reply, Exception) and moved_to(reply):
                raise reply
        return replies

    # -- Writing

    def add(self, key: str, value: str) -> str:
        """Add an entry unless its key exists, count the change, and return the stored value."""
        with self._lock:
            known = self.checkpoint
            *outcome, stored = self._change(self._add, known, key, value)
            self._advance(known, outcome, {key: stored})
        return str(stored.decode())

    def remove(self, keys: Sequence[str]) -> None:
        """Remove the entries with the given keys, and count the change."""
        with self._lock:
            known = self.checkpoint
            self._advance(known, self._change(self._remove, known, *keys), dict.fromkeys(keys))

    def _change(self, script: Any, known: Checkpoint, *arguments: str) -> Any:
        start = secrets.randbelow(MAX_FIRST_VERSION)
        return self._call(script, self._keys, [*self.guard(known), start, *arguments])

    def _advance(
        self, known: Checkpoint, outcome: Sequence[Any], values: Mapping[str, bytes | None]
    ) -> None:
        """Move the checkpoint past this client's own change, so that its loss is detected too."""
        was_current, counter, change = outcome
        if was_current and known.counter and self.checkpoint is known:
            self._update(values)
            self.checkpoint = Checkpoint(counter, known.change and change, known.server)
        else:
            self.catch_up()
        self._wait_for_replicas()

    def delete_unless_declared(self, entry_key: str, keys: Sequence[str]) -> None:
        """Atomically delete Redis keys unless the topology entry `entry_key` exists.

        Errors, such as a missing permission, are ignored.
        """
        with suppress(DriverError):
            self._call(
                self._client.eval, _DELETE_UNLESS, 1 + len(keys), self._hash, *keys, entry_key
            )


def _parse_changes(stream: Any) -> list[Change]:
    return [Change(entry, int(number), keys) for entry, (number, keys) in stream or ()]


def _keys_of(changes: list[Change]) -> list[str]:
    return [key for change in changes for key in msgpack.unpackb(change.packed_keys)]


def _replication_id(info: Any) -> object:
    found = re.search(rb"master_replid:(\w+)", info) if isinstance(info, bytes) else None
    return found and found[1]


def _counter_was_reset(known: Checkpoint, number: int) -> bool:
    before = int(known.counter or 0)
    return before > 0 and not before <= number < before + MAX_VERSION_GAP


def _change_was_lost(known: Checkpoint, changes: list[Change]) -> bool:
    """Return whether the checkpoint's change is missing from `changes` other than by trimming."""
    if not known.change:
        return False
    if changes and changes[0][:2] == (known.change, int(known.counter)):
        return False
    return len(changes) < MAX_CHANGES or changes[0].number <= int(known.counter)
