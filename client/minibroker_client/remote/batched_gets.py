"""Batching of concurrent `basic.get` calls into one backend request per queue."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from minibroker.errors import AMQPError

from .remote_queue import RemoteEntry, RemoteQueue

if TYPE_CHECKING:
    from .remote_connection import RemoteConnection


class BatchedGets:
    """A batch of `get` calls, with the messages leased in advance for the later calls.

    Used as a context manager. Inside the `with` block, each `get` on the connection is served from
    this batch.
    """

    def __init__(self, connection: RemoteConnection, queues: Iterable[str]) -> None:
        self._connection = connection
        self._left = Counter(queues)
        self._leased: dict[RemoteQueue, deque[RemoteEntry]] = {}
        self._empty: set[RemoteQueue] = set()

    def __enter__(self) -> None:
        self._connection.getting = self

    def __exit__(self, *_: object) -> None:
        """Requeue the leased messages that no `get` has taken."""
        connection = self._connection
        connection.getting = None
        left = [entry for entries in self._leased.values() for entry in entries]
        if left:  # a channel was closed during the batch
            connection.return_later(left)
            # connection lost: they are redelivered when their leases expire
            with suppress(AMQPError):
                connection.flush()

    def take(self, queue: RemoteQueue) -> RemoteEntry | None:
        """Return the next leased message of `queue`, or `None` if the queue is empty."""
        leased = self._leased.setdefault(queue, deque())
        if not leased and queue not in self._empty:
            leased += self._connection.take(queue, max(self._left[queue.name], 1))
            if not leased:
                self._empty.add(queue)
            else:  # one size request gives the remaining count for every leased message
                behind = queue.count_behind(leased[-1])
                for place, entry in enumerate(reversed(leased)):
                    entry.behind = behind + place
        self._left[queue.name] -= 1
        return leased.popleft() if leased else None
