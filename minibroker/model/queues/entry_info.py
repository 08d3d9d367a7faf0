"""The facts about a delivered entry that a bridge requires and AMQP does not carry."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...wire.properties import PERSISTENT
from .base import BaseQueue
from .classic import Queue
from .entry import Entry


@dataclass(slots=True)
class EntryInfo:
    """The identity, priority level and expiry of a delivered message."""

    seq: int
    """The sequence number with which the message entered the queue."""
    epoch: str
    """Empty for a stored message. Other sequence numbers can recur after a restart, and are unique
    only together with this random string.
    """
    level: int | None
    """The priority level, or `None` if the queue does not report levels."""
    expires: int | None
    """When the message expires in the queue, in milliseconds on the broker's clock."""
    queue_ttl: int | None
    """The queue's message TTL in milliseconds."""


def entry_info(entry: Entry, random_bytes: Callable[[int], bytes]) -> EntryInfo:
    """Describe a delivered entry. The caller need not hold the broker's lock."""
    queue, properties = entry.queue, entry.message.properties
    is_stored = (
        queue.store is not None
        and queue.survives_restart
        and (properties.delivery_mode == PERSISTENT or queue.store.stores_transient)
    )
    return EntryInfo(
        getattr(entry, "original_seq", entry.seq),
        "" if is_stored else queue.epoch or _start_epoch(queue, random_bytes(8).hex()),
        queue.ready.level_of(properties.priority) if isinstance(queue, Queue) else None,
        entry.expires,
        queue.settings.message_ttl,
    )


def _start_epoch(queue: BaseQueue, epoch: str) -> str:
    with queue.vhost.lock:
        queue.epoch = queue.epoch or epoch
    return queue.epoch
