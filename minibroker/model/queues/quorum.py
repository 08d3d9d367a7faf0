"""The quorum queue: delivery counts, the delivery limit, priorities and delayed retry.

Only the behaviour visible to clients is emulated. There is no cluster, so nothing is replicated.
Source: RabbitMQ documentation, "Quorum Queues" (poison messages, priorities, delayed retry).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, ClassVar

from sortedcontainers import SortedDict

from ...wire.properties import Properties
from ...wire.typed_values import Long
from ..arguments import QueueKind, QueueSettings
from ..arguments.checks import MAX_EXPIRY
from ..message import Message
from ..timers import Timer
from .base import Limit
from .classic import EXPIRY_BATCH, Queue
from .consumers import Consumer
from .entry import Entry, ExtendedEntry
from .held import DUE_BY_REASON, HeldLetter
from .letter_counts import earlier_counts
from .ready import CYCLE_LENGTH, ReadyEntries, StrictPriorityLevels, TwoPriorityLevels

if TYPE_CHECKING:
    from ..channel import Channel

DEFAULT_PREFETCH = 2000
"""The prefetch count used for a consumer that requests no limit."""
DEFAULT_PRIORITY = 4
TOP_PRIORITY = 31
HELD_LIMIT = 4096
HELD_BYTES_LIMIT = 16 << 20
"""The number and total size of held dead letters at which a queue may pause its expiry."""


class QuorumEntry(ExtendedEntry):
    """A quorum queue entry. `published` is its message without the delivery count headers."""

    __slots__ = ("acquired", "original_seq", "published", "released")

    published: Message
    acquired: int
    original_seq: int
    """The sequence number before the first requeue. Only set on requeued entries."""
    released: int
    """How many of `deliveries` were returned without counting as failed. Not persisted."""

    @property
    def first_seq(self) -> int:
        """The sequence number that identifies the entry across requeues."""
        return getattr(self, "original_seq", self.seq)

    @property
    def failed(self) -> int:
        """The number of failed deliveries, as AMQP 1.0 counts them."""
        return self.deliveries - getattr(self, "released", 0)  # only set on requeued entries


@dataclass(slots=True, eq=False)
class Holders:
    """Counts the holders of a queue's unacked deliveries that are not its consumers.

    RabbitMQ includes them in the consumer count of `queue.declare-ok` (observed). Besides the
    active consumers, each unacked `basic.get` counts, and so does a cancelled consumer while it has
    unacked deliveries. Standbys for the single active consumer do not count.
    """

    settled_gets: int = 0
    cancelled: dict[tuple[Channel, str], int] = field(default_factory=dict)
    """The number of unacked deliveries of cancelled consumers, by channel and consumer tag."""
    reused: dict[tuple[Channel, str], Consumer] = field(default_factory=dict)
    """The current consumers that have a key in `cancelled`, and so must not count twice."""

    def count(self, queue: QuorumQueue) -> int:
        """Return the number of active consumers and other holders."""
        active = len(queue.consumers) - len(self.reused)
        if queue.consumers.single_active and queue.consumers.all:
            active = 0 if any(each.active for each in self.reused.values()) else 1
        return active + len(self.cancelled) + queue.gets - queue.get_no_ack - self.settled_gets

    def on_subscribe(self, consumer: Consumer) -> None:
        """Record a new consumer."""
        if (key := (consumer.channel, consumer.tag)) in self.cancelled:
            self.reused[key] = consumer

    def on_cancel(self, consumer: Consumer) -> None:
        """Record that a consumer is about to be cancelled."""
        key = consumer.channel, consumer.tag
        if self.reused.get(key) is consumer:
            del self.reused[key]
        if consumer.active and (unacked := consumer.max_credit - consumer.credit):
            self.add(consumer, unacked)
            consumer.channel._inspects_acks = True

    def add(self, consumer: Consumer, count: int) -> None:
        """Add `count`, which may be negative, to the deliveries that a cancelled consumer holds."""
        key = consumer.channel, consumer.tag
        self.cancelled[key] = self.cancelled.get(key, 0) + count
        if not self.cancelled[key]:
            del self.cancelled[key]
            self.reused.pop(key, None)

    def on_settle(self, entries: list[Entry]) -> None:
        """Record the settlement of `get` deliveries, or of deliveries with one consumer tag."""
        consumer = entries[0].consumer
        if consumer is None:
            self.settled_gets += len(entries)
        elif self.cancelled and (consumer.channel, consumer.tag) in self.cancelled:
            self.add(consumer, -sum(not (e.consumer and e.consumer.active) for e in entries))


class QuorumQueue(Queue):
    """A quorum queue."""

    __slots__ = (
        "_properties_cache",
        "at_least_once",
        "delayed",
        "held",
        "held_bytes",
        "holders",
        "next_warning",
        "renumbered",
        "timed_out",
    )

    kind: ClassVar[QueueKind] = "quorum"
    preserves_turns: ClassVar[bool] = False
    drops_before_dispatch: ClassVar[bool] = False
    checks_expiry_eagerly: ClassVar[bool] = True

    def _make_ready(self) -> ReadyEntries:
        self.delayed: dict[QuorumEntry, Timer] = {}
        """Requeued entries that await a delayed retry, with their timers."""
        self.held: SortedDict[int, HeldLetter] = SortedDict()
        """The dead letters that not every target has accepted yet, by sequence number."""
        self.held_bytes = 0
        self.holders = Holders()
        self.timed_out: dict[int, QuorumEntry] = {}
        """The latest entry, by `first_seq`, of each message that a late ack may still remove."""
        self.next_warning = 0
        """The earliest time of the next warning about held dead letters."""
        self._choose_strategy(self.settings)
        self.renumbered = 0
        """The number of entries that got a new sequence number when they were annotated or held."""
        self._properties_cache: tuple[Properties, dict[str, Long], Properties] | None = None
        """The input properties, counts and result of the last call of `_with_counts`."""
        priorities = self.vhost.profile.quorum_priorities
        if priorities == "strict":
            return StrictPriorityLevels(
                TOP_PRIORITY, DEFAULT_PRIORITY, self._new_fifo, requeued_first=True
            )
        return (
            TwoPriorityLevels(self._new_fifo)
            if priorities == "two-levels"
            else super()._make_ready()
        )

    @property
    def enqueued(self) -> int:
        """The number of entries added, excluding those that were only renumbered."""
        return super().enqueued - self.requeued - self.renumbered

    @property
    def delivered_auto_ack(self) -> int:
        """The number of auto-ack deliveries. Delayed and held entries are not among them."""
        return super().delivered_auto_ack - len(self.delayed) - len(self.held)

    def _new_entry(self, message: Message) -> Entry:
        ready = self.ready
        if (
            self.waiting
            and type(ready) is TwoPriorityLevels
            and not ready.size
            and not (self.has_shared_limit and self._next_consumer_blocked())
        ):
            ready.turn = (ready.turn + 1) % CYCLE_LENGTH  # it is delivered immediately
        return Queue._new_entry(self, message)

    def restore_entry(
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

    def original_message(self, entry: Entry) -> Message:
        """Return an entry's message as published, without the delivery count headers."""
        return entry.published if isinstance(entry, QuorumEntry) else entry.message

    # -- Delivery

    def subscribe(self, consumer: Consumer) -> None:
        """Add a consumer, applying the default prefetch count and priority-based takeover."""
        if not consumer.no_ack and not consumer.prefetch and not consumer.credited:
            consumer.credit = consumer.max_credit = DEFAULT_PREFETCH
        self.holders.on_subscribe(consumer)
        super().subscribe(consumer)
        consumers = self.consumers
        consumers.by_priority = self.vhost.profile.quorum_takeover_by_priority
        if consumers.by_priority and not consumer.active:
            consumers.preempt_for(consumer)
            self.dispatch()

    def detach_consumer(self, consumer: Consumer) -> None:
        """Remove a consumer, which still counts as one while it has unacked deliveries."""
        self.holders.on_cancel(consumer)
        super().detach_consumer(consumer)

    def deliver(self, entry: Entry) -> None:
        """Deliver an entry to the next consumer, adding count headers to a redelivery."""
        assert isinstance(entry, QuorumEntry)
        if entry.acquired or entry.deliveries or entry.published.deaths:
            self._add_count_headers(entry, include_zero=False)
        Queue.deliver(self, entry)

    def get(self) -> Entry | None:
        """Remove and return the head for `basic.get`, with its delivery count headers."""
        while self.held and super()._expire(self.vhost.now(), EXPIRY_BATCH):
            pass  # expiry may be paused
        entry = super().get()
        if entry is not None:
            self._add_count_headers(entry, include_zero=self.vhost.profile.get_shows_count_0)
        return entry

    def _add_count_headers(self, entry: Entry, include_zero: bool) -> None:
        assert isinstance(entry, QuorumEntry)
        profile, deliveries, acquired = self.vhost.profile, entry.deliveries, entry.acquired
        if not acquired:
            if entry.published.deaths and profile.letters_show_rejections:
                deliveries, acquired = earlier_counts(entry.published, self.vhost)
                entry.redelivered = deliveries > 0 or acquired > 0
            if not (deliveries or acquired or include_zero):
                return
        counts = {"x-delivery-count": Long(deliveries)}
        if not profile.nack_counts_delivery:  # the two counts can then differ
            counts["x-acquired-count"] = Long(acquired)
        shown = {name: count for name, count in counts.items() if count or include_zero}
        if shown:
            entry.message = self._with_counts(entry.published, shown)

    def _with_counts(self, message: Message, counts: dict[str, Long]) -> Message:
        """Return the message with count headers, reusing the properties for similar messages."""
        last, properties = self._properties_cache, message.properties
        if last is not None and last[0] is properties and last[1] == counts:
            return Message(message.exchange, message.routing_key, last[2], message.body)
        with_counts = message.with_headers(counts)
        self._properties_cache = properties, counts, with_counts.properties
        return with_counts

    # -- Requeueing

    def requeue(self, entries: list[Entry], cause: str) -> None:
        """Requeue entries with updated counts, and dead-letter those over the delivery limit.

        With a delivery limit, requeued entries go ahead of all never-delivered ones. Without one,
        they go to the tail up to RabbitMQ 4.2, unless the consumer was lost (observed). Entries
        that never reached the application go to the front and keep their counts. So do those
        of a bridge link, which are only marked as redelivered: no message causes its restart.
        """
        profile, seen = self.vhost.profile, cause not in {"unseen", "link"}
        if cause == "recover" and not profile.nack_counts_delivery:
            cause = "nack"
        counts = seen and (cause != "nack" or profile.nack_counts_delivery)
        limit = self.settings.delivery_limit
        to_the_tail = limit is None and seen and cause != "lost" and profile.quorum_requeues_to_tail
        requeued: list[ExtendedEntry] = []
        over_limit: list[Entry] = []
        for entry in entries:
            assert isinstance(entry, QuorumEntry)
            self.seq += 1  # entries are redelivered in the order they were requeued
            updated = self.restore_entry(
                entry.published,
                self.seq,
                entry.expires,
                entry.deliveries + counts,
                entry.acquired + (cause != "unseen"),
            )
            updated.original_seq = first_seq = entry.first_seq
            if first_seq in self.timed_out:
                self.timed_out[first_seq] = updated
            updated.released = updated.deliveries - entry.failed - (seen and cause != "nack")
            delay = self._retry_delay(updated, cause) if seen else 0
            due = self.vhost.now() + delay if delay else None
            self._on_renumbered(entry, updated)
            if self.store is not None:
                self.store.on_requeued(entry, updated, due, to_the_tail)
            if limit is not None and updated.deliveries > limit:
                over_limit.append(updated)
            elif due is not None:
                self.delay_retry(updated, due)
            else:
                requeued.append(updated)
        self._reinsert(requeued, self.ready.append if to_the_tail else self.ready.requeue)
        for entry in over_limit:
            self.drop(entry, "delivery_limit")

    def _on_renumbered(self, old: Entry, new: Entry) -> None:
        if self.observer is not None:
            self.observer.on_replace(old, new)
        if self.followed_ids is not None:
            self.followed_ids.on_remove(old)
            self.followed_ids.on_enqueue(new)

    def annotate(self, entry: Entry, message: Message) -> Entry:
        """Replace an unacked entry with one that carries an annotated message, and return it.

        The replacement is stored as a new entry, because log records are immutable.
        """
        assert isinstance(entry, QuorumEntry)
        alarm, store = self.vhost.broker.message_counter, self.store
        self.seq += 1
        self.renumbered += 1
        new = self.restore_entry(message, self.seq, entry.expires, entry.deliveries, entry.acquired)
        new.consumer, new.tag = entry.consumer, entry.tag
        new.released = entry.deliveries - entry.failed
        self._on_renumbered(entry, new)
        if store is not None:
            store.on_enqueue(new)
            store.on_deliver(new)
            store.on_remove(entry)
        if alarm is not None:
            alarm.on_enqueue(new)
            alarm.on_remove(entry)
        return new

    def _retry_delay(self, entry: Entry, cause: str) -> int:
        """Return a requeued entry's retry delay in milliseconds (delayed retry, RabbitMQ 4.3)."""
        settings = self.settings
        shortest, longest = settings.delayed_retry_min, settings.delayed_retry_max
        waits = settings.delayed_retry_type in {"all", "returned" if cause == "nack" else "failed"}
        if not waits or not shortest or not self.vhost.profile.delayed_retry:
            return 0
        delay = shortest * max(entry.deliveries, 1)
        return min(delay, shortest if longest is None else longest, MAX_EXPIRY)

    def delay_retry(self, entry: QuorumEntry, due: int) -> None:
        """Hold a requeued entry back until `due`, in milliseconds since the epoch."""

        def release(_now: int) -> None:
            del self.delayed[entry]
            self._reinsert([entry], self.ready.requeue)

        timer = self.delayed[entry] = self.vhost.timers.new(release)
        timer.set(due)

    @property
    def has_timed_entries(self) -> bool:
        """Whether any entry may expire or awaits a delayed retry."""
        return self.expiring or bool(self.delayed)

    def shift_times_earlier(self, position: int, milliseconds: int) -> None:
        """Move the expiry and retry times of entries stored before a log position earlier."""
        super().shift_times_earlier(position, milliseconds)
        for entry, timer in self.delayed.items():
            entry.shift_times_earlier(position, milliseconds)
            if entry.seq <= self.initial_seq and timer.when is not None:
                timer.set(timer.when - milliseconds)

    # -- At-least-once dead-lettering

    @property
    def held_count(self) -> int:
        """The number of dead letters that wait for a target."""
        return len(self.held)

    def _choose_strategy(self, settings: QueueSettings) -> None:
        has_exchange = settings.dead_letter_exchange is not None
        requested = has_exchange and settings.dead_letter_strategy == "at-least-once"
        self.at_least_once = settings.is_at_least_once
        if requested and not self.at_least_once:
            self.vhost.broker.on_warning(
                f"{self.declaration} dead-letters at most once: the at-least-once strategy "
                "requires overflow to be reject-publish"
            )

    def reconfigure(self, settings: QueueSettings) -> None:
        """Apply changed settings, also to the held dead letters."""
        if settings == self.settings:
            return
        self._choose_strategy(settings)
        if self.held and not self.at_least_once:
            self.vhost.broker.on_warning(
                f"{self.declaration} drops its held dead letters ({len(self.held)}), because "
                "at-least-once dead-lettering was turned off"
            )
        for letter in self.held.values():
            self.vhost.dead_letters.forwarder.on_stale_route(letter)
        super().reconfigure(settings)

    def count_rejection(self, entries: list[Entry]) -> None:
        """Count the last delivery of entries that `basic.reject` is about to dead-letter."""
        for entry in entries:
            assert isinstance(entry, QuorumEntry)
            entry.deliveries += 1
            entry.acquired += 1

    def drop(self, entry: Entry, reason: str) -> None:
        """Dead-letter or drop an entry that was already removed, according to the strategy."""
        assert isinstance(entry, QuorumEntry)
        if not self.at_least_once or reason not in DUE_BY_REASON:
            super().drop(entry, reason)
        elif not self.vhost.dead_letters.postpone(entry, reason):
            self.vhost.dead_letters.send_at_least_once(HeldLetter(self, entry, reason))

    def hold(self, letter: HeldLetter, cause: str) -> None:
        """Keep a dead letter, under a new sequence number that persists the order of deaths."""
        old = letter.entry
        self.seq += 1
        self.renumbered += 1
        new = self.restore_entry(old.published, self.seq, None, old.deliveries, old.acquired)
        letter.entry = new
        self._on_renumbered(old, new)
        if self.observer is not None:
            self.observer.on_hold(new, letter.reason, cause)
        if self.store is not None:
            self.store.on_requeued(old, new, DUE_BY_REASON[letter.reason], False)
        self._add_held(letter)

    def restore_held(self, letter: HeldLetter) -> None:
        """Hold a dead letter again after a restart. A timer retries it, once all is restored."""
        letter.entry.expires = None
        self.discarded -= 1
        self._add_held(letter)
        self.vhost.dead_letters.forwarder.on_stale_route(letter)
        self.vhost.dead_letters.forwarder.pause()

    def _add_held(self, letter: HeldLetter) -> None:
        self.held[letter.entry.seq] = letter
        self.held_bytes += len(letter.entry.message.body)

    def release(self, letter: HeldLetter) -> Entry:
        """Stop holding a dead letter, and return its entry for the caller to settle."""
        del self.held[letter.entry.seq]
        self.held_bytes -= len(letter.entry.message.body)
        self.discarded += 1
        self.vhost.dead_letters.forwarder.forget(letter)
        self._schedule_head_timer()  # expiry may be paused
        return letter.entry

    def _expire(self, now: int, limit: int) -> bool:
        return not (self.held and self._pauses_expiry()) and super()._expire(now, limit)

    def _pauses_expiry(self) -> bool:
        """Return whether expired entries stay ready, because held ones cannot be paged out.

        This requires a single target, so that all of them would have to wait anyway.
        """
        settings = self.settings
        has_one_target = settings.dead_letter_exchange == "" and settings.dead_letter_routing_key
        if self.store is None or not has_one_target:
            return False
        return len(self.held) >= HELD_LIMIT or self.held_bytes >= HELD_BYTES_LIMIT

    def _exceeded_limit(self, entries: int, size: int) -> Limit | None:
        """Return the limit that more messages would exceed. Held dead letters count, too."""
        if self.at_least_once:
            entries, size = entries + len(self.held), size + self.held_bytes
        return super()._exceeded_limit(entries, size)

    # -- Contents

    def withheld_entries(self) -> list[Entry]:
        """Return the entries that are neither ready nor unacked: the delayed and the held ones."""
        return [*self.delayed, *(letter.entry for letter in self.held.values())]

    def remove_entry(self, entry: Entry) -> Entry | None:
        """Remove and return a ready, delayed or held entry, or return None if it is gone."""
        if entry.seq in self.held:
            return self.release(self.held[entry.seq])
        timer = self.delayed.pop(entry, None) if isinstance(entry, QuorumEntry) else None
        if timer is None:
            return super().remove_entry(entry)
        self.discarded += 1
        timer.clear()
        return entry

    def purge_delayed(self) -> int:
        """Remove only the entries that await a delayed retry, and return their number."""
        count = len(self.delayed)
        if self.observer is not None:
            for entry in self.delayed:
                self.observer.on_move(entry, entry.published, (), False)
        self._discard_delayed()
        return count

    def _discard_delayed(self) -> None:
        for entry, timer in self.delayed.items():
            timer.clear()
            self.settle(entry)
        self.discarded += len(self.delayed)
        self.delayed.clear()

    def purge(self) -> int:
        """Remove all ready, delayed and held entries, and return their number."""
        count = len(self.delayed) + len(self.held)
        for letter in list(self.held.values()):
            self.settle(self.release(letter))
        self._discard_delayed()
        return super().purge() + count
