"""An estimate of the memory that a broker's messages use, from a few samples per queue."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Reversible
from itertools import chain, islice
from typing import Protocol

from .exchanges.delayed import DelayedExchange
from .message import Message
from .message_size import ENTRY_BYTES, message_size
from .queues import BaseQueue, Entry, Queue, QuorumQueue, Stream
from .queues.paged import PagedFifo
from .queues.ready import Fifo, PriorityLevels, ReadyEntries
from .vhost import VHost

SAMPLES = 4
"""The number of messages that are measured at each end of a queue."""


class _Entries(Collection[Entry], Reversible[Entry], Protocol):
    """Entries that can be read from both ends."""


def estimate_backlog(vhosts: Iterable[VHost], enough: float) -> int:
    """Estimate the bytes of the ready, unacked and delayed messages that are in memory.

    The work is O(queues + channels + exchanges), and stops once the estimate exceeds `enough`.
    """
    total = 0
    for size in chain.from_iterable(map(_vhost_sizes, vhosts)):
        total += size
        if total > enough:
            break
    return total


def _vhost_sizes(vhost: VHost) -> Iterator[int]:
    for queue in vhost.queues.values():
        yield from _queue_sizes(queue)
    for connection in vhost.connections:
        for channel in connection.channels:
            yield _entries_size(channel._unacked.values())
    for exchange in vhost.exchanges.values():
        if isinstance(exchange, DelayedExchange):
            held = exchange.schedule.in_memory.values()
            yield _extrapolate(len(held), [each.message for each in islice(held, SAMPLES)])


def _queue_sizes(queue: BaseQueue) -> Iterator[int]:
    if isinstance(queue, Stream):
        offsets = queue.offsets.in_memory
        sampled = chain(offsets[:SAMPLES], offsets[-SAMPLES:])
        yield _extrapolate(len(offsets), [queue.offsets.at(each).message for each in sampled])
    if isinstance(queue, QuorumQueue):
        yield _entries_size(queue.delayed.keys())
        oldest = islice(queue.held.values(), SAMPLES)
        yield _extrapolate(len(queue.held), [letter.entry.message for letter in oldest])
    if isinstance(queue, Queue) and queue.message_count:
        yield from _ready_sizes(queue.ready)


def _ready_sizes(ready: ReadyEntries) -> Iterator[int]:
    if isinstance(ready, PriorityLevels):
        for level in (*ready.levels.values(), ready.requeued):
            if level is not None:
                yield from _ready_sizes(level)
    if isinstance(ready, Fifo):
        yield _entries_size(ready.requeued.values())
        yield _entries_size(ready.fresh)
    if isinstance(ready, PagedFifo):
        yield _entries_size(ready.tail)


def _entries_size(entries: _Entries) -> int:
    if not entries:
        return 0
    sampled = chain(islice(entries, SAMPLES), islice(reversed(entries), SAMPLES))
    return _extrapolate(len(entries), [entry.message for entry in sampled])


def _extrapolate(count: int, samples: list[Message]) -> int:
    return count and count * (ENTRY_BYTES + sum(map(message_size, samples)) // len(samples))
