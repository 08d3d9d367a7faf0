"""The journal: buffers changes to durable state until the next commit.

The model reports changes here with the broker lock held. The committing thread collects all changes
since the last commit with `Journal.take_batch`. Between commits, any thread can append the changes
to the log with `Journal.write_pending`.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from ...model.arguments import QueueDeclaration
from ...model.channel import Channel
from ...model.commits import Commit
from ...model.exchanges import Binding, DelayedExchange, Exchange
from ...model.exchanges.schedule import DelayedPage
from ...model.journal import AbstractJournal
from ...model.message import Message, copy_message
from ...model.parameters import ParameterKey
from ...model.queues import BaseQueue, Entry
from ...model.queues.paged import Page
from ..segments import record
from ..segments.frame import ChecksummedBody
from ..segments.log import FRAME_HEADER, Log
from ..segments.segment import Segment
from . import journal_records, kinds
from .journal_records import ONE_ENTRY, JournalRecord, Outcome
from .kinds import SETTLED
from .log_clock import LogClock
from .messages import MAX_STORE_REFS, PENDING, Encoder, Item, SharedMessage
from .reader import MessageReader
from .stores import (
    RECORD_OVERHEAD,
    BaseStore,
    DelayedExchangeStore,
    QueueStore,
    QuorumQueueStore,
    StreamStore,
)

if TYPE_CHECKING:
    from ..commit.committer import Committer

MAX_BATCH_BYTES = 4 << 20
"""The number of uncommitted bytes above which publishers are blocked."""
FULL_MARK = 1 << 61
"""Twice this value is added to `Journal.bytes_left` once the committer knows that the batch is
full.
"""
STORE_TYPES: dict[str, type[QueueStore[Any]]] = {
    "classic": QueueStore,
    "quorum": QuorumQueueStore,
    "stream": StreamStore,
}

_stored_size = attrgetter("stored_size")


@dataclass(slots=True, eq=False)
class Batch:
    """All changes since the last commit. A batch is written as one frame of the log."""

    items: list[Item]
    """New entries and other records, in order and not yet encoded."""
    outcomes: list[Outcome]
    confirms: dict[Channel | Commit, int]
    """The publishes that await this commit: the last sequence number for each channel."""
    stores: dict[BaseStore, None]
    """The stores that changed, as an ordered set."""
    dropped: list[Message]
    """The messages that a store no longer needs, once for each store."""
    dropped_pages: list[Page | DelayedPage]
    """The pages whose entries were all discarded."""
    position: int = 0
    """The log position of the frame, or 0 until the batch is encoded."""
    parts: list[bytes] = field(default_factory=list)
    """The encoded records, as byte strings to be concatenated."""
    large: list[ChecksummedBody] = field(default_factory=list)
    """The large bodies among `parts`."""
    entries: int = 0
    """The number of store entries that refer to the new messages."""
    size: int = 0
    """The size of the new message records, in bytes."""
    dropped_size: int = 0
    """The approximate size of the `dropped` messages, in bytes."""
    freed_size: int = 0
    """The log bytes of `dropped` and `dropped_pages`, which can be reclaimed after an fsync."""
    pending_size: int = 0
    """The approximate size of the new messages before they are encoded, in bytes."""
    usage_changes: list[tuple[Segment, int, int]] | None = None
    """The segment usage updates that remain to be applied after the batch is synced."""


class Journal(AbstractJournal):
    """The in-memory buffer to which virtual hosts report changes to durable state.

    No method waits for the disk. Not thread-safe: callers must hold the broker lock.

    Changes are buffered as objects and encoded only when a batch is written, because one loop over
    a thousand messages takes a third of the time of a thousand separate calls.
    """

    def __init__(
        self,
        log: Log,
        next_store_id: int,
        committer: Committer,
        clock: LogClock,
        compression_threshold: int | None = None,
    ) -> None:
        """Initialize an empty journal.

        `next_store_id` is the ID for the next queue store. Bodies of at least
        `compression_threshold` bytes are compressed; `None` disables compression.
        """
        self.log = log
        self.reader = MessageReader(log)
        self.committer: Committer = committer  # pyright: ignore[reportIncompatibleVariableOverride]  # never reassigned
        self.clock = clock
        self.alarm = clock.model.message_counter
        """The memory alarm, if it counts the messages in memory."""
        self.next_store_id = next_store_id
        self.declarations = self.written_declarations = 0
        self.items: list[Item] = []
        """New entries and other records, in order."""
        self.confirms: dict[Channel | Commit, int] = {}
        """The publishes that await the next commit: the last sequence number for each channel."""
        self.dirty_stores: list[BaseStore] = []
        self.dropped: list[Message] = []
        self.dropped_pages: list[Page | DelayedPage] = []
        self.max_bytes = MAX_BATCH_BYTES
        """The pending size, in bytes, above which `Committer.on_journal_full` is called, once per
        batch.
        """
        self.bytes_left = self.max_bytes
        """The remainder of `max_bytes`. Code that adds a message subtracts its size, and calls
        `signal_full` if the result is negative.
        """
        self.current_batch: Batch | None = None
        """The batch that has been taken but not yet appended to the log."""
        self.written: Batch | None = None
        """The accounting for all frames that `write_pending` has appended since the last commit."""
        self.writing = False
        """Whether `write_pending` is running. Only a signal handler or finalizer can observe it."""
        self._outcomes: list[Outcome] = []
        """The records that stores have contributed to the next batch."""
        self._counters: dict[ParameterKey, int] = {}
        """The counters that have changed since the last batch."""
        self.work_announced = False
        """Whether the committer is aware of changes, so that further ones need no notification."""
        self.unindexed_reads = 0
        """The number of messages that were read only for facts that the next checkpoint stores."""
        self.has_new_sizes = False
        """Whether opening read messages for their sizes, which the next checkpoint stores."""
        self._encoder = Encoder(compression_threshold)

    def enable_compression(self, threshold: int) -> None:
        """Compress the bodies of at least `threshold` bytes that are written from now on."""
        self._encoder.enable_compression(threshold)

    # -- Messages

    def add_shared_entry(self, entry: Entry) -> None:
        """Add an entry whose message is already in another store, sharing the record if possible.

        If another change was reported in between, the message is copied into a second record. This
        preserves the order: the message's effects in one queue happened before it reached the next
        queue.
        """
        message = entry.message
        items = self.items
        last = items[-1] if items else None
        is_last = getattr(last, "message", None) is message
        if is_last and type(last) is SharedMessage and len(last.entries) < MAX_STORE_REFS:
            last.entries.append(entry)
        elif is_last and type(last) is not SharedMessage:
            items[-1] = SharedMessage(message, [last, entry])
        else:
            message = entry.message = copy_message(message)
            message.position = PENDING
            items.append(entry)

    def discard_if_last(self, entry: Entry) -> bool:
        """Discard a settled entry if it is the last pending item, and return whether it was
        discarded.

        A message that passes straight through any number of queues is therefore written only for
        the queue in which it stays.
        """
        if self.items and self.items[-1] is entry and not self._outcomes:
            self.items.pop()
            return True
        return False

    def signal_full(self) -> None:
        """Notify the committer that the batch is full, so that it blocks publishers."""
        self.bytes_left += 2 * FULL_MARK  # Ensures that this happens only once per batch.
        self.committer.on_journal_full()

    # -- Declarations

    def append(self, journal_record: JournalRecord) -> None:
        """Add a record to the next batch."""
        self.items.append(journal_record)
        self.declarations += 1
        if not self.work_announced:
            self.announce_work()

    def announce_work(self) -> None:
        """Notify the committer of new changes. Not needed while `work_announced` is set."""
        self.work_announced = True
        self.committer.notify_work()

    def exchange_added(self, vhost: str, exchange: Exchange) -> None:
        """Record a new durable exchange. A delayed exchange also gets its store here."""
        store_id = 0
        if isinstance(exchange, DelayedExchange):
            store_id = self.next_store_id
            self.next_store_id += 1
            DelayedExchangeStore(self, store_id).attach(exchange)
        self.append(journal_records.exchange_added(vhost, exchange, store_id))

    def exchange_removed(self, vhost: str, exchange: Exchange) -> None:
        """Record that an exchange and all its bindings were deleted."""
        self.append(journal_records.make_record(kinds.EXCHANGE_REMOVED, vhost, exchange.name))

    def new_store(self, declaration: QueueDeclaration) -> QueueStore[Any]:
        """Create the store, with a new ID, for a durable queue that is about to be created."""
        kind = str(declaration.arguments.get("x-queue-type", "classic"))
        self.next_store_id += 1
        return self.make_store(kind, self.next_store_id - 1)

    def make_store(self, kind: str, number: int) -> QueueStore[Any]:
        """Create the store object with ID `number` for a queue of type `kind`."""
        return STORE_TYPES[kind](self, number)

    def queue_added(self, queue: BaseQueue) -> None:
        """Record a new durable queue."""
        self.append(journal_records.queue_added(queue, store_id_of(queue)))

    def queue_removed(self, queue: BaseQueue) -> None:
        """Record that a queue was deleted, along with its entries and bindings."""
        store = queue.store
        assert isinstance(store, QueueStore)
        store.discard_outcomes()  # The deletion record supersedes the entries' pending changes.
        self.append(journal_records.make_record(kinds.QUEUE_REMOVED, store.store_id))

    def parameter_set(self, vhost: str, component: str, name: str, value: object) -> None:
        """Record a runtime parameter's new value, or its removal if `value` is `None`."""
        self._counters.pop((vhost, component, name), None)
        self.append(journal_records.make_record(kinds.PARAMETER_SET, vhost, component, name, value))

    def counter_set(self, key: ParameterKey, value: int) -> None:
        """Record a parameter that changes often. A commit has only its latest value."""
        self._counters[key] = value
        if not self.work_announced:
            self.announce_work()

    def bound(self, vhost: str, binding: Binding) -> None:
        """Record a new binding between a durable source and a durable destination."""
        self.append(journal_records.bound(kinds.BOUND, vhost, binding))

    def unbound(self, vhost: str, binding: Binding) -> None:
        """Record that a binding was removed."""
        self.append(journal_records.bound(kinds.UNBOUND, vhost, binding))

    # -- Committing

    @property
    def size(self) -> int:
        """The approximate size, in bytes, of the messages that await the next commit."""
        return self.max_bytes - (
            self.bytes_left if self.bytes_left < FULL_MARK else self.bytes_left - 2 * FULL_MARK
        )

    @property
    def dropped_size(self) -> int:
        """The size, in bytes, of the settled messages held until the commit, estimated from the
        last one.
        """
        dropped = self.dropped
        return len(dropped) * (len(dropped[-1].body) + RECORD_OVERHEAD) if dropped else 0

    @property
    def has_work(self) -> bool:
        """Whether any change has yet to be written, or any publish to be confirmed."""
        return bool(self.items or self.dirty_stores or self.confirms or self._counters)

    def stop(self) -> None:
        """Discard all changes from now on, because no more batches will be taken."""
        self.current_batch = self.written = None
        for name in ("items", "dirty_stores", "dropped", "dropped_pages"):
            # Code that reports a change may read the last item.
            setattr(self, name, deque(maxlen=1))

    def take_batch(self) -> Batch:
        """Return all changes since the last commit, and start a new batch.

        If the previous batch has not reached the log yet, return that batch again. A
        `KeyboardInterrupt` loses nothing: it can only be raised at a call or in a loop, and the
        statements that must run together contain neither.
        """
        if self.current_batch is not None:
            return self.current_batch
        stores: dict[BaseStore, None] = {}
        self._collect_outcomes(stores)
        batch = Batch(
            self.items,
            self._outcomes,
            self.confirms,
            stores,
            self.dropped,
            self.dropped_pages,
            dropped_size=self.dropped_size,
            pending_size=self.size,
        )
        self.current_batch = batch
        self.items = []
        self._outcomes = []
        self.dirty_stores = []
        self.confirms = {}
        self.dropped = []
        self.dropped_pages = []
        self.bytes_left = self.max_bytes
        self.work_announced = False
        return batch

    def _collect_outcomes(self, changed: dict[BaseStore, None]) -> None:
        """Move the stores' changes into `_outcomes`, followed by a time record if one is needed.

        The stores are added to `changed`.
        """
        if self._counters:
            self._outcomes += [
                journal_records.make_record(kinds.PARAMETER_SET, *key, value)
                for key, value in self._counters.items()
            ]
            self._counters = {}
        timed = self.clock.times.diverged
        for store in self.dirty_stores:
            changed[store] = None
            store.flush_outcomes(self._outcomes)
            timed = timed or store.timed
        if timed and (self.items or self._outcomes) and self.clock.needs_record():
            self._outcomes.append(self.clock.time_record())

    def write_pending(self) -> None:
        """Append the pending changes to the log as one frame, without a commit.

        The accounting is added to `written`, and `confirms` stay pending. There must be no
        `current_batch`. An interrupt loses nothing: the changes stay pending until the log has
        their frame, and the `finally` blocks that then remove them make no calls.

        Raises:
            OSError: The write failed. The log keeps the frame, and writes it on the next sync.
        """
        log, stores, written = self.log, self.dirty_stores, self.written
        begin = log.end
        if written is None:
            written = self.written = Batch([], [], {}, {}, [], [], begin)
        store = stores[0] if len(stores) == 1 else None
        # Nearly every call has one publish or one ack in a classic queue without times.
        if type(store) is not QueueStore or (
            store.queue.expiring or self.clock.times.diverged or self._outcomes
        ):
            return self._write_many(written)
        items, dropped = self.items, self.dropped
        if len(items) == 1 and not (dropped or store.settled or store.delivered):
            entries = size = 0
            try:
                self.writing, store.dirty = True, False
                parts, entries, size, large = self._encoder.encode([items[0]], begin + FRAME_HEADER)
                log.append(parts, large)
            finally:
                self.writing = False
                if log.end != begin:
                    written.entries += entries
                    written.size += size
                    written.stores[store] = None
                    del items[0], stores[0]
                    self.bytes_left = self.max_bytes
            return None
        settled = store.settled
        if items or len(settled) != 1 or len(dropped) != 1 or self.dropped_pages:
            return self._write_many(written)
        if store.delivered and store.delivered != settled:
            return self._write_many(written)
        message = dropped[0]
        size = len(message.body)
        try:
            self.writing, store.dirty = True, False
            log.append((record.encode(SETTLED, ONE_ENTRY.pack(store.store_id, settled[0])),))
        finally:
            self.writing = False
            if log.end != begin:
                if message.position >= written.position:
                    written.entries -= 1
                    written.size -= message.stored_size
                else:
                    written.dropped += [message]
                    written.dropped_size += size + RECORD_OVERHEAD
                    written.freed_size += message.stored_size
                written.stores[store] = None
                del settled[0], store.delivered[:1], dropped[0], stores[0]
        return None

    def _write_many(self, written: Batch) -> None:
        log, outcomes = self.log, self._outcomes
        begin = log.end
        try:
            self.writing = True
            # A signal handler may add changes. Those are not counted here, and so stay pending.
            dropped, store_count = self.dropped[:], len(self.dirty_stores)
            self._collect_outcomes(written.stores)
            items = self.items[:]
            item_count, drop_count = len(items), len(dropped)
            items += outcomes
            parts, entries, size, large = self._encoder.encode(items, begin + FRAME_HEADER)
            kept: list[Message] = []
            kept_size = freed = 0
            for message in dropped:
                if message.position >= written.position:  # Its entry is not counted yet either.
                    entries -= 1
                    size -= message.stored_size
                else:
                    kept.append(message)
                    kept_size += len(message.body) + RECORD_OVERHEAD
                    freed += message.stored_size
            for page in self.dropped_pages:
                freed += page.stored_size
            try:
                if parts:
                    log.append(parts, large)
            finally:
                if log.end != begin or not parts:
                    written.entries += entries
                    written.size += size
                    if kept or self.dropped_pages:
                        written.dropped += kept
                        written.dropped_size += kept_size
                        written.freed_size += freed
                        written.dropped_pages += self.dropped_pages
                        del self.dropped_pages[:]
                    del self.items[:item_count], self.dropped[:drop_count]
                    del self.dirty_stores[:store_count], outcomes[:]
                    self.bytes_left = self.max_bytes
        finally:
            self.writing = False

    def encode(self, batch: Batch) -> None:
        """Encode a batch as records positioned at the end of the log.

        Call this without the broker lock, so that other threads can run. That is safe because the
        contents of a batch do not change after it is taken.
        """
        begin = self.log.end
        encoded = self._encoder.encode(batch.items + batch.outcomes, begin + FRAME_HEADER)
        batch.parts, batch.entries, batch.size, batch.large = encoded
        batch.freed_size = sum(map(_stored_size, (*batch.dropped, *batch.dropped_pages)))
        batch.position = begin


def store_id_of(queue: BaseQueue) -> int:
    """Return the ID of a durable queue's store."""
    assert isinstance(queue.store, QueueStore)
    return queue.store.store_id
