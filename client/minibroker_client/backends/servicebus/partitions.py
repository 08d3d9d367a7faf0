"""Reading a queue that serves as a log, even if it is partitioned.

Each partition numbers its messages separately, and the top 16 bits of a sequence number are the
partition. Messages with the same partition key are stored in one partition, in order. A peek
returns messages of whichever partition responds first. Source: learn.microsoft.com, "Partitioned
queues and topics" and "Message sequencing and timestamps".

Records therefore have a partition key. Records that releases up to 0.3.0 have stored without one
can be in any partition. A peek cannot select a partition, so a reader repeats it to find them.
Inferred: a partition responds only if it has a message at or above the requested sequence number.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Iterable
from itertools import groupby
from typing import Any

from .namespace import Namespace
from .readiness import PARTITION_SHIFT
from .receiver import PEEK_BATCH_SIZE, Receiver

PARTITION_KEY = "minibroker"
PEEKS_PER_PARTITION = 8
"""The number of fruitless peeks, for each partition that can respond, that ends a search."""


def partition_of(number: int) -> int:
    """Return the partition of a sequence number. It is 0 in a queue without partitions."""
    return number >> PARTITION_SHIFT


def record_message(namespace: Namespace, body: str) -> Any:
    """Create the message for a JSON record."""
    return namespace.azure.bus.ServiceBusMessage(
        body, content_type="application/json", partition_key=PARTITION_KEY
    )


def peek_log(receiver: Receiver, starts: Collection[int] = ()) -> list[Any]:
    """Peek at the messages of all partitions, and return them by sequence number.

    A partition that has a sequence number in `starts` is read from that number on.
    """
    cursors = {partition_of(number): number for number in starts}
    found: list[Any] = []
    searched: set[int] = set()
    # A peek at partition 0 can be answered by any partition, so it also discovers the others.
    while (partition := min({0, *cursors} - searched, default=None)) is not None:
        searched.add(partition)
        misses = 0
        is_promising = partition in cursors or not starts
        while misses < _max_misses(partition, cursors, starts):
            page = receiver.peek(cursors.get(partition, 1), PEEK_BATCH_SIZE if is_promising else 1)
            if not page:
                break
            new = [each for each in page if _is_unread(each.sequence_number, cursors)]
            cursors |= {
                partition_of(each.sequence_number): each.sequence_number + 1 for each in new
            }
            found += new
            misses, is_promising = 0 if new else misses + 1, bool(new)
    return sorted(found, key=lambda each: each.sequence_number)


def _max_misses(partition: int, known: Collection[int], starts: Collection[int]) -> int:
    if len(starts) == len(known) == 1:  # refreshes are frequent, so a later one can find the rest
        return 1
    return PEEKS_PER_PARTITION * max(sum(each >= partition for each in known), 1)


def _is_unread(number: int, cursors: dict[int, int]) -> bool:
    return number >= cursors.get(partition_of(number), 0)


def in_order[T](
    records: Iterable[T], number: Callable[[T], int], time: Callable[[T], float]
) -> Iterable[T]:
    """Order records by sequence number within a partition, and by time between partitions."""
    partitions = groupby(sorted(records, key=number), lambda each: partition_of(number(each)))
    return heapq.merge(*(list(each) for _, each in partitions), key=time)
