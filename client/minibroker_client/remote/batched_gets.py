"""Several `get`s that are asked for at once: the system gets one question for those of a queue."""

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
    """The `get`s of one call, by their queues, with what is leased for the later ones.

    While it is entered, each `get` of the connection is the next one of them.
    """

    def __init__(self, connection: RemoteConnection, queues: Iterable[str]) -> None:
        self._connection = connection
        self._left = Counter(queues)
        self._leased: dict[RemoteQueue, deque[RemoteEntry]] = {}
        self._empty: set[RemoteQueue] = set()

    def __enter__(self) -> None:
        self._connection.getting = self

    def __exit__(self, *_: object) -> None:
        """Give back what nobody took."""
        connection = self._connection
        connection.getting = None
        left = [entry for entries in self._leased.values() for entry in entries]
        if left:  # a channel was closed meanwhile
            connection.return_later(left)
            with suppress(AMQPError):  # it is lost: they come back when their lease ends
                connection.flush()

    def take(self, queue: RemoteQueue) -> RemoteEntry | None:
        """A leased message for one of them, None when there is none."""
        leased = self._leased.setdefault(queue, deque())
        if not leased and queue not in self._empty:
            leased += self._connection.take(queue, max(self._left[queue.name], 1))
            if not leased:
                self._empty.add(queue)
            else:  # one question to the system tells how many are behind each of them
                behind = queue.count_behind(leased[-1])
                for place, entry in enumerate(reversed(leased)):
                    entry.behind = behind + place
        self._left[queue.name] -= 1
        return leased.popleft() if leased else None
