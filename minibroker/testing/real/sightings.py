"""What went between the clients of one test and a real broker, so far: told by their proxy.

A dead letter tells all its deaths in its `x-death` header, the latest first, each with how often it
happened. It is seen again when it dies once more, and what is only told again must not count twice.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, TypeAlias

from ...common.real_time import monotonic
from ...model.message import Message
from ...recording.events import (
    Closed,
    Confirmed,
    Consuming,
    Delivered,
    Event,
    NotRecorded,
    Published,
    QueueDeclared,
    QueueDeleted,
    Recovered,
    Selected,
    Settled,
    Transacted,
)
from ...wire.properties import PLAIN
from ..seen import DeadMessage, QueuedMessage
from ..texts import samples
from .control import FetchedEntry, SentMessage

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


@dataclass(slots=True)
class _Channel:
    """What is open on a channel."""

    name: str
    unacked: dict[int, Delivered] = field(default_factory=dict)
    unconfirmed: dict[int, Published] = field(default_factory=dict)
    transaction: list[Event] | None = None
    """What waits for its commit; None outside of transactions."""


class ProxyRecord:
    """Takes events of one virtual host. Thread-safe."""

    def __init__(self, vhost: str) -> None:
        self.vhost = vhost
        self.published: list[SentMessage] = []
        self.arrivals: list[Arrival] = []
        """Each time that a message was handed out for the first time by a queue."""
        self.queues: dict[str, QueueDeclared | None] = {}
        """Those that clients declared or consumed, None where only the latter."""
        self.consuming: set[int] = set()
        """The numbers of connections that have consumed something."""
        self.changes = 0
        """Grows with everything that happens."""
        self._last = monotonic()
        self._channels: dict[tuple[int, int], _Channel] = {}
        self._changed = threading.Condition()

    def take(self, event: Event) -> None:
        """Take one event."""
        if event.vhost != self.vhost:
            return
        with self._changed:
            self.changes += 1
            self._last = monotonic()
            channel = self._channel(event)
            if channel.transaction is not None and isinstance(event, Published | Settled):
                channel.transaction.append(event)
            else:
                self._take(event, channel)
            self._changed.notify_all()

    def _channel(self, event: Event) -> _Channel:
        key = event.connection, event.channel
        found = self._channels.get(key)
        if found is None:
            name = f"channel {event.channel} of connection {event.connection}"
            found = self._channels[key] = _Channel(name)
        return found

    def _take(self, event: Event, channel: _Channel) -> None:
        match event:
            case Published():
                self.published.append(SentMessage(event))
                if event.number:
                    channel.unconfirmed[event.number] = event
            case Confirmed():
                _settle(channel.unconfirmed, event.number, event.multiple)
            case Delivered():
                if not event.no_ack:
                    channel.unacked[event.delivery_tag] = event
                if not event.redelivered:
                    self.arrivals.append(Arrival(event.queue, message_of(event)))
            case Settled():
                _settle(channel.unacked, event.delivery_tag, event.multiple)
            case Recovered():
                channel.unacked.clear()
            case _:
                self._take_other(event, channel)

    def _take_other(self, event: Event, channel: _Channel) -> None:
        """An event that is about no single message."""
        match event:
            case Selected(mode="tx"):
                channel.transaction = []
            case Transacted():
                held, channel.transaction = channel.transaction or [], []
                for each in held if event.outcome == "commit" else ():
                    self._take(each, channel)
            case Closed() | NotRecorded():
                self._close(event)
            case QueueDeclared() if not event.passive or event.queue not in self.queues:
                self.queues[event.queue] = event
            case QueueDeleted():
                self.queues.pop(event.queue, None)
            case Consuming():
                self.queues.setdefault(event.queue, None)
                self.consuming.add(event.connection)

    def _close(self, event: Event) -> None:
        for key in list(self._channels):
            if key[0] == event.connection and event.channel in (0, key[1]):
                del self._channels[key]

    def looked(self, queue: str, there: Iterable[QueuedMessage]) -> None:
        """Somebody looked into a queue: next time the same messages will be redelivered."""
        with self._changed:
            new = (each.message for each in there if not each.redelivered)
            self.arrivals += [Arrival(queue, message) for message in new]

    def forget(self) -> None:
        """Forget what was published and handed out so far; who holds something is known still."""
        with self._changed:
            self.published.clear()
            self.arrivals.clear()

    # -- who waits for what

    def wait(self, seconds: float) -> None:
        """Until something happens, or for so long."""
        with self._changed:
            self._changed.wait(seconds)

    def idle(self) -> float:
        """For how many seconds nothing has happened."""
        with self._changed:
            return monotonic() - self._last

    def unacked(self, queue: str) -> list[QueuedMessage]:
        """What clients hold of a queue."""
        with self._changed:
            return [
                QueuedMessage(message_of(each), FetchedEntry(each.redelivered))
                for channel in self._channels.values()
                for each in channel.unacked.values()
                if each.queue == queue
            ]

    def in_flight(self) -> list[str]:
        """Who holds what, and what has no answer yet, each in a sentence."""
        with self._changed:
            return [text for each in self._channels.values() for text in _open_on(each)]


def _settle(waiting: dict[int, Any], number: int, multiple: bool) -> None:
    """Forget one; with `multiple` all up to it, and all for 0."""
    if not multiple:
        waiting.pop(number, None)
        return
    for each in [each for each in waiting if not number or each <= number]:
        del waiting[each]


def message_of(event: Delivered) -> Message:
    """What was delivered."""
    properties = event.properties or PLAIN
    return Message(event.exchange, event.routing_key, properties, event.body or b"")


def _open_on(channel: _Channel) -> Iterator[str]:
    groups: dict[tuple[str, str], list[Delivered]] = {}
    for each in channel.unacked.values():
        groups.setdefault((each.consumer_tag, each.queue), []).append(each)
    for (tag, queue), held in groups.items():
        who = f"consumer {tag!r} on {channel.name}" if tag else channel.name
        bodies = samples([each.body for each in held])
        yield f"{who} holds {len(held)} unacked of queue {queue!r}{bodies}"
    if channel.unconfirmed:
        waiting = list(channel.unconfirmed.values())
        bodies = samples([each.body for each in waiting])
        yield f"{channel.name} waits for {len(waiting)} confirms{bodies}"
    if channel.transaction:
        yield f"{channel.name} has not committed {len(channel.transaction)} publishes and acks"
