"""Topology storage in a watched NATS key-value bucket. Runs in an event loop.

A topology key can be long and contain any character, so the bucket key is its SHA-256. The bucket
value is a JSON array of the topology key and value. If the server supports it, a removed entry
leaves a delete marker for one hour, which notifies the watchers.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from ..driver import DriverError
from ..shared import import_optional
from .connection import REQUEST_TIMEOUT, NatsConnection

MAX_BYTES_REQUIRED = 10113
"""The error code for an account that requires a size limit on each stream (nats-server,
errors.json).
"""
MAX_BUCKET_BYTES = 8 << 20
"""The bucket's size limit in bytes, for accounts that require one."""
DELETE_MARKER_TTL = 3600
"""Seconds for which the delete marker of a removed entry is kept."""


class Bucket:
    """A topology store that keeps a local copy of the bucket up to date.

    Call `version`, `load`, `add` and `remove` from any thread except the event loop's. All other
    methods run in the loop.
    """

    def __init__(self, wire: NatsConnection, bucket: str, call: Callable[..., Any]) -> None:
        """Create the store. `call` runs a coroutine in the event loop and returns its result."""
        self._call = call
        self._wire = wire
        self._bucket = bucket
        self._errors: Any = import_optional("nats.js.errors", "nats")
        self._store: Any = None
        self._lock = threading.Lock()
        self._entries: dict[str, tuple[str, str]] = {}
        """The topology key and value for each bucket key."""
        self._revisions: dict[str, int] = {}
        self._last_revision = 0
        """The last revision that the watcher has received."""
        self._updated = asyncio.Event()
        self._loaded = asyncio.Event()
        """Set once the watcher has received all entries that existed at the start."""
        self._task: asyncio.Task[None] | None = None
        self.changes = 0
        """A counter that is incremented on each change."""

    async def open(self, replicas: int, max_bytes: int) -> None:
        """Create the bucket if it is missing, limited by `max_bytes`, and load its entries."""
        stream = self._wire.client.jetstream()
        within = self._wire.guarded
        try:
            self._store = await within(stream.key_value(self._bucket))
        except self._errors.BucketNotFoundError:
            limits = {"max_bytes": min(max_bytes, MAX_BUCKET_BYTES)} if max_bytes else {}
            made = stream.create_key_value(bucket=self._bucket, replicas=replicas, **limits)
            try:
                self._store = await within(made)
            except self._errors.BadRequestError as error:
                if error.err_code != MAX_BYTES_REQUIRED:
                    raise
                text = "NATS: this account requires a size limit for each stream: set "
                raise DriverError(text + "transport_options={'max_bytes': ...}") from error
        state = await self._state()
        self._last_revision = state["last_seq"]
        watcher = await within(self._store.watchall())
        self._wire.disconnect_callbacks.add(self._updated.set)
        self._task = asyncio.ensure_future(self._apply_updates(watcher))
        if state["messages"]:
            await within(self._wait_until_loaded())

    async def _state(self) -> Any:
        return (await self._wire.api(f"STREAM.INFO.KV_{self._bucket}"))["state"]

    async def _wait_until_loaded(self) -> None:
        """Wait until the watcher has received the initial entries.

        The library's end marker (`None`) is not used, because it can arrive while entries are still
        in transit. The bucket's state is checked every second, because the only entries may be
        delete markers that expire.
        """
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await self._loaded.wait()
            if self._loaded.is_set() or not (await self._state())["messages"]:
                return

    async def _apply_updates(self, watcher: Any) -> None:
        while True:  # not `async for`, which stops at the first None in nats-py 2.13
            if (entry := await watcher.updates(None)) is None:
                continue
            self._apply(entry.key, entry.revision, None if entry.operation else entry.value)
            if not entry.delta or entry.revision >= self._last_revision:
                self._loaded.set()
            self._last_revision = max(self._last_revision, entry.revision)
            self._updated.set()

    def _apply(self, bucket_key: str, revision: int, value: bytes | None) -> None:
        if self._revisions.get(bucket_key, 0) >= revision:
            return
        try:
            entry = None if value is None else json.loads(value)
        except ValueError:
            return  # written by another program
        with self._lock:
            if entry is None:
                self._entries.pop(bucket_key, None)
            else:
                self._entries[bucket_key] = (entry[0], entry[1])
            self._revisions[bucket_key] = revision
            self.changes += 1

    def version(self) -> object:
        """Catch up with the server, then return the change counter."""
        return self._call(self._catch_up())

    async def _catch_up(self) -> int:
        last = (await self._state())["last_seq"]
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                while self._last_revision < last:
                    self._updated.clear()
                    await self._updated.wait()
                    self._wire.ensure_open()
        except TimeoutError:
            raise self._wire.mark_lost(
                f"timed out waiting for updates of the bucket {self._bucket}"
            ) from None
        return self.changes

    async def wait_for_change(self, wait: float) -> None:
        """Wait up to `wait` seconds for an update of the bucket."""
        self._updated.clear()
        try:
            async with asyncio.timeout(wait):
                await self._updated.wait()
        except TimeoutError:
            return
        self._wire.ensure_open()

    def load(self) -> dict[str, str]:
        """Return the topology entries received so far."""
        with self._lock:
            return dict(self._entries.values())

    def add(self, key: str, value: str) -> str:
        """Add an entry unless its key exists, and return the stored value."""
        return str(self._call(self._add(key, value)))

    async def _add(self, key: str, value: str) -> str:
        bucket_key = hashlib.sha256(key.encode()).hexdigest()
        data = json.dumps([key, value], ensure_ascii=False).encode()
        for _ in range(10):
            try:
                revision = await self._wire.guarded(self._store.create(bucket_key, data))
            except self._errors.KeyWrongLastSequenceError:
                try:
                    entry = await self._wire.guarded(self._store.get(bucket_key))
                except self._errors.KeyNotFoundError:  # removed in the meantime
                    continue
                revision, data = entry.revision, entry.value
            self._apply(bucket_key, revision, data)
            stored: str = json.loads(data)[1]
            return stored
        raise DriverError(
            f"NATS: cannot store the topology entry {key}: other clients keep adding and removing "
            "it"
        )

    def remove(self, keys: Sequence[str]) -> None:
        """Remove the entries with the given keys, if they exist."""
        if keys:
            self._call(self._remove(keys))

    async def _remove(self, keys: Sequence[str]) -> None:
        for key in keys:
            bucket_key = hashlib.sha256(key.encode()).hexdigest()
            await self._wire.guarded(self._store.purge(bucket_key, msg_ttl=DELETE_MARKER_TTL))
        # `purge` does not return the new revisions, so wait for the watcher to receive them.
        await self._catch_up()
