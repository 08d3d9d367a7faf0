"""Topology storage in a watched NATS key-value bucket. Runs in an event loop.

A topology key can be long and contain any character, so the bucket key is its SHA-256. The bucket
value is a JSON array of the topology key and value. If the server supports it, a removed entry
leaves a delete marker for one hour, which notifies the watchers.

The bucket also holds temporary keys, which are not part of the topology: see `registry` and
`expiry`. Their keys contain a dot.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import math
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from ...remote.driver import BackendFull, DriverError
from ..core.shared import import_optional
from .connection import (
    CONFIG_CONFLICT_ERRORS,
    NO_RESPONDERS,
    NO_SPACE_ERRORS,
    REQUEST_TIMEOUT,
    APIError,
    NatsConnection,
    PermissionDenied,
    parse_api_reply,
    status_of,
)
from .replicas import Replicas

MAX_BYTES_REQUIRED = 10113
"""The error code for an account that requires a size limit on each stream (nats-server,
errors.json).
"""
MAX_BUCKET_BYTES = 8 << 20
"""The bucket's size limit in bytes, for accounts that require one."""
DELETE_MARKER_TTL = 3600
"""Seconds for which the delete marker of a removed entry is kept."""
VERIFY_INTERVAL = 1.0
"""Seconds after which a publish or a pull first checks that the bucket is intact."""
WATCHER_TIMEOUT = 2.0
"""Seconds without an expected update after which the watcher is replaced.

A watcher is not replicated, and can be on any server of a cluster. nats-py needs longer than
`REQUEST_TIMEOUT` to detect the loss of that server.
"""
WATCHER_RETENTION = 5.0
"""Seconds for which the server keeps the watcher of a client that has died.

Each watcher is a consumer, and counts toward the bucket's `max_consumers`.
"""
CLOSE_TIMEOUT = 1.0
"""Seconds to wait for the deletion of the watcher, whose server may be unreachable."""
WRONG_REVISION_ERRORS = frozenset({10071, 10164})
"""The error codes for a write whose key does not have the expected revision."""
UNAVAILABLE_ERRORS = frozenset({0, 10008})
"""The error codes for a stream that does not respond, for example during a leader election."""
EXPECTED_REVISION = "Nats-Expected-Last-Subject-Sequence"
TTL = "Nats-TTL"


class TemporaryKeyError(DriverError):
    """The user's permissions or the server's version rule out temporary keys."""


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
        self._watcher: Any = None
        """The subscription to the bucket's updates."""
        self._watcher_active_at = 0.0
        """The time of the watcher's start or last update, on the event loop's clock."""
        self.changes = 0
        """A counter that is incremented on each change."""
        self.supports_ttl = False
        """Whether the server can delete a key after a time. This requires NATS 2.11."""
        self.on_temporary_key: Callable[[str, Any], None] = lambda _key, _update: None
        """Called with the key and the nats-py message for each update of a temporary key."""
        self._created = ""
        self._first_revision = 0
        """The oldest revision in the bucket at the last check."""
        self._verify_at = 0.0

    async def open(self, replicas: Replicas, max_bytes: int) -> None:
        """Create the bucket if it is missing, limited by `max_bytes`, and load its entries."""
        stream = self._wire.client.jetstream(prefix=self._wire.api_prefix)
        within = self._wire.guarded
        try:
            self._store = await within(stream.key_value(self._bucket))
        except self._errors.BucketNotFoundError:
            await self._create(stream, replicas, max_bytes)
            self._store = await within(stream.key_value(self._bucket))
        deleted = f"$JS.EVENT.ADVISORY.STREAM.DELETED.KV_{self._bucket}"
        await self._wire.subscribe_if_permitted(deleted, self._on_deleted)
        info = await self._info()
        await replicas.check_bucket(info["config"])
        state, self._created = info["state"], info["created"]
        self.supports_ttl = bool(info["config"].get("allow_msg_ttl"))
        self._last_revision = state["last_seq"]
        self._wire.disconnect_callbacks.add(self._updated.set)
        await self._watch()
        if state["messages"]:
            await within(self._wait_until_loaded())

    async def _create(self, jetstream: Any, replicas: Replicas, max_bytes: int) -> None:
        limits = {"max_bytes": min(max_bytes, MAX_BUCKET_BYTES)} if max_bytes else {}
        create = partial(jetstream.create_key_value, bucket=self._bucket, **limits)
        if (preferred := replicas.for_new_bucket()) != replicas.requested:
            with suppress(self._errors.APIError):  # too few servers, or an account limit
                await self._wire.guarded(create(replicas=preferred))
                return
        try:
            await self._wire.guarded(create(replicas=replicas.requested))
        except self._errors.BadRequestError as error:
            if error.err_code == MAX_BYTES_REQUIRED:
                text = "NATS: this account requires a size limit for each stream: set "
                raise DriverError(text + "transport_options={'max_bytes': ...}") from error
            if error.err_code not in CONFIG_CONFLICT_ERRORS:  # another client created it first
                raise

    async def _watch(self) -> None:
        """Start a watcher, which first receives each key's last revision, and stop the old one."""
        self._watcher_active_at = math.inf  # concurrent callers must not start another watcher
        # Not the library's `watchall`, which does not reveal the consumer that `close` deletes.
        subscribe = self._wire.client.jetstream(prefix=self._wire.api_prefix).subscribe(
            f"$KV.{self._bucket}.>",
            stream=f"KV_{self._bucket}",
            cb=self._on_update,
            ordered_consumer=True,
            deliver_policy="last_per_subject",
            inactive_threshold=WATCHER_RETENTION,
        )
        try:
            watcher = await self._wire.guarded(subscribe)
        finally:
            self._watcher_active_at = asyncio.get_running_loop().time()
        previous, self._watcher = self._watcher, watcher
        if previous is not None:
            await self._wire.guarded(previous.unsubscribe())

    async def close(self) -> None:
        """Delete the watcher's consumer. If that fails, the server deletes it later."""
        if self._watcher is not None and self._wire.lost is None:
            with suppress(DriverError, *self._wire.errors):
                async with asyncio.timeout(CLOSE_TIMEOUT):
                    name = (await self._watcher.consumer_info()).name
                    await self._wire.api(f"CONSUMER.DELETE.KV_{self._bucket}.{name}")

    async def _info(self) -> Any:
        info = await self._wire.api_or_none(f"STREAM.INFO.KV_{self._bucket}")
        if info is None:
            raise self._mark_lost("deleted")
        return info

    def _mark_lost(self, cause: str) -> DriverError:
        return self._wire.mark_lost(
            f"the bucket {self._bucket}, which stores the declarations, was {cause}"
        )

    async def _on_deleted(self, advisory: Any) -> None:
        self._verify_at = 0.0  # the advisory may be about a bucket in another domain

    async def _wait_until_loaded(self) -> None:
        """Wait until the watcher has received the initial entries.

        The bucket's state is checked every second, because the only entries may be delete markers
        that expire.
        """
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await self._loaded.wait()
            if self._loaded.is_set() or not (await self._info())["state"]["messages"]:
                return

    async def _on_update(self, update: Any) -> None:
        self._watcher_active_at = asyncio.get_running_loop().time()
        key, revision = update.subject.split(".", 2)[2], update.metadata.sequence.stream
        if "." in key:
            self.on_temporary_key(key, update)
        else:
            self._apply(key, revision, update.data or None)  # a delete marker has no data
        if not update.metadata.num_pending or revision >= self._last_revision:
            self._loaded.set()
        self._last_revision = max(self._last_revision, revision)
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
        self._call(self.catch_up())
        return self.changes

    async def verify(self, force: bool = False) -> None:
        """Raise `DriverError` if the bucket has lost entries, unless it was checked recently."""
        if force or asyncio.get_running_loop().time() >= self._verify_at:
            with suppress(APIError):  # the bucket has no leader, but the queues may have one
                await self.catch_up()

    async def catch_up(self) -> Any:
        """Wait until the watcher has received all updates, and return the bucket's stream info.

        Raises:
            DriverError: The bucket was deleted, purged or restored from a backup.
        """
        self._verify_at = asyncio.get_running_loop().time() + VERIFY_INTERVAL
        received = self._last_revision
        info = await self._info()
        first, last = info["state"]["first_seq"], info["state"]["last_seq"]
        if info["created"] != self._created or last < received:
            raise self._mark_lost("recreated or restored from a backup")
        await self._wait_for_revision(last)
        if first != self._first_revision:
            self._first_revision = first
            if any(self._revisions[key] < first for key in self._entries):
                raise self._mark_lost("purged")
        return info

    async def _wait_for_revision(self, last: int) -> None:
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                while self._last_revision < last:
                    waiting_since = asyncio.get_running_loop().time()
                    await self.wait_for_change(WATCHER_TIMEOUT)
                    if self._watcher_active_at < waiting_since:
                        await self._watch()
        except TimeoutError:
            raise self._wire.mark_lost(
                f"timed out waiting for updates of the bucket {self._bucket}"
            ) from None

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
        expected = 0
        for _ in range(10):
            revision = await self._write(bucket_key, data, {EXPECTED_REVISION: str(expected)})
            if revision is None:
                try:
                    entry = await self._wire.guarded(self._store.get(bucket_key))
                except self._errors.KeyNotFoundError as missing:
                    expected = missing.entry.revision if missing.entry else 0  # a delete marker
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
        headers = {"KV-Operation": "PURGE", "Nats-Rollup": "sub"}
        if self.supports_ttl:
            headers[TTL] = str(DELETE_MARKER_TTL)
        for key in keys:
            await self._write(hashlib.sha256(key.encode()).hexdigest(), b"", headers)
        await self.catch_up()

    async def put_temporary(self, key: str, data: bytes, ttl: int, if_absent: bool = False) -> bool:
        """Store a key that the server deletes after `ttl` seconds. Returns whether it was stored.

        `key` must contain a dot.

        Raises:
            TemporaryKeyError: This client cannot store temporary keys.
            BackendFull: The server, the account or the bucket is full.
        """
        if not self.supports_ttl:
            raise TemporaryKeyError(f"NATS: the bucket {self._bucket} does not allow message TTLs")
        headers = {TTL: str(ttl)} | ({EXPECTED_REVISION: "0"} if if_absent else {})
        try:
            return await self._write(key, data, headers) is not None
        except (APIError, PermissionDenied) as error:
            if isinstance(error, APIError) and error.err_code in UNAVAILABLE_ERRORS:
                raise
            raise TemporaryKeyError(str(error)) from error

    async def _write(self, key: str, data: bytes, headers: dict[str, str]) -> int | None:
        """Write a key and return its revision, or `None` if `EXPECTED_REVISION` does not match."""
        # Not the library's methods: in nats-py 2.13, they ignore the domain.
        subject = f"$KV.{self._bucket}.{key}"
        if self._wire.domain:
            subject = f"{self._wire.api_prefix}.{subject}"
        [answer] = await self._wire.request_all([(subject, data, headers)])
        if status_of(answer) == NO_RESPONDERS:
            await self.verify(force=True)
        try:
            return int(parse_api_reply(answer, f"writing to the bucket {self._bucket}")["seq"])
        except APIError as error:
            if error.err_code in NO_SPACE_ERRORS:
                raise BackendFull(str(error)) from error
            if error.err_code not in WRONG_REVISION_ERRORS:
                raise
            return None
