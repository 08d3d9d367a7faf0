"""Estimates the total size of the message bodies in a queue from its first messages."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice

from ..model.channel import Channel
from ..model.message import Message
from ..model.queues import BaseQueue, Queue, Stream
from ..model.queues.paged import Page, PagedFifo
from ..model.queues.ready import PriorityLevels

UnackedByQueue = dict[BaseQueue, list[Message]]

SAMPLE_SIZE = 250
"""The number of messages to measure. Larger queues are extrapolated from this sample."""


@dataclass(slots=True)
class BodySizes:
    """A queue's ready, unacked and persistent body sizes in bytes, and two message counts."""

    ready: int
    unacked: int
    persistent: int
    persistent_count: int
    paged_out_count: int
    """The number of ready messages that are only on disk."""

    @property
    def total(self) -> int:
        """The size of all bodies, in bytes."""
        return self.ready + self.unacked


def body_sizes(unacked_of: Callable[[Channel], UnackedByQueue], queue: BaseQueue) -> BodySizes:
    """Return the total body sizes of a queue's ready, unacked and persistent messages.

    Except for streams, the sizes are extrapolated from up to `SAMPLE_SIZE` ready messages in memory
    and as many unacked messages on the consumers' channels.

    `unacked_of` is a cached `unacked_by_queue`, because one channel may consume from thousands of
    queues.
    """
    if isinstance(queue, Stream):
        return BodySizes(queue.size, 0, queue.size, queue.message_count, 0)
    assert isinstance(queue, Queue)
    in_memory = (piece for _, _, piece in queue.ready.pieces() if not isinstance(piece, Page))
    ready, persistent_ready = _estimate(map(queue.original_message, in_memory), queue.message_count)
    channels = dict.fromkeys(consumer.channel for consumer in queue.consumers.all if queue.unacked)
    with_consumers = (message for each in channels for message in unacked_of(each)[queue])
    unacked, persistent_unacked = _estimate(with_consumers, queue.unacked)
    count = persistent_ready + persistent_unacked
    persistent = (ready + unacked) * count // max(queue.message_count + queue.unacked, 1)
    fifos = (
        queue.ready.levels.values() if isinstance(queue.ready, PriorityLevels) else [queue.ready]
    )
    paged_out = sum(fifo.middle_count for fifo in fifos if isinstance(fifo, PagedFifo))
    return BodySizes(ready, unacked, persistent, count, paged_out)


def _estimate(messages: Iterable[Message], count: int) -> tuple[int, int]:
    """Extrapolate the body size and persistent count of `count` messages from a sample."""
    sample = list(islice(messages, SAMPLE_SIZE))
    if not sample:
        return 0, 0
    size = sum(len(each.body) for each in sample)
    persistent = sum(each.properties.persistent for each in sample)
    return size * count // len(sample), persistent * count // len(sample)


def unacked_by_queue(channel: Channel) -> UnackedByQueue:
    """Return a sample of a channel's unacked messages, grouped by queue."""
    found: UnackedByQueue = defaultdict(list)
    for entry in islice(
        channel._unacked.values(), SAMPLE_SIZE if len(channel.consumers) == 1 else None
    ):
        if len(found[entry.queue]) < SAMPLE_SIZE:
            found[entry.queue].append(entry.queue.original_message(entry))
    return found
