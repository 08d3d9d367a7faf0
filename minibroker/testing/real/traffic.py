"""The traffic between one test's clients and a real broker, built from the proxy's events."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Any

from ...common.indexed_dict import IndexedDict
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
    QueuePurged,
    Recovered,
    Selected,
    Settled,
    Transacted,
)
from ...wire.fields import Table
from ...wire.properties import PLAIN
from ..formatting import samples
from ..waiting.activity import matches_any
from ..watching.messages import PublishedMessage, QueuedMessage
from .dead_letters import DeadLetterTracker
from .skips import FetchedMessage, skip


class SentMessage(PublishedMessage):
    """A published message as the proxy saw it. Reading its routing results skips the test."""

    __slots__ = ()

    def __init__(self, event: Published) -> None:
        """Wrap an event whose `at` is in milliseconds since the epoch."""
        message = _message_of(event)
        has_confirms, by = bool(event.number), _name_of_channel(event)
        super().__init__(
            message, int(event.at), event.vhost, (), False, event.mandatory, has_confirms, by
        )

    def __getattribute__(self, name: str) -> Any:
        __tracebackhide__ = True
        if name in {"queues", "refused", "unroutable"}:
            skip(f"PublishedMessage.{name}")  # a real broker does not report routing
        return super().__getattribute__(name)


@dataclass(slots=True)
class _Channel:
    """The in-flight state of one channel."""

    name: str
    unacked: dict[int, Delivered] = field(default_factory=dict)
    unconfirmed: dict[int, Published] = field(default_factory=dict)
    transaction: list[Event] | None = None
    """The uncommitted events, or `None` if the channel is not transactional."""


class Traffic:
    """The state of one virtual host, derived from the proxy's events. Thread-safe."""

    def __init__(self, vhost: str) -> None:
        self._vhost = vhost
        self.published: list[SentMessage] = []
        self.dead_letters = DeadLetterTracker()
        self.queues: dict[str, QueueDeclared | None] = {}
        """The queues that clients declared, or only consumed from (then the value is `None`)."""
        self.consuming: dict[int, list[str]] = {}
        """The queues on which each connection has started a consumer, by connection number."""
        self.changes = 0
        """A counter that is incremented for every event."""
        self.touched: Counter[str] = Counter()
        """A counter per queue, incremented for each delivery, purge and deletion."""
        self._last = monotonic()
        self._channels: IndexedDict[tuple[int, int], _Channel] = IndexedDict()
        self._changed = threading.Condition()

    def on_event(self, event: Event) -> None:
        """Update the state from one proxy event."""
        if event.vhost != self._vhost:
            return
        with self._changed:
            self.changes += 1
            self._last = monotonic()
            if isinstance(event, Delivered | QueuePurged | QueueDeleted):
                self.touched[event.queue] += 1
            key = event.connection, event.channel
            channel = self._channels.setdefault(key, _Channel(_name_of_channel(event)))
            if channel.transaction is not None and isinstance(event, Published | Settled):
                channel.transaction.append(event)
            else:
                self._apply(event, channel)
            self._changed.notify_all()

    def _apply(self, event: Event, channel: _Channel) -> None:
        match event:
            case Published():
                self.published.append(SentMessage(event))
                self.dead_letters.note_published(self.published[-1].message)
                if event.number:
                    channel.unconfirmed[event.number] = event
            case Confirmed():
                _settle(channel.unconfirmed, event.number, event.multiple)
            case Delivered():
                self._delivered(event, channel)
            case Settled():
                for each in _settle(channel.unacked, event.delivery_tag, event.multiple):
                    if not event.requeue:
                        self.dead_letters.note_removed(each.queue, _message_of(each))
            case Recovered():
                channel.unacked.clear()
            case _:
                self._apply_other(event, channel)

    def _delivered(self, event: Delivered, channel: _Channel) -> None:
        self.dead_letters.note_delivered(event.queue, [_fetched(event)])
        if event.no_ack:
            self.dead_letters.note_removed(event.queue, _message_of(event))
        else:
            channel.unacked[event.delivery_tag] = event

    def _apply_other(self, event: Event, channel: _Channel) -> None:
        """Apply an event that is not about an individual message."""
        match event:
            case Selected(mode="tx"):
                channel.transaction = []
            case Transacted():
                held, channel.transaction = channel.transaction or [], []
                for each in held if event.outcome == "commit" else ():
                    self._apply(each, channel)
            case Closed() | NotRecorded():
                self._close(event)
            case QueueDeclared() if not event.passive or event.queue not in self.queues:
                self.queues[event.queue] = event
            case QueueDeleted():
                self.queues.pop(event.queue, None)
            case Consuming():
                self.queues.setdefault(event.queue, None)
                self.consuming.setdefault(event.connection, []).append(event.queue)

    def _close(self, event: Event) -> None:
        self._channels.pop((event.connection, event.channel), None)
        if event.channel == 0:
            self._channels.remove_group(_connection_of, event.connection)

    def arguments(self, queue: str) -> Table:
        """Return the arguments that a client declared a queue with, or `{}` if none did."""
        declared = self.queues.get(queue)
        return {} if declared is None else declared.arguments

    def without_streams(self) -> list[str]:
        """Return the known queues except streams, which keep their messages after delivery."""
        return [name for name in list(self.queues) if self.queue_type(name) != "stream"]

    def queue_type(self, queue: str) -> object:
        """Return the `x-queue-type` that a client declared a queue with, or `None`."""
        return self.arguments(queue).get("x-queue-type")

    def note_peek(self, queue: str, messages: Iterable[QueuedMessage]) -> None:
        """Record the messages that a peek fetched from a queue and is about to requeue."""
        with self._changed:
            self.dead_letters.note_delivered(queue, messages)

    def clear_history(self) -> None:
        """Clear the published messages and dead letters. Unacked deliveries are still tracked."""
        with self._changed:
            self.published.clear()
            self.dead_letters = DeadLetterTracker()

    # -- In-flight state

    def wait(self, seconds: float) -> None:
        """Block until the next event, or for at most `seconds`."""
        with self._changed:
            self._changed.wait(seconds)

    def idle(self) -> float:
        """Return the number of seconds since the last event."""
        with self._changed:
            return monotonic() - self._last

    def unacked(self, queue: str) -> list[QueuedMessage]:
        """Return the messages of a queue that clients have received and not acked."""
        with self._changed:
            return [
                _fetched(each)
                for channel in self._channels.values()
                for each in channel.unacked.values()
                if each.queue == queue
            ]

    def in_flight(self, ignored: Collection[str] = ()) -> list[str]:
        """Describe the unacked, unconfirmed and uncommitted work, one sentence each.

        Deliveries from queues that match a pattern in `ignored` are omitted.
        """
        with self._changed:
            channels = self._channels.values()
            return [text for each in channels for text in _describe_in_flight(each, ignored)]


def _connection_of(key: tuple[int, int], _: _Channel) -> int:
    return key[0]


def _name_of_channel(event: Event) -> str:
    return f"channel {event.channel} of connection {event.connection}"


def _settle[T](waiting: dict[int, T], number: int, multiple: bool) -> list[T]:
    """Remove and return one entry; with `multiple`, all up to `number`, or all if it is 0."""
    up_to = takewhile(lambda each: not number or each <= number, waiting)  # sorted by tag
    numbers = list(up_to) if multiple else [number]
    return [waiting.pop(each) for each in numbers if each in waiting]


def _fetched(event: Delivered) -> FetchedMessage:
    return FetchedMessage(_message_of(event), event.redelivered)


def _message_of(event: Delivered | Published) -> Message:
    properties = event.properties or PLAIN
    return Message(event.exchange, event.routing_key, properties, event.body or b"")


def _describe_in_flight(channel: _Channel, ignored: Collection[str]) -> Iterator[str]:
    groups: dict[tuple[str, str], list[Delivered]] = {}
    for each in channel.unacked.values():
        if not matches_any(each.queue, ignored):
            groups.setdefault((each.consumer_tag, each.queue), []).append(each)
    for (tag, queue), held in groups.items():
        holder = f"consumer {tag!r} on {channel.name}" if tag else channel.name
        bodies = samples([each.body for each in held])
        yield f"{holder} holds {len(held)} unacked from queue {queue!r}{bodies}"
    if channel.unconfirmed:
        waiting = list(channel.unconfirmed.values())
        bodies = samples([each.body for each in waiting])
        yield f"{channel.name} is waiting for {len(waiting)} confirms{bodies}"
    if channel.transaction:
        yield f"{channel.name} has not committed {len(channel.transaction)} publishes and acks"
