"""The messages that a name in `drop_oldest` covers, and the order in which they are dropped.

A retry is a new log record of an old job, so positions do not give the age of jobs. But jobs start
in order and have the same delays, so the job with the most attempts is the oldest one.
Callers must hold the broker lock.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from heapq import heappop, heappush
from weakref import WeakKeyDictionary

from ...jobs.headers import RETRY_COUNT, count_in
from ...model.jobs import JobQueue, waiting_part
from ...model.queues import BaseQueue, Entry, Queue, QuorumQueue
from ...model.queues.paged import Page, PageOrEntry
from ...model.vhost import VHost


@dataclass(slots=True, eq=False)
class Backlog:
    """The stored queues that one name covers in one virtual host."""

    work_queue: BaseQueue
    """The queue whose dead-letter settings apply to all of them."""
    queues: list[Queue]

    @classmethod
    def named(cls, vhost: VHost, name: str) -> Backlog | None:
        """Return a queue with its retry queues, or `None` if none of them can drop messages."""
        if (queue := vhost.queues.get(name)) is None:
            return None
        covered = [queue, *JobQueue.find(vhost, name).retry_queues]
        stored = [each for each in covered if isinstance(each, Queue) and each.store is not None]
        return cls(_work_queue_of(queue), stored) if stored else None

    def withheld(self) -> Iterator[Entry]:
        """Yield the entries that bridges hold, and the due retries that wait for room."""
        for connection in self.work_queue.vhost.connections:
            for channel in connection.channels if connection._is_bridge_source else ():
                yield from (each for each in channel._unacked.values() if each.queue in self.queues)
        for queue in self.queues:
            if queue is not self.work_queue and isinstance(queue, QuorumQueue):
                yield from (letter.entry for letter in queue.held.values())

    def oldest_position(self) -> int | None:
        """Return the lowest log position of the messages, without loading any of them."""
        firsts = [_position(each) for each in self.withheld()]
        runs = (run.pieces_from(0) for queue in self.queues for run in queue.ready.runs())
        firsts += (next((at for at in map(_position, run) if at > 0), 0) for run in runs)
        return min((each for each in firsts if each > 0), default=None)

    def pieces(self) -> Iterator[tuple[BaseQueue, PageOrEntry]]:
        """Yield all pages and entries with their queues, without loading the pages."""
        yield from ((each.queue, each) for each in self.withheld())
        for queue in self.queues:
            yield from ((queue, piece) for _, _, piece in queue.ready.pieces())

    def before(self, end: float) -> Iterator[Entry]:
        """Yield the work queue's entries before a log position. The caller must remove each."""
        queue = self.work_queue
        if not isinstance(queue, Queue) or queue not in self.queues:
            return
        yield from [each for each in self.withheld() if 0 < _position(each) < end]
        # 0 is the position of an older transient message.
        while (entry := queue.ready.oldest()) is not None and 0 <= _position(entry) < end:
            yield entry


@dataclass(slots=True, order=True)
class _Candidate:
    rank: tuple[int, bool, int]
    queue: BaseQueue = field(compare=False)
    piece: PageOrEntry = field(compare=False)


class RetryFinder:
    """Finds the jobs that have failed before. It reads each page at most once for that."""

    def __init__(self) -> None:
        self._most_retries: WeakKeyDictionary[Page, int] = WeakKeyDictionary()
        self.readable_bytes = 0
        """The size of the pages that may still be read. The others wait for a later round."""

    def oldest_first(self, backlog: Backlog) -> Iterator[Entry | None]:
        """Yield the retried jobs, and `None` whenever the caller may release the lock."""
        if backlog.queues == [backlog.work_queue]:
            return
        heap: list[_Candidate] = []

        def add(queue: BaseQueue, piece: PageOrEntry, retries: int) -> None:
            is_waiting = queue is not backlog.work_queue  # behind the retries that have returned
            if (retries or is_waiting) and (position := _position(piece)) > 0:
                heappush(heap, _Candidate((-max(retries, 1), is_waiting, position), queue, piece))

        for queue, piece in list(backlog.pieces()):
            add(queue, piece, self._count_retries(queue, piece))
            yield None
        while heap:
            oldest = heappop(heap)
            queue, piece = oldest.queue, oldest.piece
            if not isinstance(piece, Page):
                yield piece
            elif queue.store is not None and len(piece) == 1:
                yield queue.store.load(piece)[0]
            elif queue.store is not None:  # Parts, because the bodies may not fit into memory.
                for at, entry in enumerate(queue.store.load(piece)):
                    add(queue, piece.part(at, at + 1), _retries_of(entry))
                yield None

    def _count_retries(self, queue: BaseQueue, piece: PageOrEntry) -> int:
        if not isinstance(piece, Page):
            return _retries_of(piece)
        if piece not in self._most_retries and self.readable_bytes > 0 and queue.store is not None:
            self.readable_bytes -= piece.stored_size
            retried = queue.store.load_matching(piece, RETRY_COUNT.encode())
            self._most_retries[piece] = max(map(_retries_of, retried), default=0)
        return self._most_retries.get(piece, 0)


def _work_queue_of(queue: BaseQueue) -> BaseQueue:
    """Return the work queue of a retry queue. Any other queue is its own work queue."""
    is_retry_queue = waiting_part(queue).role == "retry"
    return queue.vhost.queues.get(queue.part.work_queue, queue) if is_retry_queue else queue


def _retries_of(entry: Entry) -> int:
    return count_in(entry.message.headers, RETRY_COUNT)


def _position(piece: PageOrEntry) -> int:
    if isinstance(piece, Page):
        return piece.positions[0]
    return piece.queue.original_message(piece).position
