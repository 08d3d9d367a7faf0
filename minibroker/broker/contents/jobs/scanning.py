"""Finds a work queue's waiting places, and reads the entries of a queue, in small steps."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from itertools import islice, takewhile
from typing import TypeAlias, TypeVar

from ....model.jobs import WaitingPlace, waiting_place
from ....model.queues import BaseQueue, Entry, Queue, QuorumQueue
from ....model.queues.browsing import (
    BEGINNING,
    HELD,
    Cursor,
    browse_up_to,
    last_number,
    search_ready,
)
from ....model.vhost import VHost

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
BATCH_SIZE = 32
"""The number of messages read per step."""
NAMES_PER_STEP = 1000


def find_places(vhost: VHost, queue: str) -> Steps[list[WaitingPlace]]:
    """Return a work queue's waiting places, in the order in which jobs pass through them."""
    places: dict[str, WaitingPlace] = {}
    for names in batches([*vhost.exchanges, *vhost.queues], NAMES_PER_STEP):
        for name in names:
            place = waiting_place(vhost, name) if name.startswith(queue) else None
            if place is not None and place.work_queue == queue:
                places[name] = place
        yield
    return sorted(places.values(), key=lambda place: (place.order, place.holder.name))


def batches(items: Sequence[T], size: int = BATCH_SIZE) -> Iterator[Sequence[T]]:
    """Split a sequence into consecutive parts."""
    return (items[start : start + size] for start in range(0, len(items), size))


def queued_entries(queue: BaseQueue, text: bytes = b"") -> Iterator[Sequence[Entry]]:
    """Yield batches of the entries that are ready now, or await a quorum queue's delayed retry.

    Entries whose encoded message lacks `text` may be omitted.
    """
    if isinstance(queue, QuorumQueue):
        yield from batches(list(queue.delayed))
    if text and isinstance(queue, Queue):
        yield from search_ready(queue, text)
    else:
        yield from _browse(queue, BEGINNING, HELD)


def staged_entries(queue: BaseQueue, text: bytes = b"") -> Iterator[Sequence[Entry]]:
    """Yield batches of a delay queue's entries, including expired ones that cannot leave yet.

    The states are read in the order in which an entry passes through them, so none is missed.
    """
    yield from queued_entries(queue, text)
    for postponed in batches(list(queue.vhost.dead_letters.postponed)):
        yield [entry for entry, _ in postponed if entry.queue is queue]
    yield from _browse(queue, Cursor(HELD, 0), HELD + 1)


def _browse(queue: BaseQueue, since: Cursor, end_rank: int) -> Iterator[Sequence[Entry]]:
    last = last_number(queue)
    while not queue.deleted:
        found = browse_up_to(queue, since, last)
        batch = list(islice(takewhile(lambda seen: seen.cursor.rank < end_rank, found), BATCH_SIZE))
        if not batch:
            return
        since = batch[-1].cursor.successor
        yield [seen.entry for seen in batch]
