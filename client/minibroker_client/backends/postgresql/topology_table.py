"""Topology storage in PostgreSQL: one row per entry, and a version in the `state` table.

The version is a change counter and a random stamp of the latest change. Statements about messages
also return it, which saves a round trip. It reveals a loss of entries: `epoch` changes if the
tables are truncated, and the table's OID if they are restored from a dump.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

from ...remote.driver import DriverError
from .database import DURABLE_COMMIT, Database, Parameter, Row, array, escape, unescape
from .readiness import MAX_POLL_INTERVAL
from .schema import Schema

STATE = "(SELECT tableoid, * FROM {schema}.state LIMIT 1) AS state"
"""Without the limit, the planner expects a thousand rows, and may compile the statement (JIT)."""
VERSION = "state.epoch # state.tableoid::bigint, state.changes, state.stamp"
"""The first columns of each statement that is passed to `PostgresTopology.run`."""
_CHANGE = "UPDATE {schema}.state SET changes = changes + 1, stamp = random() * 1e15"
ADD = f"""
WITH new AS (
    INSERT INTO {{schema}}.topology SELECT $1, $2, $3 WHERE {{same_tables}}
    ON CONFLICT DO NOTHING RETURNING 1)
{_CHANGE} WHERE EXISTS (SELECT FROM new) RETURNING {VERSION}, {DURABLE_COMMIT}"""
# The condition makes the statement lock the entries before `state`, as `ADD` does.
REMOVE = f"""
WITH gone AS (DELETE FROM {{schema}}.topology WHERE digest = ANY($1) RETURNING 1)
{_CHANGE} WHERE (SELECT count(*) FROM gone) >= 0
RETURNING {VERSION}, (SELECT coalesce(max(id), 0) FROM {{schema}}.messages), {DURABLE_COMMIT}"""
LOAD = f"SELECT {VERSION}, key, value FROM {STATE} LEFT JOIN {{schema}}.topology ON true"
FIND = "SELECT key, value FROM {schema}.topology WHERE digest = ANY($1)"


class Version(NamedTuple):
    """The version of the topology."""

    history: int
    changes: int
    stamp: int

    def continues(self, earlier: Version) -> bool:
        """Return whether this can be the same or a later state of the same tables."""
        return self == earlier or (
            self.history == earlier.history and self.changes > earlier.changes
        )


def digest(key: str) -> str:
    """Return the primary key of an entry, because an index cannot hold a long key."""
    return hashlib.sha256(escape(key).encode()).hexdigest()


class PostgresTopology:
    """A topology store in the `topology` table."""

    def __init__(self, database: Database, schema: Schema) -> None:
        self._database, self._schema = database, schema
        self.latest: Version | None = None
        """The version that the latest statement has returned."""
        self._read_at = float("-inf")
        self.applied: object = None
        """The version with which the client routes messages."""
        self._own_change: Version | None = None
        """The version that the latest `add` or `remove` has created."""
        self.last_removal: tuple[frozenset[str], int] = frozenset(), 0
        """The keys of the latest `remove`, and the highest message ID at that moment."""

    def run(self, statement: str, *parameters: Parameter) -> list[Row]:
        """Run a statement whose rows start with `VERSION`, and return the other columns."""
        with self._database.lock:  # versions must be compared in the order of their statements
            rows = self._database.run(self._schema.sql(statement), *parameters)
            self._observe(Version(*rows[0][:3]) if rows else None)
        return [row[3:] for row in rows]

    def _observe(self, version: Version | None) -> None:
        if version is None or not version.continues(self.latest or version):
            raise DriverError(
                f"PostgreSQL: the declarations in schema {self._schema.name!r} were deleted or "
                "restored from a backup: reconnect and declare them again"
            )
        self.latest, self._read_at = version, time.monotonic()

    def version(self) -> object:
        """Read the version."""
        self.run(f"SELECT {VERSION} FROM {STATE}")
        return self.latest

    def poll_version(self) -> object:
        """Return the version that a consumer's latest poll has read, or else read it."""
        is_recent = time.monotonic() - self._read_at < MAX_POLL_INTERVAL * 1.2
        return self.latest if is_recent else self.version()

    def next_version(self, version: Any) -> object:
        """Return the version after this client's last change, if no other client has written."""
        own = self._own_change
        if own is not None and own.changes == version.changes + 1:
            self.applied = version = own
        return version

    def load(self) -> dict[str, str]:
        """Return all topology entries."""
        with self._database.lock:
            rows = self.run(LOAD)
            self.applied = self.latest
        return {unescape(key): unescape(value) for key, value in rows if key is not None}

    def load_keys(self, keys: Sequence[str]) -> dict[str, str]:
        """Return the entries that exist for the given keys."""
        rows = self._database.run(self._schema.sql(FIND), array([*map(digest, keys)]))
        return {unescape(key): unescape(value) for key, value in rows}

    def add(self, key: str, value: str) -> str:
        """Insert an entry unless its key exists, and return the stored value."""
        self._own_change = None
        statement = self._schema.sql(ADD)
        while True:  # the existing entry may be removed before it is read
            with self._database.lock:
                if rows := self._database.run(statement, digest(key), escape(key), escape(value)):
                    self._own_change = Version(*rows[0][:3])
                    self._observe(self._own_change)
                    return value
            if found := self.load_keys([key]):
                return found[key]
            self.run(f"SELECT {VERSION} FROM {STATE} WHERE {{same_tables}}")  # fails if restored

    def remove(self, keys: Sequence[str]) -> None:
        """Delete the entries with the given keys."""
        with self._database.lock:
            [(last_id, _)] = self.run(REMOVE, array([*map(digest, keys)]))
            self._own_change = self.latest
        self.last_removal = frozenset(keys), last_id
