"""Reads the entries of a queue in small steps, and finds those with a message ID."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from itertools import islice, takewhile
from typing import TypeAlias, TypeVar

from ....model.queues import BaseQueue, Entry, Queue, QuorumQueue
from ....model.queues.browsing import (
    BEGINNING,
    HELD,
    Cursor,
    browse_up_to,
    last_number,
    search_ready,
)
from ....wire.amqp.encoded_properties import for_reading

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
BATCH_SIZE = 32
"""The number of messages read per step."""


class IdMatcher:
    """A predicate for the entries that have a message ID."""

    def __init__(self, message_id: str) -> None:
        self.message_id, self.encoded = message_id, message_id.encode(errors="surrogatepass")

    def __call__(self, entry: Entry) -> bool:
        """Return whether an entry's message has the ID."""
        properties = entry.message.properties
        if properties.encoded and self.encoded not in properties.encoded:
            return False  # avoids decoding
        return for_reading(properties).message_id == self.message_id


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
