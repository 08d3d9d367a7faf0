"""What is declared, in a collection: a document for each fact, and one that counts changes."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from typing import Any

from ..driver import DriverError
from .database import Database

VERSION = "version"


class MongoFacts:
    """The facts in one collection. `looking` is called when their version is asked for."""

    def __init__(self, database: Database, name: str, looking: Callable[[], None]) -> None:
        self._database = database
        self._ask = database.ask
        self._collection = database.collection(name)
        self._looking = looking
        self._step = (0, 0)
        """What the last `add` or `remove` has added to the version."""

    def version(self) -> object:
        """The counter of changes, and the number of facts: who is cut off does not count."""
        self._looking()
        found = self._ask(self._collection.find_one, {"_id": VERSION})
        documents = self._ask(self._collection.estimated_document_count)
        return (0, documents) if found is None else (found["changes"], documents - 1)

    def next_version(self, version: Any) -> object:
        """That after the last `add` or `remove`. A fact of another client's does not count."""
        return version[0] + self._step[0], version[1] + self._step[1]

    def load(self) -> dict[str, str]:
        """All facts."""
        found = self._database.find(self._collection, {"kind": "fact"})
        return {each["key"]: each["value"] for each in found}

    def among(self, keys: Sequence[str]) -> dict[str, str]:
        """The facts of these keys."""
        found = self._database.find(self._collection, _meant(keys))
        return {each["key"]: each["value"] for each in found}

    def add(self, key: str, value: str) -> str:
        """Insert a document; the one that is there stays."""
        self._step = (0, 0)
        document = {"_id": _digest(key), "kind": "fact", "key": key, "value": value}
        try:
            self._ask(self._collection.insert_one, document)
        except DriverError as error:
            if not isinstance(error.__cause__, self._database.errors.DuplicateKeyError):
                raise
            found = self.among([key])
            return found[key] if found else self.add(key, value)  # removed in between
        self._changed(1)
        return value

    def remove(self, keys: Sequence[str]) -> None:
        """Delete documents."""
        self._changed(-self._ask(self._collection.delete_many, _meant(keys)).deleted_count)

    def _changed(self, facts: int) -> None:
        change = {"$inc": {"changes": 1}}
        self._ask(self._collection.update_one, {"_id": VERSION}, change, upsert=True)
        self._step = (1, facts)


def _meant(keys: Sequence[str]) -> dict[str, Any]:
    return {"_id": {"$in": [_digest(key) for key in keys]}}


def _digest(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()
