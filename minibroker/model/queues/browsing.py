"""Browsing a queue's entries from a cursor, without consuming them or loading many from disk.

Callers must hold the broker lock. An entry keeps its cursor while it is in the queue, so browsing
can resume after the last entry seen, regardless of changes in between.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import nsmallest
from operator import attrgetter
from typing import Literal, NamedTuple, TypeAlias

from .base import BaseQueue
from .classic import Queue
from .entry import Entry
from .paged import Page
from .quorum import QuorumQueue
from .ready import Run
from .stream import Stream

_number = attrgetter("seq")

AT_ONCE = 16
"""Entries loaded from disk at a time. Kept small because the caller may stop early."""
State: TypeAlias = Literal["ready", "unacked", "delayed"]


class Mark(NamedTuple):
    """An entry's position in its queue's delivery order."""

    rank: int
    """The group of the entry. Lower ranks are delivered first; see `Run`."""
    number: int
    """The entry's sequence number, or its offset in a stream."""

    @property
    def behind(self) -> Mark:
        """The cursor immediately after this one."""
        return Mark(self.rank, self.number + 1)


class SeenEntry(NamedTuple):
    """An entry with its cursor and state at the time it was browsed."""

    mark: Mark
    entry: Entry
    state: State
    due: int | None = None
    """When a delayed retry is due, in milliseconds since the epoch."""


UNACKED = -10_000
READY = 1
"""The rank of stream entries, and of never-delivered entries in a queue without priorities."""
DELAYED = 10_000
BEGINNING = Mark(2 * UNACKED, 0)


def look(
    queue: BaseQueue, since: Mark, most: int, handed_out: Iterable[Entry] | None = None
) -> Iterator[SeenEntry]:
    """Lazily yield a queue's entries in delivery order, starting at a cursor.

    Pass the virtual host's unacked entries as `unacked` to also get up to `limit` unacked entries
    and up to `limit` entries that await a delayed retry. Raises `InternalError` if the log cannot
    be read.
    """
    if handed_out is not None and since.rank <= UNACKED:
        held = (each for each in handed_out if each.queue is queue and each.seq >= since.number)
        for entry in nsmallest(most, held, key=_number):
            yield SeenEntry(Mark(UNACKED, entry.seq), entry, "unacked")
    if isinstance(queue, Stream) and since.rank <= READY:
        begin = since.number if since.rank == READY else 0
        for offset in range(max(begin, queue.offsets.first), queue.offsets.next):
            yield SeenEntry(Mark(READY, offset), queue.offsets.at(offset), "ready")
    elif isinstance(queue, Queue):
        for run in queue.ready.runs():
            if run.rank >= since.rank:
                yield from _ready(queue, run, since.number if run.rank == since.rank else 0)
    if handed_out is not None and isinstance(queue, QuorumQueue):
        begin = since.number if since.rank == DELAYED else 0
        waiting = (each for each in queue.delayed if each.seq >= begin)
        for each in nsmallest(most, waiting, key=_number):
            yield SeenEntry(Mark(DELAYED, each.seq), each, "delayed", queue.delayed[each].when)


def find(queue: BaseQueue, number: int) -> SeenEntry | None:
    """Return the ready or delayed entry with a sequence number, or None.

    Raises `InternalError` if the log cannot be read.
    """
    if isinstance(queue, Stream):
        there = queue.offsets.first <= number < queue.offsets.next
        return SeenEntry(Mark(READY, number), queue.offsets.at(number), "ready") if there else None
    if isinstance(queue, Queue):
        for run in queue.ready.runs():
            seen = next(_ready(queue, run, number, 1), None)
            if seen is not None and seen.mark.number == number:
                return seen
    if isinstance(queue, QuorumQueue):
        for each, timer in queue.delayed.items():
            if each.seq == number:
                return SeenEntry(Mark(DELAYED, number), each, "delayed", timer.when)
    return None


def behind(queue: BaseQueue, number: int) -> Mark:
    """Return the cursor after the entry with a sequence number.

    If that entry is gone, the cursor points into the never-delivered entries.
    """
    seen = find(queue, number)
    if seen is not None:
        return seen.mark.behind
    runs = queue.ready.runs() if isinstance(queue, Queue) else ()
    return Mark(next((run.rank for run in runs if run.rank % 2), READY), number + 1)


def _ready(queue: Queue, run: Run, number: int, at_once: int = AT_ONCE) -> Iterator[SeenEntry]:
    for piece in run.pieces_from(number):
        found = _loaded(queue, piece, number, at_once) if isinstance(piece, Page) else (piece,)
        for entry in found:
            yield SeenEntry(Mark(run.rank, entry.seq), entry, "ready")


def _loaded(queue: Queue, page: Page, number: int, at_once: int) -> Iterator[Entry]:
    """Load a page's entries from a sequence number on, leaving the page in the queue."""
    assert queue.place is not None
    for start in range(page.index(number), len(page), at_once):
        yield from queue.place.load(page.part(start, start + at_once))
