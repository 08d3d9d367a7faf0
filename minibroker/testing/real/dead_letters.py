"""What the queues of a real broker gave up, read from the `x-death` headers of its dead letters.

That header lists all deaths of a message, the latest first, each with how often it happened. A
message that dies again is seen again, and the deaths that it only repeats must not count twice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TypeAlias

from ...model.message import Message
from ..watching.messages import DeadMessage, QueuedMessage

ADDED = ("x-death", "x-first-death-", "x-last-death-")
"""How the headers begin that dead-lettering adds."""


@dataclass(slots=True)
class Arrival:
    """A message that a queue handed out for the first time."""

    queue: str
    message: Message


@dataclass(slots=True, frozen=True)
class _Row:
    """A row of `x-death`."""

    queue: str
    reason: str
    count: int
    time: int
    """Milliseconds since the epoch, of the first one."""
    exchange: str
    routing_key: str
    expiration: str | None


History: TypeAlias = tuple[_Row, ...]
Content: TypeAlias = tuple[bytes, str | None, str | None]
Likeness: TypeAlias = tuple[Content, History, str, str]


class Letters:
    """The dead letters that were seen in queues, each once. Not thread-safe.

    That one is redelivered does not say that it was seen before: so it comes to a quorum queue of
    RabbitMQ 4 from another one. It is new unless one like it is known to be in that queue.
    """

    def __init__(self) -> None:
        self.arrivals: list[Arrival] = []
        self._there: Counter[tuple[str, Likeness]] = Counter()
        self._published: set[Likeness] = set()

    def published(self, message: Message) -> None:
        """A client publishes a message: that is no dead letter, whatever its headers say."""
        if like := _likeness(message):
            self._published.add(like)

    def seen(self, queue: str, messages: Iterable[QueuedMessage]) -> None:
        """A queue has handed out these, all at once."""
        met: Counter[Likeness] = Counter()
        for each in messages:
            like = _likeness(each.message)
            if like is None or like in self._published:
                continue
            met[like] += 1
            if not each.redelivered or met[like] > self._there[queue, like]:
                self._there[queue, like] += 1
                self.arrivals.append(Arrival(queue, each.message))

    def gone(self, queue: str, message: Message) -> None:
        """A client has taken a message out of a queue for good."""
        like = _likeness(message)
        if like is not None and self._there[queue, like]:
            self._there[queue, like] -= 1


def _likeness(message: Message) -> Likeness | None:
    """What a dead letter can be told by; None for another message."""
    history = _history(message)
    return (_content(message), history, message.exchange, message.routing_key) if history else None


def given_up(arrivals: Iterable[Arrival], vhost: str) -> list[DeadMessage]:
    """The deaths, oldest first.

    Messages with the same body and ids are told from each other only where they came to the same
    queue after the same deaths: one that died twice and one that died once may count as one.
    """
    alike: dict[tuple[Content, str, History], list[Message]] = {}
    for arrival in arrivals:
        if history := _history(arrival.message):
            key = _content(arrival.message), arrival.queue, history
            alike.setdefault(key, []).append(arrival.message)
    deaths: dict[tuple[Content, str, str, int, int], list[DeadMessage]] = {}
    for (content, queue, history), letters in alike.items():
        ways = (queue, *(row.queue for row in history))
        for to, row in reversed(list(zip(ways, history, strict=False))):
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
    """One death; the message is as it was in that queue."""
    headers = {name: value for name, value in letter.headers.items() if not name.startswith(ADDED)}
    properties = letter.properties.replace(headers=headers or None, expiration=row.expiration)
    message = Message(row.exchange, row.routing_key, properties, letter.body)
    return DeadMessage(message, row.time, vhost, row.queue, row.reason, letter)
