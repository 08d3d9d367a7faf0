"""The quorum queue: delivery counts, the delivery limit, priorities and delayed retry.

Only the behaviour visible to clients is emulated. There is no cluster, so nothing is replicated.
Source: RabbitMQ documentation, "Quorum Queues" (poison messages, priorities, delayed retry).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import ClassVar

from ...wire.lettered import Long
from ...wire.properties import Properties
from ..arguments import QueueKind
from ..arguments.checks import MAX_EXPIRY
from ..message import Message
from ..timers import Timer
from .base import BaseQueue
from .classic import Queue
from .consumers import Consumer
from .entry import Entry, MarkedEntry
from .ready import TURNS, Levels, Ready, TwoLevels

DEFAULT_PREFETCH = 2000
"""The prefetch count used for a consumer that requests no limit."""
DEFAULT_PRIORITY = 4
TOP_PRIORITY = 31


class QuorumEntry(MarkedEntry):
    """A quorum queue entry. `published` is its message without the delivery count headers."""

    __slots__ = ("acquired", "published", "released")

    published: Message
    acquired: int
    released: int
    """How many of `deliveries` were returned without counting as failed. Not persisted."""

    @property
    def failed(self) -> int:
        """The number of failed deliveries, as AMQP 1.0 counts them."""
        return self.deliveries - getattr(self, "released", 0)  # only set on requeued entries


class QuorumQueue(Queue):
    """A quorum queue."""

    __slots__ = ("_shown", "annotated", "delayed")

    kind: ClassVar[QueueKind] = "quorum"
    keeps_places: ClassVar[bool] = False
    drops_before_dealing: ClassVar[bool] = False
    looks_behind: ClassVar[bool] = True

    def _make_ready(self) -> Ready:
        self.delayed: dict[QuorumEntry, Timer] = {}
        """Requeued entries that await a delayed retry, with their timers."""
        self.annotated = 0
        """The number of entries that got a new sequence number because they were annotated."""
        self._shown: tuple[Properties, dict[str, Long], Properties] | None = None
        """The input properties, counts and result of the last call of `_with_counts`."""
        priorities = self.vhost.profile.quorum_priorities
        if priorities == "strict":
            return Levels(TOP_PRIORITY, DEFAULT_PRIORITY, self._new_fifo, back_first=True)
        return TwoLevels(self._new_fifo) if priorities == "two-levels" else super()._make_ready()

    @property
    def entered(self) -> int:
        """The number of entries added, excluding those renumbered by a requeue or annotation."""
        return super().entered - self.requeued - self.annotated

    @property
    def passed(self) -> int:
        """The number of auto-ack deliveries. Entries that await a retry are not among them."""
        return super().passed - len(self.delayed)

    def _choose_path(self) -> None:
        super()._choose_path()
        self.plain = False

    def _enter(self, message: Message) -> QuorumEntry:
        plain, ready = super()._enter(message), self.ready
        if self.waiting and type(ready) is TwoLevels and not ready.size:  # delivered immediately
            ready.turn = (ready.turn + 1) % TURNS
        return self.revive(message, plain.seq, plain.expires)

    def revive(
        self,
        message: Message,
        seq: int,
        expires: int | None,
        deliveries: int = 0,
        acquired: int = 0,
    ) -> QuorumEntry:
        """Build an entry with its delivery counts, for a new message or one loaded from the log."""
        entry = QuorumEntry(self, message, seq, expires, acquired > 0, deliveries)
        entry.published = message
        entry.acquired = acquired
        return entry

    def original(self, entry: Entry) -> Message:
        """Return an entry's message as published, without the delivery count headers."""
        return entry.published if isinstance(entry, QuorumEntry) else entry.message

    # -- Delivery

    def subscribe(self, consumer: Consumer) -> None:
        """Add a consumer, applying the default prefetch count and priority-based takeover."""
        if not consumer.no_ack and not consumer.prefetch and not consumer.credited:
            consumer.credit = consumer.full = DEFAULT_PREFETCH
        super().subscribe(consumer)
        consumers = self.consumers
        consumers.by_priority = self.vhost.profile.quorum_takeover_by_priority
        if consumers.by_priority and not consumer.active:
            consumers.make_way(consumer)
            self.pump()

    def deal(self, entry: Entry) -> None:
        """Deliver an entry to the next consumer, adding count headers to a redelivery."""
        self._count_in_headers(entry, show_none=False)
        super().deal(entry)

    def get(self) -> Entry | None:
        """Remove and return the head for `basic.get`, with its delivery count headers."""
        entry = super().get()
        if entry is not None:
            self._count_in_headers(entry, show_none=self.vhost.profile.get_shows_count_0)
        return entry

    def _count_in_headers(self, entry: Entry, show_none: bool) -> None:
        assert isinstance(entry, QuorumEntry)
        profile, deliveries = self.vhost.profile, entry.deliveries
        if not entry.acquired:
            if entry.published.deaths and profile.letters_show_rejections:
                deliveries = self._rejections(entry.published)
                entry.redelivered = deliveries > 0
            if not deliveries and not show_none:
                return
        counts = {"x-delivery-count": Long(deliveries)}
        if not profile.nack_counts_delivery:  # the two counts can then differ
            counts["x-acquired-count"] = Long(entry.acquired)
        shown = {name: count for name, count in counts.items() if count or show_none}
        if shown:
            entry.message = self._with_counts(entry.published, shown)

    def _rejections(self, letter: Message) -> int:
        """Count how often a dead letter was rejected in quorum queues. Delivery limits
        ignore this.
        """
        queues = self.vhost.queues
        return sum(
            death.count
            for death in letter.deaths
            if death.reason == "rejected" and isinstance(queues.get(death.queue), QuorumQueue)
        )

    def _with_counts(self, message: Message, counts: dict[str, Long]) -> Message:
        """Return the message with count headers, reusing the properties for similar messages."""
        last, properties = self._shown, message.properties
        if last is not None and last[0] is properties and last[1] == counts:
            return Message(message.exchange, message.routing_key, last[2], message.body)
        with_counts = message.with_headers(counts)
        self._shown = properties, counts, with_counts.properties
        return with_counts

    # -- Requeueing

    def requeue(self, entries: list[Entry], cause: str) -> None:
        """Requeue entries with updated counts, and dead-letter those over the delivery limit.

        With a delivery limit, requeued entries go ahead of all never-delivered ones. Without one,
        they do so only if the consumer was lost, and go to the tail otherwise (observed on RabbitMQ
        3.10). Entries that never reached the application go to the front and keep their counts.
        """
        seen = cause != "unseen"
        counts = seen and (cause != "nack" or self.vhost.profile.nack_counts_delivery)
        limit = self.settings.delivery_limit
        to_the_tail = limit is None and cause not in {"lost", "unseen"}
        back: list[MarkedEntry] = []
        given_up: list[Entry] = []
        for entry in entries:
            assert isinstance(entry, QuorumEntry)
            self.seq += 1  # entries are redelivered in the order they were requeued
            older = self.revive(
                entry.published,
                self.seq,
                entry.expires,
                entry.deliveries + counts,
                entry.acquired + seen,
            )
            older.released = older.deliveries - entry.failed - (seen and cause != "nack")
            delay = self._delay_of(older, cause) if seen else 0
            due = self.vhost.now() + delay if delay else None
            if self.place is not None:
                self.place.returned(entry, older, due, to_the_tail)
            if limit is not None and older.deliveries > limit:
                given_up.append(older)
            elif due is not None:
                self.hold(older, due)
            else:
                back.append(older)
        self._put_back(back, self.ready.append if to_the_tail else self.ready.put_back)
        for entry in given_up:
            self.drop(entry, "delivery_limit")

    def annotate(self, entry: Entry, message: Message) -> Entry:
        """Replace an unacked entry with one that carries an annotated message, and return it.

        The replacement is stored as a new entry, because log records are immutable.
        """
        assert isinstance(entry, QuorumEntry)
        watcher, alarm, place = self.vhost.watcher, self.vhost.broker.alarm, self.place
        if watcher is not None:
            watcher.annotated(entry, message)
        self.seq += 1
        self.annotated += 1
        new = self.revive(message, self.seq, entry.expires, entry.deliveries, entry.acquired)
        new.consumer, new.tag = entry.consumer, entry.tag
        new.released = entry.deliveries - entry.failed
        if place is not None:
            place.entered(new)
            place.handed(new)
            place.left(entry)
        if alarm is not None:
            alarm.entered(new)
            alarm.left(entry)
        return new

    def _delay_of(self, entry: Entry, cause: str) -> int:
        """Return a requeued entry's retry delay in milliseconds (delayed retry, RabbitMQ 4.3)."""
        settings = self.settings
        shortest, longest = settings.delayed_retry_min, settings.delayed_retry_max
        waits = settings.delayed_retry_type in {"all", "returned" if cause == "nack" else "failed"}
        if not waits or not shortest or not self.vhost.profile.delayed_retry:
            return 0
        delay = shortest * max(entry.deliveries, 1)
        return min(delay, shortest if longest is None else longest, MAX_EXPIRY)

    def hold(self, entry: QuorumEntry, due: int) -> None:
        """Hold a requeued entry back until `due`, in milliseconds since the epoch."""

        def release(_now: int) -> None:
            del self.delayed[entry]
            self._put_back([entry], self.ready.put_back)

        timer = self.delayed[entry] = self.vhost.timers.new(release)
        timer.set(due)

    @property
    def timed(self) -> bool:
        """Whether any entry may expire or awaits a delayed retry."""
        return self.expiring or bool(self.delayed)

    def bring_forward(self, position: int, milliseconds: int) -> None:
        """Move the expiry and retry times of entries stored before a log position earlier."""
        super().bring_forward(position, milliseconds)
        for entry, timer in self.delayed.items():
            entry.bring_forward(position, milliseconds)
            if entry.seq <= self.before and timer.when is not None:
                timer.set(timer.when - milliseconds)

    def withdraw(self, entry: Entry) -> Entry | None:
        """Remove and return a ready or delayed entry, or return None if it is neither."""
        timer = self.delayed.pop(entry, None) if isinstance(entry, QuorumEntry) else None
        if timer is None:
            return super().withdraw(entry)
        self.discarded += 1
        timer.clear()
        return entry

    def purge(self) -> int:
        """Remove all ready and delayed entries, and return their number."""
        held = len(self.delayed)
        for entry, timer in self.delayed.items():
            timer.clear()
            self.settle(entry)
        self.delayed.clear()
        self.discarded += held
        return super().purge() + held


def count_consumers(queue: BaseQueue, handed_out: Iterable[Entry]) -> int:
    """Return a quorum queue's consumer count as RabbitMQ reports it (observed).

    A cancelled consumer counts while it has unacked deliveries, and so does each unacked
    `basic.get`. Standbys for the single active consumer do not count. `unacked` is the unacked
    entries of the whole virtual host.
    """
    active = [consumer for consumer in queue.consumers.all if consumer.active]
    holders: set[object] = {(consumer.channel, consumer.tag) for consumer in active}
    # Some deliveries belong to `get` or to consumers that are no longer active.
    if queue.unacked != sum(each.full - each.credit for each in active):
        for entry in handed_out:
            if entry.queue is queue:
                consumer = entry.consumer
                holders.add(entry if consumer is None else (consumer.channel, consumer.tag))
    return len(holders)
