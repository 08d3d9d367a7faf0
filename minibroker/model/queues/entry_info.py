"""The facts about a delivered entry that a bridge requires and AMQP does not carry."""

from __future__ import annotations

from dataclasses import dataclass

from .classic import Queue
from .entry import Entry


@dataclass(slots=True)
class EntryInfo:
    """The identity, priority level and expiry of a delivered message."""

    seq: int
    """The sequence number with which the message entered the queue."""
    epoch: str
    """A random string that makes `seq` unique. If it is empty, `seq` identifies nothing."""
    level: int | None
    """The priority level, or `None` if the queue does not report levels."""
    expires: int | None
    """When the message expires in the queue, in milliseconds on the broker's clock."""
    queue_ttl: int | None
    """The queue's message TTL in milliseconds."""


def entry_info(entry: Entry) -> EntryInfo:
    """Describe a delivered entry. The caller need not hold the broker's lock."""
    queue, seq = entry.queue, entry.first_seq
    return EntryInfo(
        seq,
        "" if queue.arrivals is None else queue.arrivals.epoch_of(seq),
        queue.ready.level_of(entry.message.properties.priority)
        if isinstance(queue, Queue)
        else None,
        entry.expires,
        queue.settings.message_ttl,
    )
