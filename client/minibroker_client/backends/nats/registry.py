"""The client registry, stored in the topology bucket so that it needs no stream of its own.

A record has the key `client.<ID>` and the value `seconds=<lifetime> value=<value>`. `unregister`
writes a lifetime of 0. The server deletes each record some time after it has expired.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from datetime import datetime
from typing import Any, NamedTuple

from ...remote.driver import BackendFull, RegistryUnavailable
from .bucket import Bucket, TemporaryKeyError

KEY_PREFIX = "client."
RECORD = re.compile(r"seconds=(\d+\.\d+) value=(\w*)")
RETENTION = 60
"""Seconds for which the server keeps an expired record. A watcher that misses the bucket's last
revision cannot catch up, so this must be longer than any watcher lags.
"""


class Record(NamedTuple):
    """A client's record in the registry."""

    value: str
    expires: float
    """The expiry time on the server's clock, in seconds since the epoch."""


class Registry:
    """A `ClientRegistry` whose local copy is kept up to date by the bucket's watcher."""

    def __init__(self, bucket: Bucket, call: Callable[..., Any]) -> None:
        """Create the registry. `call` runs a coroutine in the event loop and returns its result."""
        self._bucket = bucket
        self._call = call
        self._records: dict[str, Record] = {}
        """The records by client ID, least recently written first. Used only in the event loop."""
        bucket.on_temporary_key = self._apply

    def register(self, client: str, value: str, seconds: float) -> None:
        """Create or replace a client's record, which expires `seconds` from now."""
        data = f"seconds={seconds:.3f} value={value}".encode()
        ttl = math.ceil(seconds) + RETENTION
        try:
            self._call(self._bucket.put_temporary(KEY_PREFIX + client, data, ttl))
        except (TemporaryKeyError, BackendFull) as error:
            raise RegistryUnavailable(str(error)) from error

    def unregister(self, client: str) -> None:
        """Replace a client's record with one that has expired."""
        self.register(client, "", 0)

    def load(self) -> dict[str, str]:
        """Return the value of each record that has not expired, by client ID."""
        values: dict[str, str] = self._call(self._load())
        return values

    async def _load(self) -> dict[str, str]:
        info = await self._bucket.catch_up()
        if not self._bucket.supports_ttl:
            return {}
        now = datetime.fromisoformat(info["ts"]).timestamp()
        return {client: each.value for client, each in self._records.items() if each.expires > now}

    def _apply(self, key: str, update: Any) -> None:
        if not key.startswith(KEY_PREFIX):
            return
        client, written = key.removeprefix(KEY_PREFIX), update.metadata.timestamp.timestamp()
        self._records.pop(client, None)
        found = RECORD.fullmatch(update.data.decode(errors="replace"))
        if found and (seconds := float(found[1])):
            self._records[client] = Record(found[2], written + seconds)
        # The watcher is not notified when the server deletes a record.
        while (oldest := next(iter(self._records), "")) and self._records[oldest].expires < written:
            del self._records[oldest]
