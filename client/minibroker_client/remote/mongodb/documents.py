"""A message as a document of MongoDB: texts and numbers by name, and the body as bytes.

`until` is 0 in what is ready, and else the time at which its lease or delay ends.

With the option `envelope="kombu"` the collection is shared with programs that use Kombu. A document
is the envelope (`payload`), its queue, and its priority, the lowest number first. A program of
Kombu's deletes what it takes; what is leased or delayed here stays, in a queue by a name that Kombu
does not ask for, until it is deleted or gets its own name again. Source: kombu 5.7,
`kombu.transport.mongodb`, by running it.
"""

from __future__ import annotations

import math
import secrets
import threading
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from ..driver import Leased, Outgoing, QueueInfo
from ..fields import TEXTS, foreign, message_of, texts_of
from ..kombu import envelope_of, leased_of_envelope
from ..shared import needed

Fields = list[tuple[str, int]]
"""Names of fields, and 1 for ascending each."""

OURS = frozenset(
    {"_id", "queue", "seq", "order", "until", "token", "count", "expires", "body", "fields"}
)
TRUSTED = 300.0
"""Seconds after which the server is asked again, as clocks go differently."""
STEP = 500
"""Milliseconds by which this machine's clock may be set, or have gone on while it slept."""
HIDDEN = "minibroker-leased:"
HIGHEST = 9


def document_of(outgoing: Outgoing, seq: int, highest: int, now: int) -> dict[str, Any]:
    """The document of a message; `order` is lower for a higher priority."""
    document: dict[str, Any] = {
        "_id": secrets.token_hex(12),
        "queue": outgoing.queue,
        "seq": seq,
        "order": -min(outgoing.message.properties.priority or 0, highest),
        "until": now + outgoing.delay if outgoing.delay else 0,
        "token": "",
        "count": 0,
        "body": outgoing.message.body,
        **texts_of(outgoing.message),
    }
    if outgoing.expires is not None:
        document["expires"] = outgoing.expires
    return document


def leased_of(document: dict[str, Any]) -> Leased:
    """A document that was leased; `count` counts this time, too."""
    queue = document["queue"]
    body = document.get("body")
    texts = {
        name: value
        for name, value in document.items()
        if isinstance(value, str) and name not in OURS
    }
    token = (document["_id"], document["token"])
    count = int(document.get("count", 1)) - 1
    expires: Any = document.get("expires")
    is_time = isinstance(expires, int | float) and math.isfinite(expires)
    if isinstance(body, bytes):
        message = message_of(texts, body, queue)
    else:  # of another program, which may have written text
        text = body if isinstance(body, str) else str(body)
        values = {name: texts[name] for name in TEXTS if name in texts and name != "content_type"}
        message = foreign(text.encode(), queue, texts.get("content_type", "text/plain"), **values)
    return Leased(queue, token, message, count, int(expires) if is_time else None)


class OwnForm:
    """How messages lie in a collection: as this client's own documents. Thread-safe."""

    def __init__(self, clock: ServerClock) -> None:
        self.order: Fields = [("order", 1), ("seq", 1)]
        """What is taken first."""
        self.indexes: list[dict[str, Any]] = [
            {"name": "ready", "keys": [("queue", 1), ("until", 1), *self.order]}
        ]
        self._clock = clock
        self._highest: dict[str, int] = {}
        self._seq = 0
        self._lock = threading.Lock()

    def know(self, queue: QueueInfo) -> None:
        """A queue is there, or comes: remember its highest priority."""
        self._highest.pop(queue.name, None)
        if highest := queue.arguments.get("x-max-priority"):
            self._highest[queue.name] = int(highest)

    def documents(self, batch: Sequence[Outgoing]) -> list[dict[str, Any]]:
        """What is inserted for messages: with numbers that grow, those of this client's clock."""
        now = self._clock.now()
        with self._lock:
            self._seq = first = max(self._seq, time.time_ns() + self._clock.ahead * 1_000_000)
            self._seq += len(batch)
        return [
            document_of(each, first + place, self._highest.get(each.queue, 0), now)
            for place, each in enumerate(batch)
        ]

    def all(self, queue: str) -> dict[str, Any]:
        """The filter for all messages of a queue."""
        return {"queue": queue}

    def older(self) -> dict[str, Any]:
        """The filter for what was published until now, by the clocks of the publishers."""
        return {"seq": {"$lt": self._clock.now() * 1_000_000}}

    def ready(self, queue: str) -> dict[str, Any]:
        """The filter for those that may be leased."""
        return {"queue": queue, "until": 0}

    def over(self, queue: str) -> tuple[dict[str, Any], dict[str, Any]]:
        """The filter for what was leased or delayed until now, and the change that ends that."""
        over = {"queue": queue, "until": {"$ne": 0, "$lte": self._clock.now()}}
        return over, {"$set": {"until": 0}}

    def still(self, meant: dict[str, Any], ids: list[Any]) -> dict[str, Any]:
        """The filter for those that were found by another one, if they are still meant.

        With the queue in it, the server may prefer that index and go through the whole backlog.
        """
        return {"_id": {"$in": ids}} | {name: meant[name] for name in meant if name != "queue"}

    def taken(self, queue: str, token: str, until: int) -> dict[str, Any]:
        """The fields of what is leased until a time of the server's clock."""
        return {"queue": queue, "until": until, "token": token}

    def returning(self, queue: str, delay: int) -> dict[str, Any]:
        """The change that gives back, or only in so many milliseconds."""
        until = self._clock.now() + delay if delay else 0
        return {"$set": {"until": until, "token": ""}}

    def leased(self, queue: str, document: dict[str, Any]) -> Leased:
        """What a document says that was leased."""
        return leased_of(document)


class ServerClock:
    """Milliseconds since the epoch on the server, as it said when it was asked last."""

    def __init__(self) -> None:
        self.ahead = 0
        """Milliseconds that it is before this machine's."""
        self._asked = float("-inf")
        self._epoch = 0.0
        """When the monotonic clock was at 0, by the other one."""

    @property
    def is_doubtful(self) -> bool:
        """Whether the server is to be asked again."""
        begun = time.monotonic()
        epoch = time.time_ns() / 1_000_000 - begun * 1000
        return begun - self._asked > TRUSTED or abs(epoch - self._epoch) > STEP

    def ask(self, client: Any) -> None:
        """Ask the server of a client; one that does not tell counts as equal."""
        begun = time.time_ns()
        told = client.admin.command("hello").get("localTime")
        ended = time.time_ns()
        if told is not None:
            self.ahead = int(told.timestamp() * 1000) - (begun + ended) // 2_000_000
        self._asked = time.monotonic()
        self._epoch = ended / 1_000_000 - self._asked * 1000

    def now(self) -> int:
        """The time there."""
        return time.time_ns() // 1_000_000 + self.ahead


def hidden(queue: str) -> str:
    """Under which name of a queue a message lies that is leased or delayed."""
    return HIDDEN + queue


class KombuForm:
    """Kombu's documents, and what is added while they are leased or delayed."""

    def __init__(self, clock: ServerClock) -> None:
        self.order: Fields = [("priority", 1), ("_id", 1)]
        self.indexes: list[dict[str, Any]] = [
            {"keys": [("queue", 1), *self.order]},  # Kombu's own, by the name that it gives
            {"name": "minibroker_leasing", "keys": [("queue", 1), ("priority", 1), ("until", 1)]},
        ]
        self._clock = clock

    def know(self, queue: QueueInfo) -> None:
        """Nothing to know: all queues have the same priorities."""

    def documents(self, batch: Sequence[Outgoing]) -> list[dict[str, Any]]:
        """As Kombu makes them; `_id` is what orders them."""
        return [self._document(each) for each in batch]

    def _document(self, outgoing: Outgoing) -> dict[str, Any]:
        priority = min(outgoing.message.properties.priority or 0, HIGHEST)
        document: dict[str, Any] = {
            "payload": envelope_of(outgoing.message, outgoing.expires),
            "queue": outgoing.queue,
            "priority": HIGHEST - priority,
        }
        if outgoing.delay:
            document["queue"] = hidden(outgoing.queue)
            document["until"] = self._clock.now() + outgoing.delay
        return document

    def all(self, queue: str) -> dict[str, Any]:
        """By both names."""
        return {"queue": {"$in": [queue, hidden(queue)]}}

    def older(self) -> dict[str, Any]:
        """An `_id` begins with the second in which it was made."""
        now = datetime.fromtimestamp(self._clock.now() // 1000, UTC)
        return {"_id": {"$lt": needed("bson", "mongodb").ObjectId.from_datetime(now)}}

    def ready(self, queue: str) -> dict[str, Any]:
        """What Kombu would take, too."""
        return {"queue": queue}

    def over(self, queue: str) -> tuple[dict[str, Any], dict[str, Any]]:
        """The filter for what was leased or delayed until now, and the change that renames it."""
        over = {"queue": hidden(queue), "until": {"$lte": self._clock.now()}}
        return over, {"$set": {"queue": queue, "token": ""}}

    def still(self, meant: dict[str, Any], ids: list[Any]) -> dict[str, Any]:
        """The name of their queue may have changed."""
        return meant | {"_id": {"$in": ids}}

    def taken(self, queue: str, token: str, until: int) -> dict[str, Any]:
        """Out of Kombu's sight."""
        return {"queue": hidden(queue), "until": until, "token": token}

    def returning(self, queue: str, delay: int) -> dict[str, Any]:
        """Its own name again, or a time at which it gets that."""
        if delay:
            return {"$set": {"until": self._clock.now() + delay, "token": ""}}
        return {"$set": {"queue": queue, "token": ""}}

    def leased(self, queue: str, document: dict[str, Any]) -> Leased:
        """The message of its envelope, or another program's."""
        token = (document["_id"], document["token"])
        count = int(document.get("count", 1)) - 1
        payload = document.get("payload")
        text = payload if isinstance(payload, (str, bytes)) else str(payload)
        return leased_of_envelope(queue, token, text, count, "text/plain")
