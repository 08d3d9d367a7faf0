"""The stream queue type: entries remain after reading, and each consumer has its own offset.

Consumers need a prefetch limit and manual acks, and an ack only returns credit. Retention removes
the oldest entries. Source: RabbitMQ documentation, "Streams and Super Streams".
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, ClassVar

from ...errors import InternalError
from ...wire.lettered import Long
from ...wire.properties import STREAM_OFFSET
from ..arguments import QueueDeclaration, QueueKind, QueueSettings
from ..message import Message
from ..timers import Timer
from .base import BaseQueue
from .classic import AT_ONCE
from .consumers import Consumer
from .deferred import DeferredWork
from .entry import Entry
from .ledgers import Ledger
from .offsets import Offsets, StreamEntry
from .paged import Page

if TYPE_CHECKING:
    from ...storage.journal.places import QueuePlace
    from ..connection import Connection
    from ..vhost import VHost


@dataclass(slots=True, eq=False)
class PublishBatch:
    """A reentrant context manager that groups published messages into one stream chunk."""

    _count: int = 0
    _depth: int = 0

    @property
    def turn(self) -> int:
        """The number of the current batch, or 0 outside a batch, where each message is a chunk."""
        return self._count if self._depth else 0

    def __enter__(self) -> None:
        if not self._depth:
            self._count += 1
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        self._depth -= 1


class Stream(BaseQueue):
    """A stream queue. Offsets start at 0."""

    __slots__ = (
        "aging",
        "chunk",
        "later",
        "offsets",
        "positions",
        "retained",
        "shown",
        "size",
        "turn",
    )

    kind: ClassVar[QueueKind] = "stream"

    def __init__(
        self,
        declaration: QueueDeclaration,
        settings: QueueSettings,
        vhost: VHost,
        owner: Connection | None = None,
        place: QueuePlace[Any] | None = None,
    ) -> None:
        self.size = 0
        """The total size of the retained bodies, in bytes."""
        self.chunk = self.turn = 0
        """The first offset of the last chunk, and the publish batch that created it."""
        self.positions: dict[Consumer, int] = {}
        """The offset that each consumer reads next."""
        self.offsets = Offsets(place, self.positions.values())
        self.shown: tuple[Message, Message] | None = None
        """The last message delivered, and its copy with the offset header."""
        self.later: DeferredWork | None = None
        """Deferred work, pending after a read error or a full batch."""
        self.aging: Timer | None = None
        """The timer that removes the oldest entry once it exceeds a retention limit."""
        super().__init__(declaration, settings, vhost, owner, place)
        self.retained: Ledger | None = self.ledger
        self.ledger = None  # acks remove nothing, so only retention notifies the listener

    @property
    def message_count(self) -> int:
        """The number of entries that the stream retains."""
        return len(self.offsets)

    @property
    def entered(self) -> int:
        """The number of entries ever appended."""
        return self.offsets.next

    @property
    def passed(self) -> int:
        """Always 0, because stream consumers cannot use auto-ack."""
        return 0

    def push(self, message: Message) -> bool:
        """Append a message, apply the retention limits and dispatch to the consumers."""
        entry = StreamEntry(self, message, self.offsets.next, self.vhost.now())
        if self.retained is not None:
            self.retained.entered(entry)
        self.offsets.append(entry)
        turn = self.vhost.broker.publish_batch.turn
        if not turn or turn != self.turn:
            self.chunk, self.turn = entry.seq, turn
        self.size += len(message.body)
        self._retain(entry.time)
        self.pump()
        return True

    # -- Consuming

    def subscribe(self, consumer: Consumer) -> None:
        """Add a consumer at the offset given by its `x-stream-offset`."""
        self.positions[consumer] = self._offset(consumer)
        super().subscribe(consumer)

    def lose(self, consumer: Consumer) -> None:
        """Remove a consumer and its offset."""
        self.positions.pop(consumer, None)
        if not self.positions:
            self.offsets.unload()
        super().lose(consumer)

    def _offset(self, consumer: Consumer) -> int:
        """Resolve a consumer's `x-stream-offset` to an offset. The default is "next"."""
        spec = consumer.settings.stream_offset
        if spec is None or spec == "next":
            return self.offsets.next
        if spec == "first":
            return self.offsets.first
        if spec == "last":
            return max(self.chunk, self.offsets.first)
        if isinstance(spec, datetime):
            ahead = self.vhost.now() - self.vhost.wall()
            return self._offset_at(int(spec.timestamp() * 1000) + ahead)
        if isinstance(spec, timedelta):
            return self._offset_at(self.vhost.now() - spec // timedelta(milliseconds=1))
        return max(int(spec), self.offsets.first)

    def _offset_at(self, time: int) -> int:
        offsets = range(self.offsets.first, self.offsets.next)
        return self.offsets.first + bisect_left(
            offsets, time, key=lambda offset: self.offsets.at(offset).time
        )

    def pump(self, resumed: Consumer | None = None) -> None:
        """Deliver unread entries to every consumer that has credit."""
        if resumed is not None:
            self.consumers.admit((resumed,))
        left = self.vhost.most
        try:
            for consumer in list(self.waiting) if resumed is None else (resumed,):
                while consumer.active and not consumer.paused:
                    position = max(self.positions[consumer], self.offsets.first)
                    if position >= self.offsets.next:
                        break
                    stored = self.offsets.at(position)
                    self.positions[consumer] = position + 1
                    settings = consumer.settings
                    if settings.stream_filter is None or settings.wants(stored.message.headers):
                        self._deal_to(consumer, stored)
                        continue
                    left -= 1
                    if left <= 0:
                        self._postpone()
                        return
        except InternalError as error:
            self._postpone(error)

    def _postpone(self, error: InternalError | None = None) -> None:
        """Schedule the remaining work, after a full batch or a read `error`."""
        if self.later is None:
            self.later = DeferredWork(self.vhost, self._go_on)
        self.later.set(error)

    def _go_on(self, now: int) -> None:
        """Retry retention and dispatch. Raises `InternalError` the first time reading fails."""
        self._retain(now)
        self.pump()
        if self.later is not None and self.later.is_set:
            self.later.tell()
        else:
            self.later = None

    def _deal_to(self, consumer: Consumer, stored: Entry) -> None:
        # `deliver` serves the first waiting consumer, so move this one to the front. Usually it is
        # already there, or is last because it was just served.
        waiting = self.waiting
        if waiting[-1] is consumer:
            waiting.rotate()
        elif waiting[0] is not consumer:
            waiting.remove(consumer)
            waiting.appendleft(consumer)
        if self.shown is None or self.shown[0] is not stored.message:  # shared by all consumers
            offset = Long(stored.seq)
            self.shown = stored.message, stored.message.with_headers({STREAM_OFFSET: offset})
        self.deal(Entry(self, self.shown[1], stored.seq))

    def requeue(self, entries: list[Entry], cause: str) -> None:
        """Only dispatch: the entries never left the stream, and the credit is already returned."""
        self.pump()

    def drop(self, entry: Entry, reason: str) -> None:
        """Do nothing: rejecting a stream entry acks it, and it remains for other consumers."""

    # -- Retention

    def _retain(self, now: int, most: int | None = None) -> None:
        """Remove up to `max_entries` entries that exceed the limits, and schedule the remainder."""
        try:
            self._let_go_of_oldest(now, most or self.vhost.most)
        except InternalError as error:
            self._postpone(error)

    def _retain_some(self, now: int) -> None:
        """Apply retention to a bounded batch, so that a backlog is never loaded all at once.

        Use this only where a timer is certain to process the remainder.
        """
        self._retain(now, min(AT_ONCE, self.vhost.most))

    def _let_go_of_oldest(self, now: int, most: int) -> None:
        limit, age, offsets = self.settings.max_length_bytes, self.settings.max_age, self.offsets
        while True:
            due = None if age is None or not offsets else offsets.at(offsets.first).time + age
            if limit is not None and self.size > limit and len(offsets) > 1:
                due = now
            if due is None or due > now or not most:
                break
            self._let_go()
            most -= 1
        if due is not None:
            if self.aging is None:
                self.aging = self.vhost.timers.new(self._retain_some)
            self.aging.set(due)
        elif self.aging is not None:
            self.aging.clear()

    def _let_go(self) -> None:
        # Paged entries no longer count as memory, so only the store is notified of them.
        told = self.retained if self.offsets.oldest_is_held else self.place
        entry = self.offsets.let_go()
        self.size -= len(entry.message.body)
        if told is not None:
            told.left(entry)

    def purge(self) -> int:
        """Remove all entries and return their number. Offsets are not reset."""
        count = self.message_count
        held = self.offsets.clear()
        self.size = 0
        if self.retained is not None:
            for entry in held:
                self.retained.left(entry)
        if self.later is not None:
            self.later.clear()
            self.later = None
        self._retain(self.vhost.now())
        return count

    # -- Paging and recovery

    def page_out(self, written: int) -> bool:
        """Page out old entries stored before the log position `written`; return if more remain."""
        return self.offsets.page_out(written)

    @property
    def timed(self) -> bool:
        """Whether the stream has entries, all of which carry a publish time."""
        return self.message_count > 0

    def bring_forward(self, position: int, milliseconds: int) -> None:
        """Make the entries stored before a log position `milliseconds` older, and
        apply retention.
        """
        self.offsets.bring_forward(position, milliseconds)
        self._retain(self.vhost.now())

    def revive(self, message: Message, seq: int, time: int | None) -> StreamEntry:
        """Rebuild an entry that was paged out or stored before a restart."""
        return StreamEntry(self, message, seq, time or 0)

    def restore(
        self, pages: list[Page], next_offset: int, size: int, held: Sequence[StreamEntry] = ()
    ) -> None:
        """Fill an empty stream with existing entries.

        `pages` come from before a restart, and `in_memory` follows them. `size` is the total size
        of all bodies, in bytes.
        """
        self.offsets.adopt(pages, next_offset, held)
        self.chunk = self.offsets.next - 1
        self.size = size
        self._retain_some(self.vhost.now())

    def reconfigure(self, settings: QueueSettings) -> None:
        """Apply new retention settings after a policy change."""
        self.settings = settings
        self._retain(self.vhost.now())

    def _check(self) -> None:
        super()._check()
        self.offsets._check()
        entries = map(self.offsets.at, range(self.offsets.first, self.offsets.next))
        assert self.size == sum(len(entry.message.body) for entry in entries), "size is wrong"
        assert set(self.positions) == set(self.consumers.all), "a consumer has no offset"
