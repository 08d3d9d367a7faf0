"""The journal: buffers changes to durable state until the next commit.

The model reports changes here with the broker lock held. The committing thread collects all changes
since the last commit with `Journal.take_batch`.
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
from ...model.message import Message, copy_message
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
"""The number of uncommitted bytes above which publishers are blocked."""
FULL_MARK = 1 << 61
"""Twice this value is added to `Journal.bytes_left` once the committer knows that the batch is
full.
"""
PLACES: dict[str, type[QueuePlace[Any]]] = {
    "classic": QueuePlace,
    "quorum": QuorumPlace,
    "stream": StreamPlace,
}


@dataclass(slots=True, eq=False)
class Batch:
    """All changes since the last commit. A batch is written as one frame of the log."""

    items: list[Item]
    """New entries and other records, in order and not yet encoded."""
    outcomes: list[Fact | Callable[[], Fact]]
    """Records of deliveries, requeues and settlements. A callable builds its record once the new
    messages have positions.
    """
    confirms: dict[Channel | Commit, int]
    """The publishes that await this commit: the last sequence number for each channel."""
    queues: list[BaseQueue]
    """The queues that changed."""
    dropped: list[Message]
    """The messages that a store no longer needs, once for each store."""
    dropped_pages: list[Page]
    """The pages whose entries were all discarded."""
    position: int = 0
    """The log position of the frame, or 0 until the batch is encoded."""
    parts: list[bytes] = field(default_factory=list)
    """The encoded records, as byte strings to be concatenated."""
    entries: int = 0
    """The number of store entries that refer to the new messages."""
    weight: int = 0
    """The size of the new message records, in bytes."""
    changes: list[tuple[Segment, int, int]] | None = None
    """The segment usage updates that remain to be applied after the batch is synced."""


class Journal:
    """The in-memory buffer to which virtual hosts report changes to durable state.

    No method waits for the disk. Not thread-safe: callers must hold the broker lock.

    Changes are buffered as objects and encoded only when a batch is written, because one loop over
    a thousand messages takes a third of the time of a thousand separate calls.
    """

    def __init__(
        self,
        log: Log,
        next_place: int,
        committer: Committer,
        clock: LogClock,
        compress_over: int | None = None,
    ) -> None:
        """Initialize an empty journal.

        `next_store_id` is the ID for the next queue store. Bodies of at least
        `compression_threshold` bytes are compressed; `None` disables compression.
        """
        self.log = log
        self.reader = MessageReader(log)
        self.committer = committer
        self.clock = clock
        self.alarm = clock.model.alarm
        """The memory alarm, which counts the messages in memory."""
        self.next_place = next_place
        self.items: list[Item] = []
        """New entries and other records, in order."""
        self.confirms: dict[Channel | Commit, int] = {}
        """The publishes that await the next commit: the last sequence number for each channel."""
        self.touched: list[Place] = []
        self.dropped: list[Message] = []
        self.dropped_pages: list[Page] = []
        self.most = BATCH
        """The pending size, in bytes, above which `Committer.on_journal_full` is called, once per
        batch.
        """
        self.room = self.most
        """The remainder of `max_bytes`. Code that adds a message subtracts its size, and calls
        `signal_full` if the result is negative.
        """
        self.taken: Batch | None = None
        """The batch that has been taken but not yet appended to the log."""
        self._outcomes: list[Fact | Callable[[], Fact]] = []
        """The records that stores have contributed to the next batch."""
        self._work_announced = False
        self._encoder = Encoder(compress_over)

    # -- Messages

    def entered_again(self, entry: Entry) -> None:
        """Add an entry whose message is already in another store, sharing the record if possible.

        If another change was reported in between, the message is copied into a second record. This
        preserves the order: the message's effects in one queue happened before it reached the next
        queue.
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
            message = entry.message = copy_message(message)
            message.position = PENDING
            items.append(entry)

    def takes_back(self, entry: Entry) -> bool:
        """Discard a settled entry if it is the last pending item, and return whether it was
        discarded.

        A message that passes straight through any number of queues is therefore written only for
        the queue in which it stays.
        """
        if self.items and self.items[-1] is entry and not self._outcomes:
            self.items.pop()
            return True
        return False

    def tell_full(self) -> None:
        """Notify the committer that the batch is full, so that it blocks publishers."""
        self.room += 2 * FULL_MARK  # Ensures that this happens only once per batch.
        self.committer.full()

    # -- Declarations

    def append(self, fact: Fact) -> None:
        """Add a record to the next batch."""
        self.items.append(fact)
        if not self._work_announced:
            self._announce_work()

    def _announce_work(self) -> None:
        self._work_announced = True
        self.committer.has_work()

    def touch(self, place: Place) -> None:
        """Register a store that has changes to contribute to the next batch."""
        self.touched.append(place)
        if not self._work_announced:
            self._announce_work()

    def exchange_added(self, vhost: str, exchange: Exchange) -> None:
        """Record a new durable exchange. A delayed exchange also gets its store here."""
        place = 0
        if isinstance(exchange, DelayedExchange):
            place = self.next_place
            self.next_place += 1
            exchange.store = HeldPlace(self, place)
        self.append(facts.exchange_added(vhost, exchange, place))

    def exchange_removed(self, vhost: str, exchange: Exchange) -> None:
        """Record that an exchange and all its bindings were deleted."""
        self.append(facts.fact(kinds.EXCHANGE_REMOVED, vhost, exchange.name))

    def new_place(self, declaration: QueueDeclaration) -> QueuePlace[Any]:
        """Create the store, with a new ID, for a durable queue that is about to be created."""
        kind = str(declaration.arguments.get("x-queue-type", "classic"))
        self.next_place += 1
        return self.place(kind, self.next_place - 1)

    def place(self, kind: str, number: int) -> QueuePlace[Any]:
        """Create the store object with ID `number` for a queue of type `kind`."""
        return PLACES[kind](self, number)

    def queue_added(self, queue: BaseQueue) -> None:
        """Record a new durable queue."""
        self.append(facts.queue_added(queue, number_of(queue)))

    def queue_removed(self, queue: BaseQueue) -> None:
        """Record that a queue was deleted, along with its entries and bindings."""
        place = queue.store
        assert isinstance(place, QueuePlace)
        place.forget()  # The deletion record supersedes the entries' pending changes.
        self.append(facts.fact(kinds.QUEUE_REMOVED, place.number))

    def parameter_set(self, vhost: str, component: str, name: str, value: object) -> None:
        """Record a runtime parameter's new value, or its removal if `value` is `None`."""
        self.append(facts.fact(kinds.PARAMETER_SET, vhost, component, name, value))

    def bound(self, vhost: str, binding: Binding) -> None:
        """Record a new binding between a durable source and a durable destination."""
        self.append(facts.bound(kinds.BOUND, vhost, binding))

    def unbound(self, vhost: str, binding: Binding) -> None:
        """Record that a binding was removed."""
        self.append(facts.bound(kinds.UNBOUND, vhost, binding))

    # -- Committing

    @property
    def size(self) -> int:
        """The approximate size, in bytes, of the messages that await the next commit."""
        return self.most - (self.room if self.room < FULL_MARK else self.room - 2 * FULL_MARK)

    @property
    def dropped_size(self) -> int:
        """The size, in bytes, of the settled messages held until the commit, estimated from the
        last one.
        """
        dropped = self.dropped
        return len(dropped) * (len(dropped[-1].body) + RECORD) if dropped else 0

    @property
    def has_work(self) -> bool:
        """Whether anything has changed since the last commit."""
        return bool(self.items or self.touched)

    def stop(self) -> None:
        """Discard all changes from now on, because no more batches will be taken."""
        self.taken = None
        for name in ("items", "touched", "dropped", "dropped_pages"):
            # Code that reports a change may read the last item.
            setattr(self, name, deque(maxlen=1))

    def take(self) -> Batch:
        """Return all changes since the last commit, and start a new batch.

        If the previous batch has not reached the log yet, return that batch again. A
        `KeyboardInterrupt` loses nothing: it can only be raised at a call or in a loop, and the
        statements that must run together contain neither.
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
        """Encode a batch as records positioned at the end of the log.

        Call this without the broker lock, so that other threads can run. That is safe because the
        contents of a batch do not change after it is taken.
        """
        begin = self.log.end
        parts, batch.entries, batch.weight = self._encoder.encode(batch.items, begin + FRAME_HEADER)
        parts += [record.encode(*(each() if callable(each) else each)) for each in batch.outcomes]
        batch.parts = parts
        batch.position = begin


def number_of(queue: BaseQueue) -> int:
    """Return the ID of a durable queue's store."""
    assert isinstance(queue.store, QueuePlace)
    return queue.store.number
