"""What the queues of a real broker gave up, read from the `x-death` headers of its dead letters.

That header lists all deaths of a message, the latest first, each with how often it happened. A
message that dies again is seen again, and the deaths that it only repeats must not count twice.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TypeAlias

from ...model.message import Message
from ..watching.messages import DeadMessage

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


History: TypeAlias = tuple[_Row, ...]
Content: TypeAlias = tuple[bytes, str | None, str | None]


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
    deaths: dict[tuple[Content, str, str, int], list[DeadMessage]] = {}
    for (content, queue, history), letters in alike.items():
        ways = (queue, *(row.queue for row in history))
        for to, row in reversed(list(zip(ways, history, strict=False))):
            for number in range(1, row.count + 1):
                found = deaths.setdefault((content, row.queue, row.reason, number), [])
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
    )


def _death(row: _Row, letter: Message, vhost: str) -> DeadMessage:
    """One death; the message is as it was in that queue, but for an expiration."""
    headers = {name: value for name, value in letter.headers.items() if not name.startswith(ADDED)}
    properties = letter.properties.replace(headers=headers or None)
    message = Message(row.exchange, row.routing_key, properties, letter.body)
    return DeadMessage(message, row.time, vhost, row.queue, row.reason, letter)
