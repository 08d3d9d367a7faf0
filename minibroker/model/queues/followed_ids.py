"""Knows the message IDs of all of a queue's entries, for conditional publishes.

A condition is checked without releasing the broker lock, so it cannot scan as `IdIndex` does. This
index reads the backlog once, in steps, and then follows every change. Only the queues of unique
jobs, results and schedules pay for that.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from .browsing import BEGINNING, BrowsedEntry, Cursor, browse_up_to, find
from .classic import Queue
from .entry import Entry
from .id_index import id_of
from .id_table import IdTable
from .listeners import QueueListener, combine_listeners
from .quorum import QuorumQueue

BATCH_SIZE = 64
"""The number of entries that one step indexes."""


class FollowedIds(QueueListener):
    """The IDs of one queue's ready, unacked, delayed and held entries."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self.restart()
        queue.listener = combine_listeners(self, queue.listener)

    @staticmethod
    def of(queue: Queue) -> FollowedIds:
        """Return a queue's index, and create it if there is none. It may not be complete."""
        queue.followed_ids = queue.followed_ids or FollowedIds(queue)
        return queue.followed_ids

    @property
    def is_complete(self) -> bool:
        """Whether the backlog has been read."""
        return self._since is None

    def restart(self) -> None:
        """Forget all IDs, because entries have changed without notice, as in a purge."""
        self._table, self._last = IdTable(), self._queue.seq
        self._since: Cursor | None = BEGINNING
        self._add_withheld()

    def step(self) -> bool:
        """Index a batch of the backlog, and return whether more remains."""
        if self._since is None:
            return False
        batch = list(islice(browse_up_to(self._queue, self._since, self._last), BATCH_SIZE))
        for seen in batch:
            self.on_enqueue(seen.entry)
        self._since = batch[-1].cursor.successor if batch else None
        if not batch:
            self._add_withheld()  # an expired entry may have begun to wait for disk space
        return bool(batch)

    def _add_withheld(self) -> None:
        """Add the entries that browsing omits, which can return to a position before the cursor."""
        queue = self._queue
        self._add_missing(each for each in queue.vhost.unacked_entries() if each.queue is queue)
        if isinstance(queue, QuorumQueue):
            self._add_missing(queue.delayed)

    def _add_missing(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            self.on_remove(entry)
            self.on_enqueue(entry)

    def queued(self, message_id: str) -> list[BrowsedEntry]:
        """Return the ready, delayed and held entries with an ID, in delivery order."""
        found = filter(None, (find(self._queue, each) for each in self._numbers(message_id)))
        return sorted(seen for seen in found if id_of(seen.entry) == message_id)

    def unacked(self, message_id: str) -> list[Entry]:
        """Return the unacked entries with an ID, and those that wait for disk space to expire."""
        queue, numbers = self._queue, self._numbers(message_id)
        candidates = queue.vhost.unacked_entries() if numbers else ()
        own = (each for each in candidates if each.queue is queue and each.seq in numbers)
        return [each for each in own if id_of(each) == message_id]

    def _numbers(self, message_id: str) -> set[int]:
        while self.step():  # only if no `index` request has come first
            pass
        return set(self._table.numbers(hash(message_id)))

    def on_enqueue(self, entry: Entry) -> None:
        """Add an entry, unless it has no ID."""
        if message_id := id_of(entry):
            self._table.add(hash(message_id), entry.seq)

    def on_deliver(self, entry: Entry) -> None:
        """Add an entry that leaves the backlog before it has been read."""
        if self._since is not None:
            self._add_missing([entry])

    def on_remove(self, entry: Entry) -> None:
        """Remove an entry."""
        if self._table.size:
            self._table.discard(hash(id_of(entry)), entry.seq)
