"""The classic queue: ready entries meet waiting consumers, and limits and deadlines apply.

Between two calls either no consumer is waiting or no entry is ready; a queue speaks to its
virtual host only in that state. Source: RabbitMQ documentation, "Time-To-Live", "Queue Length
Limit", "Priority Queue Support".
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
"""Entries that expire in one go when their deadline comes: a backlog is not held as a whole."""


class Queue(BaseQueue):
    """A classic queue."""

    __slots__ = ("deadline", "later", "plain", "ready", "ready_bytes", "shared", "weighs")

    kind: ClassVar[QueueKind] = "classic"
    keeps_places: ClassVar[bool] = True
    drops_before_dealing: ClassVar[bool] = True
    """Of a requeue into a full queue: whether the limits come before the waiting consumers."""

    looks_behind: ClassVar[bool] = False
    """Whether an entry behind others may expire as it comes in, because its priority has put it
    before them; RabbitMQ's classic queues do not look (`rabbit_amqqueue_process`)."""

    def __init__(
        self,
        declaration: QueueDeclaration,
        settings: QueueSettings,
        vhost: VHost,
        owner: Connection | None = None,
        place: QueuePlace[Any] | None = None,
        ready: Ready | None = None,
    ) -> None:
        """`ready` holds entries already; without it the queue makes an empty one."""
        self.deadline: Timer | None = None
        """When the head is looked at, which may expire."""
        self.ready_bytes = 0
        """Bytes of ready bodies, kept while a limit on them applies."""
        self.weighs = False
        """Whether `ready_bytes` is kept."""
        self.plain = False
        """Whether no rule but order applies to new messages: that is the path with a budget."""
        self.shared = False
        """Whether a consumer may have to wait for others of its channel: it is asked for that."""
        self.later: DeferredWork | None = None
        """What is left to do at the head: until then a consumer may wait while entries do."""
        super().__init__(declaration, settings, vhost, owner, place)
        self.ready: Ready = self._make_ready() if ready is None else ready
        self._choose_path()

    @property
    def count_returned(self) -> int:
        """How many ready entries had been handed out before."""
        return self.ready.count_returned

    def _choose_path(self) -> None:
        """Settings apply from now on: which rules there are to look at for each message."""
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
        """Bytes of ready bodies, counted. Raises as `Place.load`."""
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
        """How many entries are ready."""
        return len(self.ready)

    # -- in

    def push(self, message: Message) -> bool:
        """Take a message in. False: refused, the publisher gets a nack."""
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
        # Most queues drop their head: they are not asked by a call for each message.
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
        """Whether the queue is full, and does not drop its head."""
        return self.settings.overflow != "drop-head" and self._overflows(1, len(message.body))

    def _enter(self, message: Message) -> Entry:
        """A new entry, with its expiry: the earlier of queue TTL and message expiration."""
        self.seq = seq = self.seq + 1
        ttl = self.settings.message_ttl
        if message.ttl is not None:
            ttl = message.ttl if ttl is None else min(ttl, message.ttl)
        if ttl is None:
            return Entry(self, message, seq)
        self.expiring = True
        return MarkedEntry(self, message, seq, self.vhost.now() + ttl)

    def requeue(self, entries: list[Entry], cause: str) -> None:
        """Return entries that were handed out to their original places."""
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

    # -- out

    def pump(self, resumed: Consumer | None = None) -> None:
        """Deal ready entries, in order, to waiting consumers, in turn."""
        waiting, ready = self.waiting, self.ready
        if resumed is not None:
            if self.consumers.several:
                self.consumers.admit((resumed,))
            else:  # `admit` without the call: this is on the path of every ack at prefetch 1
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
        """Deal as `pump` does, where entries may be due, or many: then the rest comes later.

        What is due goes last of all.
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
        """Whether the consumer whose turn it is cannot take what is there; see `SharedLimit`."""
        if not self.shared:
            return False
        consumer = self.waiting[0]
        return consumer.channel.shared.has_to_wait(consumer)

    def limit_changed(self) -> None:
        """Find out anew whether any consumer is under a limit that its channel shares."""
        consumers = self.consumers.all
        self.shared = any(each.channel.shared.most is not None for each in consumers)
        self._choose_path()

    def _looks_at_head(self, now: int) -> bool:
        """Whether the head is to be looked at before it goes out; see `looks_behind`."""
        if self.looks_behind or self.later is not None:
            return True
        due = None if self.deadline is None else self.deadline.when
        return due is not None and due <= now

    def get(self) -> Entry | None:
        """Take the head for `basic.get`, None when nothing is ready.

        Raises InternalError when the log cannot be read; everything is in its place then.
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
        """Whether the head may have expired."""
        return self.expiring and self._looks_at_head(self.vhost.now())

    def expire_head(self) -> bool:
        """Drop what is due at the head; whether there may be more."""
        return self.expiring and self._expire(self.vhost.now(), self.vhost.most)

    def _take(self) -> Entry | None:
        entry = self.ready.take()
        if entry is not None:
            self.emptied = ASKED  # in vain, or it would not have been here
            if self.weighs:
                self.ready_bytes -= len(entry.message.body)
        return entry

    def withdraw(self, entry: Entry) -> Entry | None:
        """Take out a ready entry; None if it is not there any more."""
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
        """Remove what is ready, without dead-lettering it; how many entries that was."""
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

    # -- what comes later

    def postpone(self, error: InternalError | None = None) -> None:
        """Something is left to do at the head: others are served first, or it cannot be read.

        Until then a consumer may wait although entries are ready, and what comes in goes behind
        those.
        """
        if self.later is None:
            self.later = DeferredWork(self.vhost, self._go_on)
            self.plain = False
        self.later.set(error)

    def go_on(self) -> bool:
        """Do some of what was postponed; whether there is more."""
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
        """Do what was left. Raises InternalError, once, while the log cannot be read."""
        self.go_on()
        if self.later is not None:
            self.later.tell()

    def _clear_postponed(self) -> None:
        if self.later is not None:
            self.later.clear()
            self.later = None
            self._choose_path()

    # -- limits and deadlines

    def _apply_limits(self) -> None:
        """After entries came in: those over the limits leave, and those that are due expire."""
        for entry in self._over_limits():
            self.drop(entry, "maxlen")
        if self.expiring:
            self._expire(self.vhost.now(), self.vhost.most)

    def _over_limits(self) -> list[Entry]:
        """The entries at the head that there is no room for, which have left their places."""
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
        """Whether this much more is over a limit. Bodies and ready entries count, no others."""
        settings = self.settings
        if settings.max_length is not None and len(self.ready) + entries > settings.max_length:
            return True
        limit = settings.max_length_bytes
        return limit is not None and self.weighs and self.ready_bytes + size > limit

    def _arm(self) -> None:
        """Set the deadline of the head: classic queues expire only there."""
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
        """The deadline is there. What is left after so many is due at once, and comes next."""
        self._expire(now, min(AT_ONCE, self.vhost.most))
        if self.later is not None:
            self.later.tell()

    def _expire(self, now: int, most: int) -> bool:
        """Drop what is due at the head, so many at the most; whether there may be more."""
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
        """A policy changed what applies: limits at once, a TTL to what is published from now on."""
        if settings == self.settings:
            return
        before, self.settings = self.settings, settings
        self._choose_path()
        if before.expires != settings.expires:
            self.touch()
        self._apply_limits()

    # -- what is held, and what was there before a restart

    def page_out(self, written: int) -> bool:
        """Hold only the head of the backlog; whether there is more of that to do."""
        return self.ready.page_out(written)

    @property
    def timed(self) -> bool:
        """Whether an entry may expire."""
        return self.expiring

    def bring_forward(self, position: int, milliseconds: int) -> None:
        """Make the held entries before a position expire earlier; others are loaded that way."""
        for _, _, piece in self.ready.pieces():
            if isinstance(piece, MarkedEntry):
                piece.bring_forward(position, milliseconds)
        self._arm()

    def revive(self, message: Message, seq: int, expires: int | None) -> Entry:
        """An entry that was not held as an object for a while, or comes from before a restart."""
        if expires is None:
            return Entry(self, message, seq)
        return MarkedEntry(self, message, seq, expires)

    def restore(
        self, levels: dict[int, list[Piece]], came_back: list[Entry], seq: int, expiring: bool
    ) -> None:
        """As `refill` after a restart: what is due next is found out anew."""
        self.refill(levels, came_back, seq)
        # What was unacked when the queue was written down did not count as expiring there.
        self.expiring = expiring or any(entry.expires is not None for entry in came_back)
        self._arm()

    def refill(self, levels: dict[int, list[Piece]], came_back: list[Entry], seq: int) -> None:
        """Take over what was there before, for an empty queue that nobody knows yet.

        `levels` are what never went out, by the priority of `Ready.level_of`; `came_back` is what
        did, and goes out first. `seq` was the last sequence number. Nobody watches yet what
        expires.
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
        """Look at the head at a time (milliseconds since the epoch), whenever it is due.

        A copy of a queue does it when the queue would have: the deadline need not be the head's,
        where a higher priority has pushed in before the entry that it was set for.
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
            assert self.ready_bytes == weight, f"{self.ready_bytes} bytes kept, {weight} there"
        if not self.expiring:
            assert all(entry.expires is None for entry in self.ready), "an expiry nobody watches"
        head = self.ready.head()
        due = None if head is None else head.expires
        # An entry of a higher priority may have pushed in before the one that the deadline is for.
        if due is not None and isinstance(self.ready, Fifo) and self.later is None:
            assert self.deadline is not None, "no deadline"
            assert self.deadline.when == due, "deadline off"
