"""The client registry in MongoDB: one document per client, in a collection of its own."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ...remote.driver import ClientRegistry, DriverError, RegistryUnavailable
from .database import Database, is_denied


class MongoRegistry(ClientRegistry):
    """A registry whose collection is created by the first `register` call. Thread-safe."""

    def __init__(self, database: Database, name: str, server_time: Callable[[], int]) -> None:
        """Use the collection `name`. `server_time` returns milliseconds since the epoch."""
        self._database = database
        self._collection = database.collection(name)
        self._server_time = server_time
        self._has_registered = False

    def register(self, client: str, value: str, seconds: float) -> None:
        """Create or replace a client's record, which expires `seconds` from now."""
        now = self._server_time()
        if not self._has_registered:
            # Each new client deletes the expired records. A TTL index would need more privileges.
            self._call(self._collection.delete_many, {"until": {"$lte": now}})
            self._has_registered = True
        record = {"value": value, "until": now + int(seconds * 1000)}
        self._call(self._collection.replace_one, {"_id": client}, record, upsert=True)

    def unregister(self, client: str) -> None:
        """Remove a client's record, if it exists."""
        self._call(self._collection.delete_one, {"_id": client})

    def load(self) -> dict[str, str]:
        """Return the value of each record that has not expired, by client ID."""
        live = self._collection.find({"until": {"$gt": self._server_time()}})
        return {each["_id"]: each["value"] for each in self._call(list, live)}

    def _call(self, function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        try:
            return self._database.call(function, *arguments, **options)
        except DriverError as error:
            if is_denied(error):
                raise RegistryUnavailable(str(error)) from error
            raise
