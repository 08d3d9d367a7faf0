"""Reconstructs a real broker's dead-lettering history from `x-death` headers.

The header lists all deaths of a message, latest first, each with a count. A message that is
dead-lettered again is seen again, and the earlier deaths that its header repeats must not be
counted twice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from ...history.worker_copies import worker_copy
from ...model.message import Message
from ..watching.messages import DeadMessage, QueuedMessage

DEATH_HEADER_PREFIXES = ("x-death", "x-first-death-", "x-last-death-")
"""The prefixes of the headers that dead-lettering adds."""


@dataclass(slots=True)
class Arrival:
    """A message that a queue delivered for the first time."""

    queue: str
    message: Message


@dataclass(slots=True, frozen=True)
class _Row:
    """One entry of the `x-death` header."""

    queue: str
    reason: str
    count: int
    time: int
    """The time of the first such death, in milliseconds since the epoch."""
    exchange: str
    routing_key: str
    expiration: str | None


type History = tuple[_Row, ...]
type Content = tuple[bytes, str | None, str | None]
type Fingerprint = tuple[Content, History, str, str]


class DeadLetterTracker:
    """A record of the dead letters seen in queues, each counted once. Not thread-safe.

    The redelivered flag does not prove that a message was seen before: on RabbitMQ 4, a message
    dead-lettered from one quorum queue into another arrives with the flag set. A redelivered
    message counts as new unless an identical one is known to be in that queue.
    """

    def __init__(self) -> None:
        self.arrivals: list[Arrival] = []
        self._in_queue: Counter[tuple[str, Fingerprint]] = Counter()
        self._published: set[Fingerprint] = set()

    def note_published(self, message: Message) -> None:
        """Record a client's publish, which is a dead letter only if a `Worker` sent it as one."""
        if not _is_from_worker(message) and (fingerprint := _fingerprint(message)):
            self._published.add(fingerprint)

    def note_delivered(self, queue: str, messages: Iterable[QueuedMessage]) -> None:
        """Record messages that a queue delivered together."""
        counts: Counter[Fingerprint] = Counter()
        for each in messages:
            fingerprint = _fingerprint(each.message)
            if fingerprint is None or fingerprint in self._published:
                continue
            counts[fingerprint] += 1
            if not each.redelivered or counts[fingerprint] > self._in_queue[queue, fingerprint]:
                self._in_queue[queue, fingerprint] += 1
                self.arrivals.append(Arrival(queue, each.message))

    def note_removed(self, queue: str, message: Message) -> None:
        """Record that a client permanently removed a message from a queue."""
        fingerprint = _fingerprint(message)
        if fingerprint is not None and self._in_queue[queue, fingerprint]:
            self._in_queue[queue, fingerprint] -= 1


def _is_from_worker(message: Message) -> bool:
    copy = worker_copy(message)
    return copy is not None and copy.cause == "failed"


def _fingerprint(message: Message) -> Fingerprint | None:
    """Return a key that identifies a dead letter, or `None` for any other message."""
    history = _history(message)
    return (_content(message), history, message.exchange, message.routing_key) if history else None


def reconstruct_deaths(arrivals: Iterable[Arrival], vhost: str) -> list[DeadMessage]:
    """Return the deaths that the arrivals imply, oldest first.

    Messages with the same body and ids can be distinguished only if they reached the same queue
    with the same history. One that died twice and one that died once may be counted as one message.
    """
    groups: dict[tuple[Content, str, History], list[Message]] = {}
    for arrival in arrivals:
        if history := _history(arrival.message):
            key = _content(arrival.message), arrival.queue, history
            groups.setdefault(key, []).append(arrival.message)
    deaths: dict[tuple[Content, str, str, int, int], list[DeadMessage]] = {}
    for (content, queue, history), letters in groups.items():
        destinations = (queue, *(row.queue for row in history))
        for to, row in reversed(list(zip(destinations, history, strict=False))):
            for number in range(1, row.count + 1):
                found = deaths.setdefault((content, row.queue, row.reason, row.time, number), [])
                found += [_death(row, each, vhost) for each in letters[len(found) :]]
                for death in found[: len(letters)]:
                    if to not in death.to:
                        death.to += (to,)
    return sorted((each for found in deaths.values() for each in found), key=lambda it: it.time)


def _content(message: Message) -> Content:
    properties = message.properties
    return message.body, properties.message_id, properties.correlation_id


def _history(message: Message) -> History:
    rows = message.headers.get("x-death")
    if not isinstance(rows, Sequence) or isinstance(rows, str | bytes):
        return ()
    return tuple(_row(row) for row in rows if isinstance(row, Mapping))


def _row(row: Mapping[str, object]) -> _Row:
    count, when, keys = row.get("count"), row.get("time"), row.get("routing-keys")
    return _Row(
        str(row.get("queue", "")),
        str(row.get("reason", "")),
        int(count) if isinstance(count, int) else 1,
        round(when.timestamp() * 1000) if isinstance(when, datetime) else 0,
        str(row.get("exchange", "")),
        str(keys[0]) if isinstance(keys, list | tuple) and keys else "",
        str(row["original-expiration"]) if "original-expiration" in row else None,
    )


def _death(row: _Row, letter: Message, vhost: str) -> DeadMessage:
    """Build a `DeadMessage` from one `x-death` entry of a dead letter.

    The original exchange, routing key and expiration are restored, and the dead-letter headers are
    removed.
    """
    headers = {
        name: value
        for name, value in letter.headers.items()
        if not name.startswith(DEATH_HEADER_PREFIXES)
    }
    properties = letter.properties.replace(headers=headers or None, expiration=row.expiration)
    message = Message(row.exchange, row.routing_key, properties, letter.body)
    return DeadMessage(
        message, row.time, vhost, row.queue, row.reason, letter, by_worker=_is_from_worker(letter)
    )
