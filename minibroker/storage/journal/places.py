"""Where a durable queue, or an exchange that holds messages, reports what becomes of its entries.

A place is known in the log by its number. It remembers what happened since the last commit, and
loads from the log what its queue does not hold as objects.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, ClassVar, Generic, TypeVar, cast

from ...common.descriptors import explained
from ...errors import InternalError, LogDamaged
from ...model.message import Message, copied, spilled
from ...model.queues import Entry, Queue, QuorumQueue, Stream
from ...model.queues.paged import HELD, Page
from ...model.queues.quorum import QuorumEntry
from ...wire.properties import PERSISTENT
from . import facts, kinds
from .facts import Fact
from .messages import PENDING

if TYPE_CHECKING:
    from .journal import Journal

OFTEN = 0xFF
"""Every 256th transient message is a reason to look at the queue."""
RECORD = 100
"""Bytes that a record takes besides the body, about."""


QueueT = TypeVar("QueueT", bound=Queue | Stream)


class Place:
    """A number in the log, and what happened to its entries since the last commit."""

    __slots__ = ("came_back", "delivered", "journal", "number", "settled", "touched")

    keeps_all: ClassVar[bool] = False
    """Whether messages are kept that were not published to outlive the broker."""

    def __init__(self, journal: Journal, number: int) -> None:
        self.journal = journal
        self.number = number
        self.settled: list[int] = []
        self.delivered: list[int] = []
        self.came_back: list[tuple[int, QuorumEntry, int | None, bool]] = []
        """What a quorum queue got back: old number, new entry, when it is due, to the tail."""
        self.touched = False
        """Whether it is on the journal's list of places that have something to say."""

    @property
    def timed(self) -> bool:
        """Whether its entries have a time that has to be understood after a restart."""
        return True

    def _touch(self) -> None:
        self.touched = True
        self.journal.touch(self)

    def entered(self, entry: Entry) -> None:
        """There is a new entry."""
        message = entry.message
        if message.properties.delivery_mode != PERSISTENT:
            if not self.keeps_all:
                if not entry.seq & OFTEN:
                    self.passed_over(entry)
                return
            # One of its own: queues that do not keep it would take its position for theirs.
            message = entry.message = copied(message)
        if not self.touched:
            self._touch()
        journal = self.journal
        if message.position:
            journal.entered_again(entry)
            return
        message.position = PENDING
        journal.items.append(entry)
        journal.room -= len(message.body) + RECORD
        if journal.room < 0:
            journal.tell_full()

    def passed_over(self, entry: Entry) -> None:
        """Another 256 entries of transient messages have come, about."""

    def settle(self, seq: int, message: Message) -> None:
        """An entry is done with."""
        if message.position:
            if not self.touched:
                self._touch()
            self.settled.append(seq)
            self.journal.dropped.append(message)

    def tell(self, outcomes: list[Fact | Callable[[], Fact]]) -> None:
        """Add what happened since the last commit, besides new messages; it is forgotten here.

        Both or neither: without a call between them no interrupt comes. See `Journal.take`.
        """
        news: list[Fact | Callable[[], Fact]] = []
        if self.came_back:  # first: settled and delivered are numbers that it may have got by that
            news.append(partial(_returned, self.number, self.came_back))
        # What is settled already need not be known to have been delivered.
        delivered = set(self.delivered).difference(self.settled)
        if delivered:
            news.append(facts.delivered(self.number, delivered))
        if self.settled:
            news.append(facts.settled(self.number, self.settled))
        outcomes += news
        self.came_back = []
        self.delivered = []
        self.settled = []
        self.touched = False


class QueuePlace(Place, Generic[QueueT]):
    """What all kinds of queues report, and how their entries are loaded."""

    __slots__ = ("queue",)

    queue: QueueT

    @property
    def timed(self) -> bool:
        """Whether an entry expires, is due, or has an age."""
        return self.queue.timed

    # -- what happens to entries

    def handed(self, entry: Entry) -> None:
        """A consumer has an entry."""
        if entry.message.position:
            if not self.touched:
                self._touch()
            self.delivered.append(entry.seq)

    def left(self, entry: Entry) -> None:
        """The queue is done with an entry."""
        message = entry.message
        if message.position:
            if message.position < 0 and not self.delivered and self.journal.takes_back(entry):
                return
            if not self.touched:
                self._touch()
            self.settled.append(entry.seq)
            self.journal.dropped.append(message)

    def returned(self, entry: Entry, new: Entry, due: int | None, to_the_tail: bool) -> None:
        """Only quorum queues count."""

    def forget(self) -> None:
        """The queue is gone: what happened since the last commit does not matter."""
        self.settled = []
        self.delivered = []

    # -- what is not held as objects

    def can_park(self, entry: Entry) -> bool:
        """Whether the log has all there is to know of an entry: it never went out."""
        return entry.message.position > 0 and not (entry.redelivered or entry.deliveries)

    def passed_over(self, entry: Entry) -> None:
        """There may be so many that they have to be spilled, and be waited for."""
        if self.queue.message_count <= HELD:
            return
        if not self.touched:
            self._touch()
        self.journal.room -= (OFTEN + 1) * (len(entry.message.body) + RECORD)
        if self.journal.room < 0:
            self.journal.tell_full()

    def spill(self, entries: Iterable[Entry]) -> bool:
        """Write transient messages into the log, so that they need not be held: whether any are.

        Entries that came back are passed over, as the log does not know that.
        """
        found = [
            entry
            for entry in entries
            if not (entry.message.position or entry.redelivered or entry.deliveries)
        ]
        journal, alarm = self.journal, self.journal.alarm
        for entry in found:
            if alarm is not None:
                alarm.left(entry)
            entry.message = spilled(entry.message)  # one of its own: other queues may hold it
            entry.message.position = PENDING
            if alarm is not None:
                alarm.entered(entry)
            journal.items.append(entry)
            journal.room -= len(entry.message.body) + RECORD
        if found and not self.touched:
            self._touch()
        return bool(found)

    def page_end(self, position: int) -> int:
        """A page lies in one segment, so that what it takes there is known."""
        return self.journal.log.find(position).end

    def parked(self, page: Page, entries: list[Entry]) -> None:
        """The entries of a page are not held in memory any more."""
        alarm = self.journal.alarm
        if alarm is not None:
            for entry in entries:
                alarm.left(entry)

    def load(self, page: Page) -> list[Entry]:
        """The entries of a page. Raises InternalError when the log cannot be read."""
        revive, number = self.queue.revive, self.number
        entries: list[Entry] = []
        when = self.journal.clock.when
        try:
            read = self.journal.reader.read(page.positions, number)
            # The numbers of the page count: see `restore._out_of_order`.
            for (message, _, time), seq in zip(read, page.seqs, strict=True):
                entries.append(revive(message, seq, when(message.position, time)))
        except (LogDamaged, OSError, ValueError) as error:
            what = f"{self.queue!r} cannot be read from the log: {explained(error)}"
            raise InternalError(what) from error
        return entries

    def unparked(self, entries: list[Entry]) -> None:
        """Entries that were loaded are held in memory from now on."""
        alarm = self.journal.alarm
        if alarm is not None:
            for entry in entries:
                alarm.entered(entry)

    def discarded(self, page: Page) -> None:
        """The entries of a page are settled, without being loaded."""
        if not self.touched:
            self._touch()
        self.settled.extend(page.seqs)
        self.journal.dropped_pages.append(page)


class QuorumPlace(QueuePlace[QuorumQueue]):
    """The place of a quorum queue: every message is kept, and how often it came back."""

    __slots__ = ()

    keeps_all = True

    def entered(self, entry: Entry) -> None:
        """There is a new entry."""
        assert isinstance(entry, QuorumEntry)
        super().entered(entry)
        entry.published = entry.message

    def handed(self, entry: Entry) -> None:
        """A consumer has an entry."""
        if not self.touched:
            self._touch()
        self.delivered.append(entry.seq)

    def left(self, entry: Entry) -> None:
        """The queue is done with an entry."""
        self.settle(entry.seq, self.queue.original(entry))

    def returned(self, entry: Entry, new: Entry, due: int | None, to_the_tail: bool) -> None:
        """An entry came back as another one."""
        assert isinstance(new, QuorumEntry)
        if not self.touched:
            self._touch()
        self.came_back.append((entry.seq, new, due, to_the_tail))


class StreamPlace(QueuePlace[Stream]):
    """The place of a stream: every message is kept, and only retention lets go of it."""

    __slots__ = ("let_go",)

    keeps_all = True

    def __init__(self, journal: Journal, number: int) -> None:
        super().__init__(journal, number)
        self.let_go = False

    def left(self, entry: Entry) -> None:
        """Retention let go of the oldest entry."""
        self.let_go = True
        if not self.touched:
            self._touch()
        self.journal.dropped.append(entry.message)

    def discarded(self, page: Page) -> None:
        """Retention let go of a page."""
        self.let_go = True
        if not self.touched:
            self._touch()
        self.journal.dropped_pages.append(page)

    def tell(self, outcomes: list[Fact | Callable[[], Fact]]) -> None:
        """Add where the stream begins now, if that changed."""
        begins = facts.fact(kinds.STREAM, self.number, self.queue.offsets.first, self.queue.size)
        if self.let_go:
            outcomes += [begins]
        self.let_go = False
        self.touched = False


@dataclass(slots=True, eq=False)
class HeldEntry:
    """A message that an exchange holds, in the shape of an entry."""

    queue: HeldPlace
    message: Message
    seq: int
    expires: int


class HeldPlace(Place):
    """The place of an exchange that holds messages until they are due."""

    __slots__ = ()

    @property
    def place(self) -> HeldPlace:
        """Itself: it stands where an entry has its queue."""
        return self

    def held(self, message: Message, arrival: int, due: int) -> None:
        """The exchange holds a message until a time."""
        self.entered(cast("Entry", HeldEntry(self, message, arrival, due)))

    def released(self, message: Message, arrival: int) -> None:
        """The exchange does not hold it any more."""
        self.settle(arrival, message)


def _returned(number: int, came_back: list[tuple[int, QuorumEntry, int | None, bool]]) -> Fact:
    """Told when the messages have their positions."""
    rows = [[seq, *row(entry, due, to_tail)] for seq, entry, due, to_tail in came_back]
    return facts.fact(kinds.RETURNED, number, rows)


def row(entry: Entry, due: int | None, to_the_tail: bool) -> list[object]:
    """What a quorum queue knows of an entry that came back.

    Its new number, position and share of its message, deliveries, acquired, when it is due or None,
    and whether it goes to the tail. In a record its old number stands before them.
    """
    assert isinstance(entry, QuorumEntry)
    message = entry.published
    place = entry.seq, message.position, message.share
    return [*place, entry.deliveries, entry.acquired, due, to_the_tail]
