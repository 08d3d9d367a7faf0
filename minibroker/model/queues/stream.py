"""The stream: entries stay when they are read, and every consumer reads from its own offset.

Source: RabbitMQ documentation, "Streams and Super Streams": reading needs a prefetch limit and
acks, acks only return credit, retention works from the head.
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
    """A context around messages that are published together: a stream keeps them as one chunk.

    It nests.
    """

    _count: int = 0
    _depth: int = 0

    @property
    def turn(self) -> int:
        """The number of the current batch; 0 outside of any, where each message is by itself."""
        return self._count if self._depth else 0

    def __enter__(self) -> None:
        if not self._depth:
            self._count += 1
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        self._depth -= 1


class Stream(BaseQueue):
    """A stream. Entries are counted from offset 0."""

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
        """Bytes of the bodies."""
        self.chunk = self.turn = 0
        """The first offset of what came together last, and in which turn that was."""
        self.positions: dict[Consumer, int] = {}
        """The offset that each consumer reads next."""
        self.offsets = Offsets(place, self.positions.values())
        self.shown: tuple[Message, Message] | None = None
        """The message that was read last, and the same with its offset."""
        self.later: DeferredWork | None = None
        """When the log is read again that could not be."""
        self.aging: Timer | None = None
        """When the oldest entry is over `x-max-age`, or has to go for another reason."""
        super().__init__(declaration, settings, vhost, owner, place)
        self.retained: Ledger | None = self.ledger
        self.ledger = None  # acks settle nothing here: retention alone tells the ledger

    @property
    def message_count(self) -> int:
        """How many entries the stream holds."""
        return len(self.offsets)

    @property
    def entered(self) -> int:
        """How many entries were ever appended."""
        return self.offsets.next

    @property
    def passed(self) -> int:
        """Always 0: readers of a stream have to ack."""
        return 0

    def push(self, message: Message) -> bool:
        """Append a message, and let go of the oldest ones over the retention limits."""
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

    # -- reading

    def subscribe(self, consumer: Consumer) -> None:
        """A new reader, which says where to begin."""
        self.positions[consumer] = self._offset(consumer)
        super().subscribe(consumer)

    def lose(self, consumer: Consumer) -> None:
        """A reader leaves."""
        self.positions.pop(consumer, None)
        if not self.positions:
            self.offsets.unload()
        super().lose(consumer)

    def _offset(self, consumer: Consumer) -> int:
        """The offset that `x-stream-offset` means; without one a reader gets what comes next."""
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
        """Give every reader with credit what it has not read yet."""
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
        """The log cannot be read, or others are served first: go on soon."""
        if self.later is None:
            self.later = DeferredWork(self.vhost, self._go_on)
        self.later.set(error)

    def _go_on(self, now: int) -> None:
        """Read again. Raises InternalError, once, while that fails."""
        self._retain(now)
        self.pump()
        if self.later is not None and self.later.is_set:
            self.later.tell()
        else:
            self.later = None

    def _deal_to(self, consumer: Consumer, stored: Entry) -> None:
        # `deal` serves the first in turn; reading has no turns, so this one goes first. Usually it
        # is there, or was served just now and is the last.
        waiting = self.waiting
        if waiting[-1] is consumer:
            waiting.rotate()
        elif waiting[0] is not consumer:
            waiting.remove(consumer)
            waiting.appendleft(consumer)
        if self.shown is None or self.shown[0] is not stored.message:  # the same for all readers
            offset = Long(stored.seq)
            self.shown = stored.message, stored.message.with_headers({STREAM_OFFSET: offset})
        self.deal(Entry(self, self.shown[1], stored.seq))

    def requeue(self, entries: list[Entry], cause: str) -> None:
        """Nothing left the stream, so nothing comes back; the credit is returned already."""
        self.pump()

    def drop(self, entry: Entry, reason: str) -> None:
        """Rejecting an entry of a stream is acking it: it stays for the other readers."""

    # -- retention

    def _retain(self, now: int, most: int | None = None) -> None:
        """Let go of what is over the limits, so many at the most: the rest is due at once."""
        try:
            self._let_go_of_oldest(now, most or self.vhost.most)
        except InternalError as error:
            self._postpone(error)

    def _retain_some(self, now: int) -> None:
        """As `_retain`, where a timer is sure to go on: a backlog is not held as a whole."""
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
        # Who counts what is in memory has heard that the others are not.
        told = self.retained if self.offsets.oldest_is_held else self.place
        entry = self.offsets.let_go()
        self.size -= len(entry.message.body)
        if told is not None:
            told.left(entry)

    def purge(self) -> int:
        """Remove all entries; offsets go on from where they were."""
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

    # -- what is held, and what was there before a restart

    def page_out(self, written: int) -> bool:
        """Hold only the newest entries; all before the position `written` can be read."""
        return self.offsets.page_out(written)

    @property
    def timed(self) -> bool:
        """Whether there is an entry: each says when it was published."""
        return self.message_count > 0

    def bring_forward(self, position: int, milliseconds: int) -> None:
        """Make the entries before a position older, and apply the retention."""
        self.offsets.bring_forward(position, milliseconds)
        self._retain(self.vhost.now())

    def revive(self, message: Message, seq: int, time: int | None) -> StreamEntry:
        """An entry that was not held as an object for a while, or comes from before a restart."""
        return StreamEntry(self, message, seq, time or 0)

    def restore(
        self, pages: list[Page], next_offset: int, size: int, held: Sequence[StreamEntry] = ()
    ) -> None:
        """Take over what was there before, for an empty stream.

        `pages` are of before a restart, `held` is what follows them; `size` are the bytes of all
        bodies.
        """
        self.offsets.adopt(pages, next_offset, held)
        self.chunk = self.offsets.next - 1
        self.size = size
        self._retain_some(self.vhost.now())

    def reconfigure(self, settings: QueueSettings) -> None:
        """A policy changed the retention."""
        self.settings = settings
        self._retain(self.vhost.now())

    def _check(self) -> None:
        super()._check()
        self.offsets._check()
        entries = map(self.offsets.at, range(self.offsets.first, self.offsets.next))
        assert self.size == sum(len(entry.message.body) for entry in entries), "size is off"
        assert set(self.positions) == set(self.consumers.all), "a reader without a position"
