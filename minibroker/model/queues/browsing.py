"""What a queue holds, to look at from any mark on: nothing is taken, and little is loaded.

Called under the broker's lock. An entry that is still there keeps its mark, so whoever looks on
later goes on behind the last one seen, whatever came or left meanwhile.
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
"""Entries that are loaded together: nobody may ask for more, and each has a body."""
State: TypeAlias = Literal["ready", "unacked", "delayed"]


class Mark(NamedTuple):
    """Where an entry stands among those of its queue."""

    rank: int
    """What has a lower one goes out first; see `Run`."""
    number: int
    """The entry's; in a stream its offset."""

    @property
    def behind(self) -> Mark:
        """Where it goes on."""
        return Mark(self.rank, self.number + 1)


class SeenEntry(NamedTuple):
    """An entry as somebody saw it."""

    mark: Mark
    entry: Entry
    state: State
    due: int | None = None
    """When it goes out again that waits for its retry, in milliseconds since the epoch."""


UNACKED = -10_000
READY = 1
"""The rank of what never went out, in a queue without priorities, and of a stream's entries."""
DELAYED = 10_000
BEGINNING = Mark(2 * UNACKED, 0)


def look(
    queue: BaseQueue, since: Mark, most: int, handed_out: Iterable[Entry] | None = None
) -> Iterator[SeenEntry]:
    """Entries from a mark on, in the order in which they go out, until enough were seen.

    `handed_out` is what is unacked anywhere in the virtual host, for who wants to see that, too,
    and what waits for its retry; up to `most` of each. Raises InternalError when the log cannot be
    read.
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
    """The entry of a number, if a consumer can get it now, or after its retry. Raises as `look`."""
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
    """Where it goes on behind the entry of a number; if that has left, with what never did."""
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
    """The entries of a page from a number on, which stay where they are."""
    assert queue.place is not None
    for start in range(page.index(number), len(page), at_once):
        yield from queue.place.load(page.part(start, start + at_once))
