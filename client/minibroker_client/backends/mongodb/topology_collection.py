"""Topology storage in MongoDB: one document per entry, and one that counts changes."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from typing import Any

from ...remote.driver import DriverError
from .change_history import VERSION, ChangeHistory
from .database import Database


class MongoTopology:
    """A topology store in one collection. Each `version` call first calls `on_version_check`."""

    def __init__(self, database: Database, name: str, on_version_check: Callable[[], None]) -> None:
        self._database = database
        self._call = database.call
        self._collection = database.collection(name)
        self.history = ChangeHistory(database, self._collection)
        self._on_version_check = on_version_check
        self._last_delta = (0, 0)
        """The amounts by which the last `add` or `remove` changed the two parts of the version."""

    def version(self) -> object:
        """Return the change counter and the number of entries.

        The number of entries reveals a change by a client that failed before it could increment the
        counter.
        """
        self._on_version_check()
        changes = self.history.read()
        documents = self._call(self._collection.estimated_document_count)
        return changes, documents - 1 if changes else documents

    def next_version(self, version: Any) -> object:
        """Return the version after the last `add` or `remove`.

        An `add` that found another client's entry does not change the version.
        """
        return version[0] + self._last_delta[0], version[1] + self._last_delta[1]

    def load(self) -> dict[str, str]:
        """Return all topology entries."""
        found = self._database.find(self._collection, {})
        # A loss since the last `version` call must not be mistaken for ordinary deletions.
        self.history.observe(next((each for each in found if each["_id"] == VERSION), {}))
        return {each["key"]: each["value"] for each in found if each.get("kind") == "fact"}

    def load_keys(self, keys: Sequence[str]) -> dict[str, str]:
        """Return the entries that exist for the given keys."""
        found = self._database.find(self._collection, _keys_filter(keys))
        return {each["key"]: each["value"] for each in found}

    def add(self, key: str, value: str) -> str:
        """Insert an entry unless its key exists, and return the stored value."""
        self._last_delta = (0, 0)
        document = {"_id": _digest(key), "kind": "fact", "key": key, "value": value}
        try:
            self._call(self._collection.insert_one, document)
        except DriverError as error:
            if not isinstance(error.__cause__, self._database.errors.DuplicateKeyError):
                raise
            found = self.load_keys([key])
            return found[key] if found else self.add(key, value)  # retry if it was just removed
        self._bump_version(1)
        return value

    def remove(self, keys: Sequence[str]) -> None:
        """Delete the entries with the given keys."""
        self._bump_version(
            -self._call(self._collection.delete_many, _keys_filter(keys)).deleted_count
        )

    def _bump_version(self, entries_added: int) -> None:
        self.history.record_change()
        self._last_delta = (1, entries_added)


def _keys_filter(keys: Sequence[str]) -> dict[str, Any]:
    return {"_id": {"$in": [_digest(key) for key in keys]}}


def _digest(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()
