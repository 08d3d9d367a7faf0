"""The classic queue: dispatch to consumers, length limits, TTLs and priorities.

Invariant: between calls, either no consumer is waiting or no entry is ready, unless work is
deferred or a global prefetch limit is reached. A queue calls into its virtual host only in that
state. Source: RabbitMQ documentation, "Time-To-Live", "Queue Length Limit" and "Priority Queue
Support".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar

from ...errors import InternalError
from ..arguments import QueueDeclaration, QueueKind, QueueSettings
from ..message import Message
from ..timers import Timer
from .base import BaseQueue
from .consumers import ASKED, Consumer
from .deferred import DeferredWork
from .entry import Entry, MarkedEntry, new
from .paged import Page, PagedFifo, Piece
from .ready import Fifo, Levels, Ready

if TYPE_CHECKING:
    from ...storage.journal.places import QueuePlace
    from ..connection import Connection
    from ..vhost import VHost

AT_ONCE = 1024
"""Maximum entries expired per batch, so that a paged backlog is never loaded all at once."""


class Queue(BaseQueue):
    """A classic queue."""

    __slots__ = ("deadline", "later", "plain", "ready", "ready_bytes", "shared", "weighs")

    kind: ClassVar[QueueKind] = "classic"
    keeps_places: ClassVar[bool] = True
    drops_before_dealing: ClassVar[bool] = True
    """Whether a requeue into a full queue applies length limits before serving consumers."""

    looks_behind: ClassVar[bool] = False
    """Whether expiry is checked on every arrival and delivery, because a priority may have moved an
    entry to the head. RabbitMQ's classic queues do not check (`rabbit_amqqueue_process`).
    """

    def __init__(
        self,
        declaration: QueueDeclaration,
        settings: QueueSettings,
        vhost: VHost,
        owner: Connection | None = None,
        place: QueuePlace[Any] | None = None,
        ready: Ready | None = None,
    ) -> None:
        """Create a queue, empty unless `ready` supplies existing entries."""
        self.deadline: Timer | None = None
        """The timer that checks the head for expiry."""
        self.ready_bytes = 0
        """The total size of the ready bodies, maintained only while a byte limit applies."""
        self.weighs = False
        """Whether `ready_bytes` is maintained."""
        self.plain = False
        """Whether `push` may use the fast path, because no limit, TTL or deferred work applies."""
        self.shared = False
        """Whether any consumer is under a global prefetch limit, to be checked before delivery."""
        self.later: DeferredWork | None = None
        """Deferred work at the head. While it is pending, consumers may wait despite
        ready entries.
        """
        super().__init__(declaration, settings, vhost, owner, place)
        self.ready: Ready = self._make_ready() if ready is None else ready
        self._choose_path()

    @property
    def count_returned(self) -> int:
        """The number of ready entries that were delivered before."""
        return self.ready.count_returned

    def _choose_path(self) -> None:
        """Recompute which per-message checks the current settings require."""
        settings = self.settings
        weighs = settings.max_length_bytes is not None
        limited = settings.max_length is not None or weighs
        self.plain = not (
            limited or settings.message_ttl is not None or self.later is not None or self.shared
        )
        if weighs and not self.weighs:
            try:
                self.ready_bytes = self._weight()
            except InternalError as error:
                self.postpone(error)
                return
        self.weighs = weighs

    def _weight(self) -> int:
        """Sum the sizes of the ready bodies. Raises `InternalError` if a page cannot be loaded."""
        weight = 0
        for _, _, piece in self.ready.pieces():
            if not isinstance(piece, Page):
                weight += len(piece.message.body)
            elif piece.size is not None:
                weight += piece.size
            elif self.place is not None:
                weight += sum(len(entry.message.body) for entry in self.place.load(piece))
        return weight

    def _make_ready(self) -> Ready:
        top = self.settings.max_priority
        return self._new_fifo() if top is None else Levels(top, 0, self._new_fifo)

    def _new_fifo(self) -> Fifo:
        return Fifo() if self.place is None else PagedFifo(self.place)

    @property
    def message_count(self) -> int:
        """The number of ready entries."""
        return len(self.ready)

    # -- Enqueueing

    def push(self, message: Message) -> bool:
        """Add a message. Returns False if the queue rejects it, so the publisher gets a nack."""
        if not self.plain or message.ttl is not None:
            return self._push_by_rules(message)
        self.seq = seq = self.seq + 1
        entry = new(Entry)
        entry.queue = self
        entry.message = message
        entry.seq = seq
        if self.ledger is not None:
            self.ledger.entered(entry)
        if self.waiting:
            self.deal(entry)
        else:
            self.ready.append(entry)
        return True

    def _push_by_rules(self, message: Message) -> bool:
        # Most queues use drop-head; checking that first saves a call per message.
        if self.settings.overflow != "drop-head" and self.refuses(message):
            if self.vhost.watcher is not None:
                self.vhost.watcher.refused(self, message)
            dead_letters = self.settings.overflow == "reject-publish-dlx"
            if dead_letters and self.settings.dead_letter_exchange is not None:
                self.vhost.dead_letters.send(self, message, "maxlen")
            return False
        entry = self._enter(message)
        if self.ledger is not None:
            self.ledger.entered(entry)
        if self.waiting and not self.ready and not self._has_to_wait():
            self.deal(entry)
            return True
        self.ready.append(entry)
        if self.weighs:
            self.ready_bytes += len(message.body)
        dropped = self._over_limits()
        for given_up in dropped:
            self.drop(given_up, "maxlen")
        if self.expiring and (dropped or self.looks_behind or len(self.ready) == 1):
            self._expire(self.vhost.now(), self.vhost.most)
        return True

    def refuses(self, message: Message) -> bool:
        """Return whether the message would exceed a limit and the overflow mode
        rejects publishes.
        """
        return self.settings.overflow != "drop-head" and self._overflows(1, len(message.body))

    def _enter(self, message: Message) -> Entry:
        """Create an entry that expires after the lower of the queue's and the message's TTL."""
        self.seq = seq = self.seq + 1
        ttl = self.settings.message_ttl
        if message.ttl is not None:
            ttl = message.ttl if ttl is None else min(ttl, message.ttl)
        if ttl is None:
            return Entry(self, message, seq)
        self.expiring = True
        return MarkedEntry(self, message, seq, self.vhost.now() + ttl)

    def requeue(self, entries: list[Entry], cause: str) -> None:
        """Requeue delivered entries at their original positions, marked as redelivered."""
        self._put_back(
            [
                MarkedEntry(self, entry.message, entry.seq, entry.expires, redelivered=True)
                for entry in entries
            ],
            self.ready.put_back,
        )

    def _put_back(self, entries: list[MarkedEntry], put: Callable[[Entry], None]) -> None:
        for entry in entries:
            put(entry)
            if self.weighs:
                self.ready_bytes += len(entry.message.body)
            if entry.expires is not None:
                self.expiring = True
        dropped = self._over_limits() if self.drops_before_dealing else []
        if self.expiring:
            self._arm()
        self.pump()
        for given_up in dropped:
            self.drop(given_up, "maxlen")
        self._apply_limits()

    # -- Delivery

    def pump(self, resumed: Consumer | None = None) -> None:
        """Deliver ready entries in order to the waiting consumers, round-robin."""
        waiting, ready = self.waiting, self.ready
        if resumed is not None:
            if self.consumers.several:
                self.consumers.admit((resumed,))
            else:  # `Consumers.resume`, inlined: with prefetch 1 this runs for every ack
                resumed.paused = False
                waiting.append(resumed)
        if (
            self.expiring
            or self.later
            or self.shared
            or (resumed is None and len(ready) > self.vhost.most)
        ):
            self.deal_some()
            return
        try:
            while waiting:
                entry = ready.take()
                if entry is None:
                    break
                if self.weighs:
                    self.ready_bytes -= len(entry.message.body)
                self.deal(entry)
        except InternalError as error:
            self.postpone(error)

    def deal_some(self) -> None:
        """Dispatch one batch with expiry and global prefetch checks, and defer the remainder.

        Expired entries are dead-lettered after the deliveries.
        """
        now = self.vhost.now()
        looks = self._looks_at_head(now)
        left = self.vhost.most
        expired: list[Entry] = []
        try:
            while self.waiting and left and self.ready and not self._has_to_wait():
                entry = self._take()
                assert entry is not None
                left -= 1
                if looks and entry.expires is not None and entry.expires <= now:
                    expired.append(entry)
                    continue
                self.deal(entry)
                looks = True
        except InternalError as error:
            self.postpone(error)
        if not left and self.waiting and self.ready:
            self.postpone()
        self._arm()
        for entry in expired:
            self.drop(entry, "expired")
        if looks and self.expiring:
            self._expire(now, self.vhost.most)

    def _has_to_wait(self) -> bool:
        """Return whether the next consumer is blocked by its channel's `GlobalPrefetch` limit."""
        if not self.shared:
            return False
        consumer = self.waiting[0]
        return consumer.channel.shared.has_to_wait(consumer)

    def limit_changed(self) -> None:
        """Recompute whether any consumer is under a global prefetch limit."""
        consumers = self.consumers.all
        self.shared = any(each.channel.shared.most is not None for each in consumers)
        self._choose_path()

    def _looks_at_head(self, now: int) -> bool:
        """Return whether to check the head for expiry before delivery; see
        `checks_expiry_eagerly`.
        """
        if self.looks_behind or self.later is not None:
            return True
        due = None if self.deadline is None else self.deadline.when
        return due is not None and due <= now

    def get(self) -> Entry | None:
        """Remove and return the head for `basic.get`, or return None if no entry is ready.

        Raises `InternalError` if the log cannot be read. No entry is lost in that case.
        """
        now = self.vhost.now() if self.expiring else 0
        if self.expiring and self._looks_at_head(now):
            while self._expire(now, AT_ONCE):
                pass
        entry = self._take()
        if self.expiring:
            self._arm()
        return entry

    @property
    def is_late(self) -> bool:
        """Whether the entry at the head may have expired."""
        return self.expiring and self._looks_at_head(self.vhost.now())

    def expire_head(self) -> bool:
        """Drop a batch of expired entries from the head. Returns whether more may remain."""
        return self.expiring and self._expire(self.vhost.now(), self.vhost.most)

    def _take(self) -> Entry | None:
        entry = self.ready.take()
        if entry is not None:
            self.emptied = ASKED  # the entry was ready, so no consumer could receive it
            if self.weighs:
                self.ready_bytes -= len(entry.message.body)
        return entry

    def withdraw(self, entry: Entry) -> Entry | None:
        """Remove and return a ready entry, or return None if it is gone."""
        found = self.ready.remove(entry)
        if found is None:
            return None
        self.discarded += 1
        self.emptied = ASKED
        if self.weighs:
            self.ready_bytes -= len(entry.message.body)
        self._arm()
        return found

    def purge(self) -> int:
        """Remove all ready entries without dead-lettering them, and return their number."""
        count = len(self.ready)
        self.discarded += count
        if count:
            self.emptied = ASKED
        held = self.ready.clear()
        self.ready_bytes = 0
        if self.ledger is not None:
            for entry in held:
                self.ledger.left(entry)
        self._arm()
        self._clear_postponed()
        return count

    # -- Deferred work

    def postpone(self, error: InternalError | None = None) -> None:
        """Schedule the remaining work at the head, after a full batch or a read `error`.

        Until it runs, consumers may wait although entries are ready, and new messages are queued
        behind those entries.
        """
        if self.later is None:
            self.later = DeferredWork(self.vhost, self._go_on)
            self.plain = False
        self.later.set(error)

    def go_on(self) -> bool:
        """Run one batch of deferred work. Returns whether more remains."""
        later = self.later
        if later is None:
            return False
        later.clear()
        self._choose_path()
        self._apply_limits()
        self.deal_some()
        if later.is_set:
            return later.error is None
        self._clear_postponed()
        return False

    def _go_on(self, _: int) -> None:
        """Run deferred work. Raises `InternalError` the first time the log cannot be read."""
        self.go_on()
        if self.later is not None:
            self.later.tell()

    def _clear_postponed(self) -> None:
        if self.later is not None:
            self.later.clear()
            self.later = None
            self._choose_path()

    # -- Length limits and expiry

    def _apply_limits(self) -> None:
        """Drop entries that exceed the length limits, then entries that have expired."""
        for entry in self._over_limits():
            self.drop(entry, "maxlen")
        if self.expiring:
            self._expire(self.vhost.now(), self.vhost.most)

    def _over_limits(self) -> list[Entry]:
        """Remove and return a batch of entries from the head that exceed the length limits."""
        taken: list[Entry] = []
        if self.settings.overflow != "drop-head":
            return taken
        try:
            while self.ready and self._overflows(0, 0):
                if len(taken) >= self.vhost.most:
                    self.postpone()
                    break
                entry = self._take()
                assert entry is not None
                taken.append(entry)
        except InternalError as error:
            self.postpone(error)
        return taken

    def _overflows(self, entries: int, size: int) -> bool:
        """Return whether adding `entries` messages of `size` total bytes would exceed a limit.

        Only ready entries and their bodies count.
        """
        settings = self.settings
        if settings.max_length is not None and len(self.ready) + entries > settings.max_length:
            return True
        limit = settings.max_length_bytes
        return limit is not None and self.weighs and self.ready_bytes + size > limit

    def _arm(self) -> None:
        """Set the timer to the head's expiry time. Classic queues expire entries only
        at the head.
        """
        if not self.expiring:
            return
        try:
            head = self.ready.head()
        except InternalError as error:
            self.postpone(error)
            return
        if head is None:
            self.expiring = False
        if head is None or head.expires is None:
            if self.deadline is not None:
                self.deadline.clear()
            return
        if self.deadline is None:
            self.deadline = self.vhost.timers.new(self._expire_some)
        if self.deadline.when != head.expires:
            self.deadline.set(head.expires)

    def _expire_some(self, now: int) -> None:
        """Expire one batch. If more entries have expired, the timer is due again immediately."""
        self._expire(now, min(AT_ONCE, self.vhost.most))
        if self.later is not None:
            self.later.tell()

    def _expire(self, now: int, most: int) -> bool:
        """Drop up to `limit` expired entries from the head. Returns whether more may remain."""
        expired: list[Entry] = []
        try:
            while len(expired) < most and (head := self.ready.head()) is not None:
                if head.expires is None or head.expires > now:
                    break
                self._take()
                expired.append(head)
        except InternalError as error:
            self.postpone(error)
        self._arm()
        for entry in expired:
            self.drop(entry, "expired")
        return len(expired) == most

    def reconfigure(self, settings: QueueSettings) -> None:
        """Apply changed settings: length limits immediately, and a TTL to new messages only."""
        if settings == self.settings:
            return
        before, self.settings = self.settings, settings
        self._choose_path()
        if before.expires != settings.expires:
            self.touch()
        self._apply_limits()

    # -- Paging and recovery

    def page_out(self, written: int) -> bool:
        """Page out part of the backlog behind the head. Returns whether more remains to be done."""
        return self.ready.page_out(written)

    @property
    def timed(self) -> bool:
        """Whether any entry may have an expiry time."""
        return self.expiring

    def bring_forward(self, position: int, milliseconds: int) -> None:
        """Move the expiry of in-memory entries stored before a log position earlier.

        Paged entries are adjusted when they are loaded.
        """
        for _, _, piece in self.ready.pieces():
            if isinstance(piece, MarkedEntry):
                piece.bring_forward(position, milliseconds)
        self._arm()

    def revive(self, message: Message, seq: int, expires: int | None) -> Entry:
        """Rebuild an entry that was paged out or stored before a restart."""
        if expires is None:
            return Entry(self, message, seq)
        return MarkedEntry(self, message, seq, expires)

    def restore(
        self, levels: dict[int, list[Piece]], came_back: list[Entry], seq: int, expiring: bool
    ) -> None:
        """Restore the entries after a restart (see `refill`), and schedule the next expiry."""
        self.refill(levels, came_back, seq)
        # `expiring` does not cover entries that were unacked when the queue was checkpointed.
        self.expiring = expiring or any(entry.expires is not None for entry in came_back)
        self._arm()

    def refill(self, levels: dict[int, list[Piece]], came_back: list[Entry], seq: int) -> None:
        """Fill a new, empty queue with existing entries, without scheduling their expiry.

        Args:
            levels: The never-delivered entries, keyed by the result of `ReadyEntries.level_of`.
            requeued: The previously delivered entries, which are delivered first.
            seq: The last sequence number assigned.
        """
        self.seq = seq
        for priority, pieces in levels.items():
            if pieces:
                self.ready.adopt(priority, pieces)
        for entry in came_back:
            self.ready.put_back(entry)
        self.before, self.discarded = seq, -len(self.ready)
        if self.weighs:
            self.ready_bytes = self._weight()

    def look_at(self, when: int) -> None:
        """Schedule the expiry check for an explicit time, in milliseconds since the epoch.

        A copy of a queue uses this to check at the same time as the original. That time can differ
        from the head's expiry if a higher-priority entry has since overtaken the entry that the
        timer was set for.
        """
        if self.deadline is None:
            self.deadline = self.vhost.timers.new(self._expire_some)
        self.deadline.set(when)

    def _check(self) -> None:
        super()._check()
        self.ready._check()
        if self.waiting and self.ready and self.later is None:
            assert self._has_to_wait(), "a consumer waits while entries are ready"
        if self.weighs:
            weight = sum(len(entry.message.body) for entry in self.ready)
            assert self.ready_bytes == weight, f"{self.ready_bytes} bytes tracked, {weight} found"
        if not self.expiring:
            assert all(entry.expires is None for entry in self.ready), "untracked expiry"
        head = self.ready.head()
        due = None if head is None else head.expires
        # With priorities, another entry may have overtaken the one that the timer was set for.
        if due is not None and isinstance(self.ready, Fifo) and self.later is None:
            assert self.deadline is not None, "head timer is missing"
            assert self.deadline.when == due, "head timer is wrong"
