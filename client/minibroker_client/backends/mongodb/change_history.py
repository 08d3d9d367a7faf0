"""The topology's change counter, and detection of a dropped or restored database.

The counter alone cannot reveal a rollback, because other clients may have raised it again before
this client reads it. The version document therefore has these fields:

- `changes`: the number of topology changes.
- `stamps`: a random number for each of the latest changes. A client remembers the last stamp that
  it has read. If that stamp disappears too early, the database was restored from a backup.
- `stamped`: the number of changes that have a stamp.
- `epoch`: a random number that is set when the document is created. It reveals a dropped database
  after any number of changes.

A stored document may have only `changes`. Its next change adds the stamps, and the missing `epoch`
differs from that of any new document.
"""

from __future__ import annotations

import secrets
from typing import Any

from ...remote.driver import DriverError
from .database import Database

VERSION = "version"
"""The `_id` of the version document."""
MAX_STAMPS = 256


class ChangeHistory:
    """The version document of a topology collection. Only one thread at a time may use it.

    Once the history that this client has read is lost, every method raises `DriverError`.
    """

    def __init__(self, database: Database, collection: Any) -> None:
        self._call = database.call
        self._collection = collection
        self._last_seen: dict[str, Any] = {}
        self._is_lost = False

    def read(self) -> int:
        """Read and check the version document, and return the number of changes."""
        document = self._call(self._collection.find_one, {"_id": VERSION}) or {}
        self.observe(document)
        return int(document.get("changes", 0))

    def record_change(self) -> None:
        """Count and stamp a change that this client has made."""
        change = {
            "$inc": {"changes": 1, "stamped": 1},
            "$push": {"stamps": {"$each": [_random()], "$slice": -MAX_STAMPS}},
            "$setOnInsert": {"epoch": _random()},
        }
        update, query = self._collection.find_one_and_update, {"_id": VERSION}
        self.observe(self._call(update, query, change, upsert=True, return_document=True))

    def observe(self, document: dict[str, Any]) -> None:
        """Check and remember a version document. Pass an empty dict if there is none."""
        self._is_lost = self._is_lost or not _continues(document, self._last_seen)
        if self._is_lost:
            raise DriverError(
                f"MongoDB: the declarations in {self._collection.full_name!r} were dropped or "
                "restored from a backup: reconnect and declare them again"
            )
        self._last_seen = document


def _continues(current: dict[str, Any], earlier: dict[str, Any]) -> bool:
    """Return whether the version document `current` can be a later state of `earlier`."""
    if current.get("changes", 0) < earlier.get("changes", 0):
        return False
    if earlier and current.get("epoch") != earlier.get("epoch"):
        return False
    if "stamps" not in earlier or current.get("stamped", 0) - earlier["stamped"] >= MAX_STAMPS:
        return True
    return earlier["stamps"][-1] in current.get("stamps", ())


def _random() -> int:
    return secrets.randbits(53)  # survives a backup tool that converts numbers to floats
