"""The journal: what has to outlive the process, as records that wait for the next commit.

The model reports here, under the broker's lock; `take` gives everything since the last commit to
whoever writes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ...model.arguments import QueueDeclaration
from ...model.channel import Channel
from ...model.commits import Commit
from ...model.exchanges import Binding, DelayedExchange, Exchange
from ...model.message import Message, copied
from ...model.queues import BaseQueue, Entry
from ...model.queues.paged import Page
from ..segments import record
from ..segments.log import FRAME_HEADER, Log
from ..segments.segment import Segment
from . import facts, kinds
from .facts import Fact
from .log_clock import LogClock
from .messages import MOST_PLACES, PENDING, Encoder, Item, SharedMessage
from .places import RECORD, HeldPlace, Place, QueuePlace, QuorumPlace, StreamPlace
from .reader import MessageReader

if TYPE_CHECKING:
    from ..commit.committer import Committer

BATCH = 4 << 20
"""Bytes that wait for a commit before publishers have to wait, too."""
FULL_MARK = 1 << 61
"""Twice this is added to `Journal.room` once the committer was told that there is none."""
PLACES: dict[str, type[QueuePlace[Any]]] = {
    "classic": QueuePlace,
    "quorum": QuorumPlace,
    "stream": StreamPlace,
}


@dataclass(slots=True, eq=False)
class Batch:
    """Everything since the last commit: one frame of the log."""

    items: list[Item]
    """New entries and other facts, in order, until they are encoded."""
    outcomes: list[Fact | Callable[[], Fact]]
    """What became of other entries. Some of it can be told only when the new ones have places."""
    confirms: dict[Channel | Commit, int]
    """Which publishes wait for the commit: the last one of each channel."""
    queues: list[BaseQueue]
    """The queues that something happened to."""
    dropped: list[Message]
    """Messages of which a place is done with."""
    dropped_pages: list[Page]
    """Pages of which all places are done with."""
    position: int = 0
    """Where the frame begins; 0: it is not encoded."""
    parts: list[bytes] = field(default_factory=list)
    """Records, to be joined."""
    entries: int = 0
    """How many places the new messages have."""
    weight: int = 0
    """Bytes of the new messages."""
    changes: list[tuple[Segment, int, int]] | None = None
    """What is left to tell the segments once it is on the disk."""


class Journal:
    """Where virtual hosts report what must outlive the process. Nothing here waits for a disk.

    Not thread-safe: the broker's lock is held around every call.

    What is reported is kept as it is, and becomes records when a batch is taken: a loop over a
    thousand messages takes a third of the time that a thousand calls do.
    """

    def __init__(
        self,
        log: Log,
        next_place: int,
        committer: Committer,
        clock: LogClock,
        compress_over: int | None = None,
    ) -> None:
        """`next_place` is the number of the next place.

        Bodies of `compress_over` bytes or more are compressed; None: none.
        """
        self.log = log
        self.reader = MessageReader(log)
        self.committer = committer
        self.clock = clock
        self.alarm = clock.model.alarm
        """Who counts what is in memory."""
        self.next_place = next_place
        self.items: list[Item] = []
        """New entries and other facts, in order."""
        self.confirms: dict[Channel | Commit, int] = {}
        """The publishes that wait for the commit: the last one of each channel."""
        self.touched: list[Place] = []
        self.dropped: list[Message] = []
        self.dropped_pages: list[Page] = []
        self.most = BATCH
        """Bytes waiting for a commit above which `committer.full` is called, once a batch."""
        self.room = self.most
        """What is left of them: whoever adds a message takes its bytes off, and calls `tell_full`
        when there is none."""
        self.taken: Batch | None = None
        """What was taken, until the log has it."""
        self._outcomes: list[Fact | Callable[[], Fact]] = []
        """What places have told of the next batch."""
        self._work_announced = False
        self._encoder = Encoder(compress_over)

    # -- messages

    def entered_again(self, entry: Entry) -> None:
        """A place got an entry of a message that has a place already: they share its record.

        If something was reported in between, the message gets a record more, as a copy: what it
        caused in one queue happened before it came to the next one.
        """
        message = entry.message
        items = self.items
        last = items[-1] if items else None
        is_last = getattr(last, "message", None) is message
        if is_last and type(last) is SharedMessage and len(last.entries) < MOST_PLACES:
            last.entries.append(entry)
        elif is_last and type(last) is not SharedMessage:
            items[-1] = SharedMessage(message, [last, entry])
        else:
            message = entry.message = copied(message)
            message.position = PENDING
            items.append(entry)

    def takes_back(self, entry: Entry) -> bool:
        """Whether an entry that its queue is done with was the last thing to be written: it is not.

        A message that goes on at once, through any number of queues, is written where it stays.
        """
        if self.items and self.items[-1] is entry and not self._outcomes:
            self.items.pop()
            return True
        return False

    def tell_full(self) -> None:
        """So much waits for the commit that those who add to it should wait."""
        self.room += 2 * FULL_MARK  # so that it is said once for each batch
        self.committer.full()

    # -- what there is

    def append(self, fact: Fact) -> None:
        """Add a record."""
        self.items.append(fact)
        if not self._work_announced:
            self._announce_work()

    def _announce_work(self) -> None:
        self._work_announced = True
        self.committer.has_work()

    def touch(self, place: Place) -> None:
        """A place has something to say when the next batch is taken."""
        self.touched.append(place)
        if not self._work_announced:
            self._announce_work()

    def exchange_added(self, vhost: str, exchange: Exchange) -> None:
        """There is a new durable exchange; one that holds messages gets its place now."""
        place = 0
        if isinstance(exchange, DelayedExchange):
            place = self.next_place
            self.next_place += 1
            exchange.place = HeldPlace(self, place)
        self.append(facts.exchange_added(vhost, exchange, place))

    def exchange_removed(self, vhost: str, exchange: Exchange) -> None:
        """It is gone, with all its bindings."""
        self.append(facts.fact(kinds.EXCHANGE_REMOVED, vhost, exchange.name))

    def new_place(self, declaration: QueueDeclaration) -> QueuePlace[Any]:
        """Where a durable queue that is about to be made reports its entries."""
        kind = str(declaration.arguments.get("x-queue-type", "classic"))
        self.next_place += 1
        return self.place(kind, self.next_place - 1)

    def place(self, kind: str, number: int) -> QueuePlace[Any]:
        """The place of that number, for a queue of that kind."""
        return PLACES[kind](self, number)

    def queue_added(self, queue: BaseQueue) -> None:
        """There is a new durable queue."""
        self.append(facts.queue_added(queue, number_of(queue)))

    def queue_removed(self, queue: BaseQueue) -> None:
        """It is gone, with its entries and bindings."""
        place = queue.place
        assert isinstance(place, QueuePlace)
        place.forget()  # what became of its entries is said by that it is gone
        self.append(facts.fact(kinds.QUEUE_REMOVED, place.number))

    def parameter_set(self, vhost: str, component: str, name: str, value: object) -> None:
        """A parameter has another value; with None it is gone."""
        self.append(facts.fact(kinds.PARAMETER_SET, vhost, component, name, value))

    def bound(self, vhost: str, binding: Binding) -> None:
        """There is a new binding between durable ends."""
        self.append(facts.bound(kinds.BOUND, vhost, binding))

    def unbound(self, vhost: str, binding: Binding) -> None:
        """It is gone."""
        self.append(facts.bound(kinds.UNBOUND, vhost, binding))

    # -- committing

    @property
    def size(self) -> int:
        """Bytes of messages that wait for the commit, about."""
        return self.most - (self.room if self.room < FULL_MARK else self.room - 2 * FULL_MARK)

    @property
    def dropped_size(self) -> int:
        """Bytes of the messages that are done with, and held until the commit; by the last one."""
        dropped = self.dropped
        return len(dropped) * (len(dropped[-1].body) + RECORD) if dropped else 0

    @property
    def has_work(self) -> bool:
        """Whether anything happened since the last commit."""
        return bool(self.items or self.touched)

    def stop(self) -> None:
        """Nothing will be taken any more: what is reported from now on is forgotten."""
        self.taken = None
        for name in ("items", "touched", "dropped", "dropped_pages"):
            setattr(self, name, deque(maxlen=1))  # whoever reports looks at the last one

    def take(self) -> Batch:
        """Everything since the last commit. What happens from now on is the next one.

        Or what was taken already, if the log has not got it. An interrupt from the keyboard loses
        nothing: it comes at a call or in a loop, and whatever has to go together has none.
        """
        if self.taken is not None:
            return self.taken
        for place in self.touched:
            place.tell(self._outcomes)
        timed = any(place.timed for place in self.touched)
        if (self.items or self._outcomes) and self.clock.is_news(timed):
            self._outcomes.append(self.clock.fact())
        batch = Batch(
            self.items,
            self._outcomes,
            self.confirms,
            [place.queue for place in self.touched if isinstance(place, QueuePlace)],
            self.dropped,
            self.dropped_pages,
        )
        self.taken = batch
        self.items = []
        self._outcomes = []
        self.touched = []
        self.confirms = {}
        self.dropped = []
        self.dropped_pages = []
        self.room = self.most
        self._work_announced = False
        return batch

    def encode(self, batch: Batch) -> None:
        """Make records of a batch, for the end of the log.

        To be called without the lock, so that others are served meanwhile: nothing of what was
        taken changes any more.
        """
        begin = self.log.end
        parts, batch.entries, batch.weight = self._encoder.encode(batch.items, begin + FRAME_HEADER)
        parts += [record.encode(*(each() if callable(each) else each)) for each in batch.outcomes]
        batch.parts = parts
        batch.position = begin


def number_of(queue: BaseQueue) -> int:
    """The number of a queue's place."""
    assert isinstance(queue.place, QueuePlace)
    return queue.place.number
