"""Records in which broker run, and at what time, the messages of a queue have arrived.

An entry stores neither fact. Both change rarely compared with the sequence number, so each is a
short list of `(first sequence number, value)` marks. Callers must hold the broker lock.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import itemgetter

from ..parameters import LINK_ARRIVALS
from ..queues import Entry, Queue
from ..queues.listeners import QueueListener, combine_listeners
from ..queues.paged import Page

type Marks[T] = list[tuple[int, T]]
MARK_INTERVAL = 1000
"""The minimum milliseconds between two time marks."""
SAVE_INTERVAL = 60_000
"""The minimum milliseconds between two writes of the marks, except for a new epoch."""
AGE_PRECISION = 16
"""A time mark is deleted if it follows the previous one within this fraction of its age."""
_first = itemgetter(0)


class Arrivals(QueueListener):
    """The epochs and arrival times of one queue's messages. It sets `queue.arrivals`.

    A sequence number recurs in a recreated queue, in a copy of a data directory, and after a power
    failure. The messages of each broker run therefore get a random epoch.
    """

    def __init__(self, queue: Queue) -> None:
        self._queue, vhost = queue, queue.vhost
        self._now = vhost.now
        stored = vhost.broker.parameters.get((vhost.name, LINK_ARRIVALS, queue.name))
        epochs, times = stored or ([(0, vhost.broker.unique_name())], [(0, vhost.now())])
        self._epochs: Marks[str] = [(seq, epoch) for seq, epoch in epochs]
        """Replaced instead of modified, because `epoch_of` does not hold the lock."""
        self._times: Marks[int] = [(seq, time) for seq, time in times]
        self._has_own_epoch = stored is None
        self._next_mark = self._next_save = 0
        queue.arrivals = self
        queue.listener = combine_listeners(self, queue.listener)
        if stored is None:
            self._save()

    def epoch_of(self, seq: int) -> str:
        """Return the epoch of a sequence number. The caller need not hold the lock."""
        epochs = self._epochs
        return epochs[bisect_right(epochs, seq, key=_first) - 1][1]

    def oldest_age(self) -> int | None:
        """Return the age of the oldest ready or unacked message in milliseconds, if there is one.

        A message that is older than the record counts from the record's creation.
        """
        if (seq := self._oldest_seq()) is None:
            return None
        return max(0, self._now() - _marks_from(self._times, seq)[0][1])

    def on_enqueue(self, entry: Entry) -> None:
        """Add the marks that are due."""
        now = self._now()
        if now < self._next_mark:
            return
        self._next_mark = now + MARK_INTERVAL
        if not self._has_own_epoch:
            self._has_own_epoch, seq = True, entry.seq
            # The earlier run may have used this number for a message that was not stored.
            self._times = [each for each in self._times if each[0] < seq]
            earlier = [each for each in self._epochs if each[0] < seq]
            self._epochs = [*earlier, (seq, self._queue.vhost.broker.unique_name())]
        self._times.append((entry.seq, now))
        if now >= self._next_save:
            self._next_save = now + SAVE_INTERVAL
            self._prune(self._oldest_seq() or entry.seq, now)
            self._save()

    def on_deliver(self, entry: Entry) -> None:
        """Do nothing."""

    def on_remove(self, entry: Entry) -> None:
        """Do nothing."""

    def _oldest_seq(self) -> int | None:
        queue = self._queue
        pieces = [next(run.pieces_from(0), None) for run in queue.ready.runs()]
        if queue.unacked:
            pieces += [each for each in queue.vhost.unacked_entries() if each.queue is queue]
        numbers = (
            each.seqs[0] if isinstance(each, Page) else each.first_seq
            for each in pieces
            if each is not None
        )
        return min(numbers, default=None)

    def _prune(self, oldest: int, now: int) -> None:
        """Delete the marks of removed messages, and thin out the old time marks."""
        self._epochs = _marks_from(self._epochs, oldest)
        first, *others = _marks_from(self._times, oldest)
        self._times = kept = [first]
        for seq, time in others:
            if (time - kept[-1][1]) * AGE_PRECISION >= now - time:
                kept.append((seq, time))

    def _save(self) -> None:
        if self._queue.store is not None:
            marks = [[*map(list, self._epochs)], [*map(list, self._times)]]
            self._queue.vhost.store_parameter(LINK_ARRIVALS, self._queue, marks)


def _marks_from[T](marks: Marks[T], seq: int) -> Marks[T]:
    """Return the mark that covers a sequence number, and all later ones."""
    return marks[max(0, bisect_right(marks, seq, key=_first) - 1) :]
