"""The classic queue: dispatch to consumers, length limits, TTLs and priorities.

Invariant: between calls, either no consumer is waiting or no entry is ready, unless work is
deferred or a global prefetch limit is reached. A queue calls into its virtual host only in that
state. Source: RabbitMQ documentation, "Time-To-Live", "Queue Length Limit" and "Priority Queue
Support".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, ClassVar

from ...errors import InternalError
from ..arguments import QueueDeclaration, QueueKind, QueueSettings
from ..message import Message
from ..timers import Timer
from .base import HAS_ROOM, BaseQueue, Limit, Verdict
from .consumers import BACKLOG_SEEN, Consumer
from .deferred import DeferredWork
from .entry import Entry, ExtendedEntry
from .letter_counts import RedeliveredLetter, earlier_counts
from .paged import PagedFifo, PageOrEntry
from .ready import Fifo, PriorityLevels, ReadyEntries, StrictPriorityLevels
from .store import AbstractQueueStore

if TYPE_CHECKING:
    from ..connection import Connection
    from ..vhost import VHost
    from .held import HeldLetter

EXPIRY_BATCH = 1024
"""Maximum entries expired per batch, so that a paged backlog is never loaded all at once."""


class Queue(BaseQueue):
    """A classic queue."""

    __slots__ = (
        "deferred",
        "dispatches_in_batches",
        "fast_path",
        "has_shared_limit",
        "head_timer",
        "is_awaited",
        "is_plain",
        "ready",
        "ready_bytes",
        "tracks_bytes",
    )

    kind: ClassVar[QueueKind] = "classic"
    preserves_turns: ClassVar[bool] = True
    drops_before_dispatch: ClassVar[bool] = True
    """Whether a requeue into a full queue applies length limits before serving consumers."""

    checks_expiry_eagerly: ClassVar[bool] = False
    """Whether expiry is checked on every arrival and delivery, because a priority may have moved an
    entry to the head. RabbitMQ's classic queues do not check (`rabbit_amqqueue_process`).
    """

    def __init__(
        self,
        declaration: QueueDeclaration,
        settings: QueueSettings,
        vhost: VHost,
        owner: Connection | None = None,
        store: AbstractQueueStore | None = None,
        ready: ReadyEntries | None = None,
    ) -> None:
        """Create a queue, empty unless `ready` supplies existing entries."""
        self.head_timer: Timer | None = None
        """The timer that checks the head for expiry."""
        self.ready_bytes = 0
        """The total size of the ready bodies, maintained only while a byte limit applies."""
        self.tracks_bytes = False
        """Whether `ready_bytes` is maintained."""
        self.fast_path = False
        """Whether `push` may use the fast path, because no limit or deferred work applies."""
        self.is_plain = False
        """Whether a message without its own TTL gets a plain `Entry`."""
        self.has_shared_limit = False
        """Whether the limit of a consumer's channel or connection is checked before delivery."""
        self.is_awaited = False
        """Whether held dead letters wait for room here. They get it before any publisher."""
        self.dispatches_in_batches = False
        """Whether `has_shared_limit` or `is_awaited` is set, as one test for the hot path."""
        self.deferred: DeferredWork | None = None
        """Deferred work at the head. While it is pending, consumers may wait despite
        ready entries.
        """
        super().__init__(declaration, settings, vhost, owner, store)
        self.ready: ReadyEntries = self._make_ready() if ready is None else ready
        self._update_fast_path()

    @property
    def requeued_ready(self) -> int:
        """The number of ready entries that were delivered before."""
        return self.ready.requeued_count

    def _update_fast_path(self) -> None:
        """Recompute which per-message checks the current settings require."""
        settings = self.settings
        tracks_bytes = settings.max_length_bytes is not None
        limited = settings.max_length is not None or tracks_bytes
        self.fast_path = not (limited or self.deferred is not None or self.has_shared_limit)
        self.is_plain = settings.message_ttl is None and self.kind == "classic"
        self.dispatches_in_batches = self.has_shared_limit or self.is_awaited
        if tracks_bytes and not self.tracks_bytes:
            self.ready_bytes = self._count_ready_bytes()
        self.tracks_bytes = tracks_bytes

    def _count_ready_bytes(self) -> int:
        from .body_sizes import ready_sizes  # noqa: PLC0415 -- most programs have no byte limit

        return ready_sizes(self.ready).total

    def _make_ready(self) -> ReadyEntries:
        top = self.settings.max_priority
        return self._new_fifo() if top is None else PriorityLevels(top, 0, self._new_fifo)

    def _new_fifo(self) -> Fifo:
        return Fifo() if self.store is None else PagedFifo(self.store)

    @property
    def message_count(self) -> int:
        """The number of ready entries."""
        return len(self.ready)

    def count_after_get(self, entry: Entry) -> int:
        """Return `message_count`, without the cost of the property and of `len`."""
        return self.ready.__len__()

    # -- Enqueueing

    def push(self, message: Message) -> bool:
        """Add a message. Returns False if the queue rejects it, so the publisher gets a nack."""
        if not self.fast_path:
            return self._push_slow_path(message)
        if self.is_plain and message.ttl is None:
            self.seq = seq = self.seq + 1
            entry = Entry(self, message, seq)
        else:
            entry = self._new_entry(message)
        if self.listener is not None:
            self.listener.on_enqueue(entry)
        if self.observer is not None:
            self.observer.on_enqueue(entry)
        if self.waiting:
            self.deliver(entry)
        else:
            self.ready.append(entry)
            if self.expiring and (self.checks_expiry_eagerly or len(self.ready) == 1):
                self._expire(self.vhost.now(), self.vhost.work_batch_size)
        return True

    def push_admitted(self, message: Message) -> None:
        """Add an at-least-once dead letter, for which the caller has found room."""
        self._push_slow_path(message, admitted=True)

    def _push_slow_path(self, message: Message, admitted: bool = False) -> bool:
        # Most queues use drop-head; checking that first saves a call per message.
        may_reject = self.settings.overflow != "drop-head" and not admitted
        if may_reject and not self.verdict(len(message.body)).accepts:
            if self.observer is not None:
                self.observer.on_overflow_reject(message)
            dead_letters = self.settings.overflow == "reject-publish-dlx"
            if dead_letters and self.settings.dead_letter_exchange is not None:
                self.vhost.dead_letters.send(self, message, "maxlen")
            return False
        entry = self._new_entry(message)
        if self.listener is not None:
            self.listener.on_enqueue(entry)
        if self.observer is not None:
            self.observer.on_enqueue(entry)
        if self.waiting and not self.ready and not self._next_consumer_blocked():
            self.deliver(entry)
            return True
        self.ready.append(entry)
        if self.tracks_bytes:
            self.ready_bytes += len(message.body)
        dropped = self._take_overflow()
        for overflowed in dropped:
            self.drop(overflowed, "maxlen")
        if self.expiring and (dropped or self.checks_expiry_eagerly or len(self.ready) == 1):
            self._expire(self.vhost.now(), self.vhost.work_batch_size)
        return True

    def verdict(self, size: int, letter: HeldLetter | None = None) -> Verdict:
        """Return whether the queue would accept a body of `size` bytes now; see `BaseQueue`."""
        entries = 1
        if letter is not None and letter.source is self:
            # Its held letters must not use up the room that they wait for.
            entries, size = 1 - len(letter.source.held), size - letter.source.held_bytes
        limit = self._exceeded_limit(entries, size)
        if limit is None and self.is_awaited and letter is None:
            limit = "held-dead-letters"
        return HAS_ROOM if limit is None else Verdict(self.settings.overflow == "drop-head", limit)

    def has_room(self, entries: int, size: int) -> bool:
        """Return whether `entries` more messages of `size` total bytes fit the length limits."""
        return self._exceeded_limit(entries, size) is None

    def set_awaited(self, is_awaited: bool) -> None:
        """Set whether held dead letters wait for room in this queue."""
        self.is_awaited = is_awaited
        self._update_fast_path()

    def _offer_room(self) -> None:
        if not self.deleted:
            self.vhost.dead_letters.forwarder.on_room(self)
            self.vhost.dead_letters.flush()

    def _new_entry(self, message: Message) -> Entry:
        """Create an entry that expires after the lower of the queue's and the message's TTL."""
        self.seq = seq = self.seq + 1
        ttl = self.settings.message_ttl
        if message.ttl is not None:
            ttl = message.ttl if ttl is None else min(ttl, message.ttl)
        if ttl is None:
            return self.restore_entry(message, seq, None)
        self.expiring = True
        return self.restore_entry(message, seq, self.vhost.now() + ttl)

    def requeue(self, entries: list[Entry], cause: str) -> None:
        """Requeue delivered entries at their original positions, marked as redelivered."""
        self._reinsert(
            [
                ExtendedEntry(self, entry.message, entry.seq, entry.expires, redelivered=True)
                for entry in entries
            ],
            self.ready.requeue,
        )

    def _reinsert(self, entries: list[ExtendedEntry], put: Callable[[Entry], None]) -> None:
        for entry in entries:
            put(entry)
            if self.tracks_bytes:
                self.ready_bytes += len(entry.message.body)
            if entry.expires is not None:
                self.expiring = True
        dropped = self._take_overflow() if self.drops_before_dispatch else []
        if self.expiring:
            self._schedule_head_timer()
        self.dispatch()
        for overflowed in dropped:
            self.drop(overflowed, "maxlen")
        self._apply_limits()

    # -- Delivery

    def dispatch(self, resumed: Consumer | None = None) -> None:
        """Deliver ready entries in order to the waiting consumers, round-robin."""
        waiting, ready = self.waiting, self.ready
        if resumed is not None:
            if self.consumers.has_rotation:
                self.consumers.resume((resumed,))
            else:  # `Consumers.resume`, inlined: with prefetch 1 this runs for every ack
                resumed.paused = False
                waiting.append(resumed)
        if (
            self.expiring
            or self.deferred
            or self.dispatches_in_batches
            or (resumed is None and len(ready) > self.vhost.work_batch_size)
        ):
            self.dispatch_batch()
            return
        try:
            while waiting:
                entry = ready.take()
                if entry is None:
                    break
                if self.tracks_bytes:
                    self.ready_bytes -= len(entry.message.body)
                self.deliver(entry)
        except InternalError as error:
            self.defer(error)

    def dispatch_batch(self) -> None:
        """Dispatch one batch with expiry and global prefetch checks, and defer the remainder.

        Expired entries are dead-lettered after the deliveries.
        """
        now = self.vhost.now()
        check_expiry = self._must_check_head(now) or (self.expiring and self._serves_worker())
        budget = self.vhost.work_batch_size
        expired: list[Entry] = []
        try:
            while self.waiting and budget:
                is_blocked = self.has_shared_limit and self.ready and self._next_consumer_blocked()
                if is_blocked or (entry := self._take()) is None:
                    break
                budget -= 1
                if check_expiry and entry.expires is not None and entry.expires <= now:
                    expired.append(entry)
                    continue
                self.deliver(entry)
                check_expiry = True
        except InternalError as error:
            self.defer(error)
        if not budget and self.waiting and self.ready:
            self.defer()
        self._schedule_head_timer()
        for entry in expired:
            self.drop(entry, "expired")
        if check_expiry and self.expiring:
            self._expire(now, self.vhost.work_batch_size)
        if self.is_awaited:
            self._offer_room()

    def _serves_worker(self) -> bool:
        """Return whether the next consumer uses `jobs.qos`, and so must get no expired entry."""
        return bool(self.waiting) and self.waiting[0].channel.connection._prefetch is not None

    def _next_consumer_blocked(self) -> bool:
        """Return whether the limits of channels or connections keep the next entry in the queue."""
        if not self.has_shared_limit:
            return False
        while self.waiting:
            consumer = self.waiting[0]
            shared = consumer.channel.connection._prefetch
            if shared is None or not shared.pause_if_blocked(consumer):
                return consumer.channel.global_prefetch.block_if_reached(consumer)
        return True

    def on_shared_limit_change(self) -> None:
        """Recompute whether any consumer is under the limit of its channel or connection."""
        consumers = self.consumers.all
        self.has_shared_limit = any(each.channel._has_shared_limit for each in consumers)
        self._update_fast_path()

    def _must_check_head(self, now: int) -> bool:
        """Return whether to check the head for expiry before delivery; see
        `checks_expiry_eagerly`.
        """
        if self.checks_expiry_eagerly or self.deferred is not None:
            return True
        due = None if self.head_timer is None else self.head_timer.when
        return due is not None and due <= now

    def get(self) -> Entry | None:
        """Remove and return the head for `basic.get`, or return None if no entry is ready.

        Raises `InternalError` if the log cannot be read. No entry is lost in that case.
        """
        now = self.vhost.now() if self.expiring else 0
        if self.expiring and self._must_check_head(now):
            while self._expire(now, EXPIRY_BATCH):
                pass
        entry = self._take()
        if self.expiring:
            self._schedule_head_timer()
        if self.is_awaited:
            self._offer_room()
        return entry

    @property
    def head_may_be_expired(self) -> bool:
        """Whether the entry at the head may have expired."""
        return self.expiring and self._must_check_head(self.vhost.now())

    def expire_head(self) -> bool:
        """Drop a batch of expired entries from the head. Returns whether more may remain."""
        return self.expiring and self._expire(self.vhost.now(), self.vhost.work_batch_size)

    def _take(self, chosen: Entry | None = None) -> Entry | None:
        entry = self.ready.take() if chosen is None else self.ready.remove(chosen)
        if entry is not None:
            self.saturated_at_seq = (
                BACKLOG_SEEN  # the entry was ready, so no consumer could receive it
            )
            if self.tracks_bytes:
                self.ready_bytes -= len(entry.message.body)
        return entry

    def remove_entry(self, entry: Entry) -> Entry | None:
        """Remove and return a ready entry, or return None if it is gone."""
        found = self.ready.remove(entry)
        if found is None:
            return None
        self.discarded += 1
        self.saturated_at_seq = BACKLOG_SEEN
        if self.tracks_bytes:
            self.ready_bytes -= len(entry.message.body)
        self._schedule_head_timer()
        self.vhost.dead_letters.forwarder.on_room(self)
        return found

    def purge(self) -> int:
        """Remove all ready entries without dead-lettering them, and return their number."""
        if self.observer is not None:
            self.observer.on_purge()
        count = len(self.ready)
        self.discarded += count
        if count:
            self.saturated_at_seq = BACKLOG_SEEN
        held = self.ready.clear()
        self.ready_bytes = 0
        if self.followed_ids is not None:  # the listener is not notified of paged entries
            self.followed_ids.restart()
        if self.listener is not None:
            for entry in held:
                self.listener.on_remove(entry)
        self._schedule_head_timer()
        self._clear_deferred()
        count += self.vhost.dead_letters.purge_postponed(self)
        self._offer_room()
        return count

    # -- Deferred work

    def defer(self, error: InternalError | None = None) -> None:
        """Schedule the remaining work at the head, after a full batch or a read `error`.

        Until it runs, consumers may wait although entries are ready, and new messages are queued
        behind those entries.
        """
        if self.deferred is None:
            self.deferred = DeferredWork(self.vhost, self._on_deferred_timer)
            self.fast_path = False
        self.deferred.schedule(error)

    def run_deferred(self) -> bool:
        """Run one batch of deferred work. Returns whether more remains."""
        deferred = self.deferred
        if deferred is None:
            return False
        deferred.clear()
        self._update_fast_path()
        self._apply_limits()
        self.dispatch_batch()
        if deferred.is_scheduled:
            return deferred.error is None
        self._clear_deferred()
        return False

    def _on_deferred_timer(self, _: int) -> None:
        """Run deferred work. Raises `InternalError` the first time the log cannot be read."""
        self.run_deferred()
        if self.deferred is not None:
            self.deferred.raise_error_once()

    def _clear_deferred(self) -> None:
        if self.deferred is not None:
            self.deferred.clear()
            self.deferred = None
            self._update_fast_path()

    # -- Length limits and expiry

    def _apply_limits(self) -> None:
        """Drop entries that exceed the length limits, then entries that have expired."""
        for entry in self._take_overflow():
            self.drop(entry, "maxlen")
        if self.expiring:
            self._expire(self.vhost.now(), self.vhost.work_batch_size)

    def _take_overflow(self) -> list[Entry]:
        """Remove and return a batch of entries from the head that exceed the length limits."""
        taken: list[Entry] = []
        if self.settings.overflow != "drop-head":
            return taken
        try:
            while self.ready and self._exceeded_limit(0, 0):
                if len(taken) >= self.vhost.work_batch_size:
                    self.defer()
                    break
                entry = self._take()
                assert entry is not None
                taken.append(entry)
        except InternalError as error:
            self.defer(error)
        return taken

    def _exceeded_limit(self, entries: int, size: int) -> Limit | None:
        """Return the limit that `entries` more messages of `size` total bytes would exceed.

        Only ready entries and their bodies count.
        """
        settings = self.settings
        if settings.max_length is not None and len(self.ready) + entries > settings.max_length:
            return "max-length"
        limit = settings.max_length_bytes
        if limit is not None and self.ready_bytes + size > limit:
            return "max-length-bytes"
        return None

    def _schedule_head_timer(self) -> None:
        """Set the timer to the head's expiry time. Classic queues expire entries only
        at the head.
        """
        if not self.expiring:
            return
        ready = self.ready
        try:
            head = ready.next_to_expire() if type(ready) is StrictPriorityLevels else ready.head()
        except InternalError as error:
            self.defer(error)
            return
        if head is None:
            self.expiring = False
        if head is None or head.expires is None:
            if self.head_timer is not None:
                self.head_timer.clear()
            return
        if self.head_timer is None:
            self.head_timer = self.vhost.timers.new(self._on_head_timer)
        if self.head_timer.when != head.expires:
            self.head_timer.set(head.expires)

    def _on_head_timer(self, now: int) -> None:
        """Expire one batch. If more entries have expired, the timer is due again immediately."""
        self._expire(now, min(EXPIRY_BATCH, self.vhost.work_batch_size))
        if self.deferred is not None:
            self.deferred.raise_error_once()

    def _expire(self, now: int, limit: int) -> bool:
        """Drop up to `limit` expired entries from the head. Returns whether more may remain."""
        expired: list[Entry] = []
        levels = self.ready if type(self.ready) is StrictPriorityLevels else None
        first = self.ready.head if levels is None else levels.next_to_expire
        try:
            while len(expired) < limit and (head := first()) is not None:
                if head.expires is None or head.expires > now:
                    break
                self._take(None if levels is None else head)
                expired.append(head)
        except InternalError as error:
            self.defer(error)
        self._schedule_head_timer()
        for entry in expired:
            self.drop(entry, "expired")
        if expired and self.is_awaited:
            self._offer_room()
        return len(expired) == limit

    def reconfigure(self, settings: QueueSettings) -> None:
        """Apply changed settings: length limits immediately, and a TTL to new messages only."""
        if settings == self.settings:
            return
        before, self.settings = self.settings, settings
        self._update_fast_path()
        if before.expires != settings.expires:
            self.touch()
        self._apply_limits()
        self.vhost.dead_letters.forwarder.on_change(("queue", self.name))
        self._offer_room()

    # -- Paging and recovery

    def page_out(self, written: int) -> bool:
        """Page out part of the backlog behind the head. Returns whether more remains to be done."""
        return self.ready.page_out(written)

    @property
    def has_timed_entries(self) -> bool:
        """Whether any entry may have an expiry time."""
        return self.expiring

    def shift_times_earlier(self, position: int, milliseconds: int) -> None:
        """Move the expiry of in-memory entries stored before a log position earlier.

        Paged entries are adjusted when they are loaded.
        """
        for _, _, piece in self.ready.pieces():
            if isinstance(piece, ExtendedEntry):
                piece.shift_times_earlier(position, milliseconds)
        self._schedule_head_timer()

    def restore_entry(self, message: Message, seq: int, expires: int | None) -> Entry:
        """Build an entry, for a new message or one loaded from the log."""
        keeps_counts = message.deaths and self.vhost.profile.letters_keep_counts
        if keeps_counts and any(earlier_counts(message, self.vhost)):
            return RedeliveredLetter(self, message, seq, expires)
        if expires is None:
            return Entry(self, message, seq)
        return ExtendedEntry(self, message, seq, expires)

    def restore(
        self, levels: dict[int, list[PageOrEntry]], requeued: list[Entry], seq: int, expiring: bool
    ) -> None:
        """Restore the entries after a restart (see `refill`), and schedule the next expiry."""
        self.refill(levels, requeued, seq)
        # `expiring` does not cover entries that were unacked when the queue was checkpointed.
        self.expiring = expiring or any(entry.expires is not None for entry in requeued)
        self._schedule_head_timer()

    def refill(self, levels: dict[int, list[PageOrEntry]], requeued: list[Entry], seq: int) -> None:
        """Fill a new, empty queue with existing entries, without scheduling their expiry.

        Args:
            levels: The never-delivered entries, keyed by the result of `ReadyEntries.level_of`.
            requeued: The previously delivered entries, which are delivered first.
            seq: The last sequence number assigned.
        """
        self.seq = seq
        for priority, pieces in levels.items():
            if pieces:
                self.ready.restore(priority, pieces)
        for entry in requeued:
            self.ready.requeue(entry)
        self.initial_seq, self.discarded = seq, -len(self.ready)
        if self.tracks_bytes:
            self.ready_bytes = self._count_ready_bytes()

    def set_head_timer(self, when: int) -> None:
        """Schedule the expiry check for an explicit time, in milliseconds since the epoch.

        A copy of a queue uses this to check at the same time as the original. That time can differ
        from the head's expiry if a higher-priority entry has since overtaken the entry that the
        timer was set for.
        """
        if self.head_timer is None:
            self.head_timer = self.vhost.timers.new(self._on_head_timer)
        self.head_timer.set(when)
