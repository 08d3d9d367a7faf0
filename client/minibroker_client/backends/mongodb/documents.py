"""The MongoDB document formats for messages.

In the native format, a document has named string and number fields and a binary body. `until` is 0
for a ready message. Otherwise it is the time at which the lease or delay ends.

With the option `envelope="kombu"`, the collection is shared with Kombu programs. A document then
has the envelope (`payload`), the queue name and a priority, where the lowest number comes first.
Kombu deletes a document when it takes it. This driver keeps a leased or delayed document under a
hidden queue name that Kombu never queries, until the document is deleted or gets its queue name
back. Source: observed behaviour of kombu 5.7, `kombu.transport.mongodb`.
"""

from __future__ import annotations

import math
import secrets
import threading
import time
from collections.abc import Sequence
from typing import Any

from minibroker.common.unix_time import utc_datetime

from ...remote.driver import Leased, Outgoing, QueueInfo
from ...remote.fields import PLAUSIBLE_TIMES, message_from_fields, message_to_fields
from ..core.shared import import_optional
from ..kombu.envelope import decode_envelope, encode_envelope, parse_envelope_or_raw

SortSpec = list[tuple[str, int]]
"""A sort order: field names, each with 1 for ascending."""

INTERNAL_FIELDS = frozenset(
    {"_id", "queue", "seq", "order", "until", "token", "count", "expires", "body", "fields"}
)
CLOCK_SYNC_INTERVAL = 300.0
"""Seconds after which the server's time is read again, because clocks drift."""
MAX_CLOCK_JUMP_MS = 500
"""Milliseconds that the local clock may jump (when it is set, or after a suspend)
without a resync.
"""
HIDDEN_PREFIX = "minibroker-leased:"
MAX_KOMBU_PRIORITY = 9
KOMBU_INDEX: SortSpec = [("queue", 1), ("priority", 1), ("_id", 1)]


def encode_document(outgoing: Outgoing, seq: int, highest: int, now: int) -> dict[str, Any]:
    """Encode a message as a native document. A higher priority gives a lower `order`."""
    document: dict[str, Any] = {
        "_id": secrets.token_hex(12),
        "queue": outgoing.queue,
        "seq": seq,
        "order": -min(outgoing.message.properties.priority or 0, highest),
        "until": now + outgoing.delay if outgoing.delay else 0,
        "token": "",
        "count": 0,
        "body": outgoing.message.body,
        **message_to_fields(outgoing.message),
    }
    if outgoing.expires is not None:
        document["expires"] = outgoing.expires
    return document


def decode_document(document: dict[str, Any]) -> Leased:
    """Decode a leased native document. Its `count` field includes the current delivery."""
    queue = document["queue"]
    body = document.get("body")
    fields = {
        name: value
        for name, value in document.items()
        if isinstance(value, str) and name not in INTERNAL_FIELDS
    }
    token = (document["_id"], document["token"])
    count = int(document.get("count", 1)) - 1
    if not isinstance(body, bytes):  # written by another program, possibly as a string
        body = str(body).encode()
        fields.setdefault("content_type", "text/plain")
    message = message_from_fields(fields, body, queue)
    return Leased(queue, token, message, count, _expiry_time(document))


def _expiry_time(document: dict[str, Any]) -> int | None:
    expires = document.get("expires")
    if not isinstance(expires, int | float) or not math.isfinite(expires):
        return None
    return int(expires) if "routing_key" in document or int(expires) in PLAUSIBLE_TIMES else None


class NativeFormat:
    """The native document format, with the queries that operate on it. Thread-safe."""

    expiry_field = "expires"
    """The field that `expiry_time` reads."""

    def __init__(self, clock: ServerClock) -> None:
        self.order: SortSpec = [("order", 1), ("seq", 1)]
        """The order in which messages are leased."""
        self.indexes: list[dict[str, Any]] = [
            {"name": "ready", "keys": [("queue", 1), ("until", 1), *self.order]}
        ]
        self._clock = clock
        self._max_priorities: dict[str, int] = {}
        self._seq = 0
        self._lock = threading.Lock()

    def register_queue(self, queue: QueueInfo) -> None:
        """Record the queue's maximum priority."""
        self._max_priorities.pop(queue.name, None)
        if highest := queue.arguments.get("x-max-priority"):
            self._max_priorities[queue.name] = int(highest)

    def documents(self, batch: Sequence[Outgoing]) -> list[dict[str, Any]]:
        """Build the documents to insert, with increasing sequence numbers based on the clock."""
        now = self._clock.now()
        with self._lock:
            self._seq = first = max(self._seq, time.time_ns() + self._clock.offset_ms * 1_000_000)
            self._seq += len(batch)
        return [
            encode_document(each, first + index, self._max_priorities.get(each.queue, 0), now)
            for index, each in enumerate(batch)
        ]

    def all_filter(self, queue: str) -> dict[str, Any]:
        """Return the filter for all messages of a queue."""
        return {"queue": queue}

    def published_before_now_filter(self) -> dict[str, Any]:
        """Return the filter for messages published before now, by the publishers' clocks."""
        return {"seq": {"$lt": self._clock.now() * 1_000_000}}

    def ready_filter(self, queue: str) -> dict[str, Any]:
        """Return the filter for the ready messages of a queue."""
        return {"queue": queue, "until": 0}

    def release_due(self, queue: str) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the filter and update that make messages ready after their lease or delay."""
        due = {"queue": queue, "until": {"$ne": 0, "$lte": self._clock.now()}}
        return due, {"$set": {"until": 0}}

    def recheck_filter(self, query: dict[str, Any], ids: list[Any]) -> dict[str, Any]:
        """Return the filter for the documents in `ids` that still match `query`.

        The queue name is omitted. Otherwise the server may choose that index and scan the whole
        backlog.
        """
        return {"_id": {"$in": ids}} | {name: query[name] for name in query if name != "queue"}

    def lease_fields(self, queue: str, token: str, until: int) -> dict[str, Any]:
        """Return the fields that mark a document as leased until the server time `until`."""
        return {"queue": queue, "until": until, "token": token}

    def requeue_update(self, queue: str, delay: int) -> dict[str, Any]:
        """Return the update that requeues a document after `delay` milliseconds."""
        until = self._clock.now() + delay if delay else 0
        return {"$set": {"until": until, "token": ""}}

    def decode(self, queue: str, document: dict[str, Any]) -> Leased:
        """Decode a leased document."""
        return decode_document(document)

    def expiry_time(self, document: dict[str, Any]) -> int | None:
        """Return a document's expiry time in milliseconds since the epoch, if it has one."""
        return _expiry_time(document)


class ServerClock:
    """An estimate of the server's clock, based on the last time that the server reported."""

    def __init__(self) -> None:
        self.offset_ms = 0
        """Milliseconds by which the server's clock is ahead of the local clock."""
        self._synced_at = float("-inf")
        self._epoch = 0.0
        """The wall-clock time, in milliseconds, at which the monotonic clock was 0."""

    @property
    def needs_sync(self) -> bool:
        """Whether the last sync is too old, or the local clock has jumped since then."""
        begun = time.monotonic()
        epoch = time.time_ns() / 1_000_000 - begun * 1000
        return (
            begun - self._synced_at > CLOCK_SYNC_INTERVAL
            or abs(epoch - self._epoch) > MAX_CLOCK_JUMP_MS
        )

    def sync(self, client: Any) -> None:
        """Read the server's time. If the server reports none, the clocks are assumed to agree."""
        begun = time.time_ns()
        server_time = client.admin.command("hello").get("localTime")
        ended = time.time_ns()
        if server_time is not None:
            self.offset_ms = int(server_time.timestamp() * 1000) - (begun + ended) // 2_000_000
        self._synced_at = time.monotonic()
        self._epoch = ended / 1_000_000 - self._synced_at * 1000

    def now(self) -> int:
        """Return the server's time in milliseconds since the epoch."""
        return time.time_ns() // 1_000_000 + self.offset_ms


def hidden_queue_name(queue: str) -> str:
    """Return the queue name that hides leased and delayed messages from Kombu."""
    return HIDDEN_PREFIX + queue


class KombuFormat:
    """Kombu's document format, with extra fields for leased and delayed messages."""

    expiry_field = "payload"
    """The field that `expiry_time` reads."""

    def __init__(self, clock: ServerClock) -> None:
        self.order: SortSpec = [("priority", 1), ("_id", 1)]
        self.indexes: list[dict[str, Any]] = [
            {"keys": KOMBU_INDEX},  # under its default name
            {"name": "minibroker_leasing", "keys": [("queue", 1), ("priority", 1), ("until", 1)]},
        ]
        self._clock = clock

    def register_queue(self, queue: QueueInfo) -> None:
        """Do nothing: in Kombu's format all queues have the same priority range."""

    def documents(self, batch: Sequence[Outgoing]) -> list[dict[str, Any]]:
        """Build the documents to insert in Kombu's format. `_id` determines their order."""
        return [self._document(each) for each in batch]

    def _document(self, outgoing: Outgoing) -> dict[str, Any]:
        priority = min(outgoing.message.properties.priority or 0, MAX_KOMBU_PRIORITY)
        document: dict[str, Any] = {
            "payload": encode_envelope(outgoing.message, outgoing.expires),
            "queue": outgoing.queue,
            "priority": MAX_KOMBU_PRIORITY - priority,
        }
        if outgoing.delay:
            document["queue"] = hidden_queue_name(outgoing.queue)
            document["until"] = self._clock.now() + outgoing.delay
        return document

    def all_filter(self, queue: str) -> dict[str, Any]:
        """Return the filter for all messages of a queue, under its real or its hidden name."""
        return {"queue": {"$in": [queue, hidden_queue_name(queue)]}}

    def published_before_now_filter(self) -> dict[str, Any]:
        """Return the filter for messages published before now. An `_id` starts with a timestamp."""
        now = utc_datetime(self._clock.now() // 1000)
        return {"_id": {"$lt": import_optional("bson", "mongodb").ObjectId.from_datetime(now)}}

    def ready_filter(self, queue: str) -> dict[str, Any]:
        """Return the filter for ready messages, which are also visible to Kombu."""
        return {"queue": queue}

    def release_due(self, queue: str) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the filter and update that unhide messages after their lease or delay."""
        due = {"queue": hidden_queue_name(queue), "until": {"$lte": self._clock.now()}}
        return due, {"$set": {"queue": queue, "token": ""}}

    def recheck_filter(self, query: dict[str, Any], ids: list[Any]) -> dict[str, Any]:
        """Return the filter for the documents in `ids` that still match `query`.

        The queue name stays in the filter, because leasing changes it.
        """
        return query | {"_id": {"$in": ids}}

    def lease_fields(self, queue: str, token: str, until: int) -> dict[str, Any]:
        """Return the fields that mark a document as leased and hide it from Kombu."""
        return {"queue": hidden_queue_name(queue), "until": until, "token": token}

    def requeue_update(self, queue: str, delay: int) -> dict[str, Any]:
        """Return the update that unhides a document, now or after `delay` milliseconds."""
        if delay:
            return {"$set": {"until": self._clock.now() + delay, "token": ""}}
        return {"$set": {"queue": queue, "token": ""}}

    def decode(self, queue: str, document: dict[str, Any]) -> Leased:
        """Decode a leased document as a Kombu envelope, or else as a raw message."""
        token = (document["_id"], document["token"])
        count = int(document.get("count", 1)) - 1
        return parse_envelope_or_raw(queue, token, _payload(document), count, "text/plain")

    def expiry_time(self, document: dict[str, Any]) -> int | None:
        """Return the expiry time in a document's envelope, in milliseconds since the epoch."""
        envelope = decode_envelope(_payload(document), document["queue"])
        return None if envelope is None else envelope.expires


def _payload(document: dict[str, Any]) -> str | bytes:
    payload = document.get("payload")
    return payload if isinstance(payload, (str, bytes)) else str(payload)
