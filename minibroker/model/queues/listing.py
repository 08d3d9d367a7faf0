"""Lists the entries of a queue without changing it, for snapshots and the test kit."""

from __future__ import annotations

from .base import BaseQueue
from .classic import Queue
from .entry import Entry
from .ready import TwoPriorityLevels
from .stream import Stream


def ready_entries(queue: BaseQueue) -> list[Entry]:
    """Return a queue's ready entries in delivery order, or all entries of a stream."""
    if isinstance(queue, Queue):
        return (
            _interleaved(queue.ready)
            if isinstance(queue.ready, TwoPriorityLevels)
            else list(queue.ready)
        )
    if isinstance(queue, Stream):
        offsets = queue.offsets
        return [offsets.at(offset) for offset in range(offsets.first, offsets.next)]
    return []


def _interleaved(ready: TwoPriorityLevels) -> list[Entry]:
    """Return a quorum queue's entries: requeued ones first, then both priorities interleaved."""
    entries, requeued = list(ready), len(ready.requeued or ())
    copy = TwoPriorityLevels()
    copy.turn = ready.turn
    for entry in entries[requeued:]:
        copy.append(entry)
    return [*entries[:requeued], *iter(copy.take, None)]
