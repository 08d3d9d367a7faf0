"""Batching of concurrent `basic.get` calls into one backend request per queue."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from contextlib import suppress

from minibroker.errors import AMQPError

from .queue import BackendQueue
from .stored_queue import BackendEntry
from .write_batch import WriteBatch


class BatchedGets:
    """A batch of `get` calls, with the messages leased in advance for the later calls.

    Used as a context manager. Inside the `with` block, each `get` on the connection is served from
    this batch.
    """

    def __init__(self, writes: WriteBatch, queues: Iterable[str]) -> None:
        self._writes, self._leases = writes, writes.leases
        self._remaining = Counter(queues)
        self._leased: dict[BackendQueue, deque[BackendEntry]] = {}
        self._empty: set[BackendQueue] = set()

    def __enter__(self) -> None:
        self._leases.batched_get = self.take

    def __exit__(self, *_: object) -> None:
        """Requeue the leased messages that no `get` has taken."""
        self._leases.batched_get = None
        unused = [entry for entries in self._leased.values() for entry in entries]
        if unused:  # a channel was closed during the batch
            self._leases.schedule_requeue(unused)
            # connection lost: they are redelivered when their leases expire
            with suppress(AMQPError):
                self._writes.flush()

    def take(self, queue: BackendQueue) -> BackendEntry | None:
        """Return the next leased message of `queue`, or `None` if the queue is empty."""
        leased = self._leased.setdefault(queue, deque())
        if not leased and queue not in self._empty:
            leased += queue.take(max(self._remaining[queue.name], 1))
            if not leased:
                self._empty.add(queue)
            else:  # one size request gives the remaining count for every leased message
                behind = queue.count_after_get(leased[-1])
                for index, entry in enumerate(reversed(leased)):
                    entry.remaining = behind + index
        self._remaining[queue.name] -= 1
        return leased.popleft() if leased else None
