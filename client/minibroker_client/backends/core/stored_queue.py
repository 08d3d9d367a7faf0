"""Where a queue's messages are stored in the backend, and the entry of a leased message."""

from __future__ import annotations

from minibroker.model.message import Message
from minibroker.model.queues import BaseQueue
from minibroker.model.queues.entry import ExtendedEntry
from minibroker.model.vhost import VHost
from minibroker.wire.typed_values import Long

from ...remote.driver import Leased, Outgoing


class StoredQueue(BaseQueue):
    """The part of a `BackendQueue` that writing and leasing require."""

    levels: list[str]
    """The backend queue names: one per priority level if priorities are emulated."""
    has_storage = True
    """False once an automatic deletion has removed the messages, including the leased ones."""

    def outgoing(self, message: Message, delay: int) -> Outgoing:
        """Build the `Outgoing` record for this queue, with a delay in milliseconds."""
        ttl, queue_ttl = message.ttl, self.settings.message_ttl
        if queue_ttl is not None and (ttl is None or queue_ttl <= ttl):
            ttl = queue_ttl
        elif ttl is not None and self.settings.dead_letter_exchange is not None:
            self.on_own_ttl(message)
        expires = None if ttl is None else self.vhost.now() + delay + ttl
        priority = message.properties.priority
        level = self.levels[min(priority, len(self.levels) - 1)] if priority else self.name
        return Outgoing(level, message, expires, delay)

    def on_own_ttl(self, message: Message) -> None:
        """Prepare the dead-lettering of a message that expires by its own TTL."""
        raise NotImplementedError


class BackendEntry(ExtendedEntry):
    """The queue entry of a leased message."""

    __slots__ = ("deadline", "lease", "lost", "remaining")

    queue: StoredQueue

    def __init__(self, queue: StoredQueue, lease: Leased, deadline: float) -> None:
        # Skips the base classes' `__init__`, which would cost two more calls per message.
        self.queue = queue
        self.seq = queue.seq = queue.seq + 1
        self.message = lease.message
        if lease.deliveries and queue.settings.kind == "quorum":
            self.message = lease.message.with_headers({"x-delivery-count": Long(lease.deliveries)})
        self.expires = lease.expires
        self.deliveries = lease.deliveries
        self.redelivered = lease.deliveries > 0
        self.lease = lease
        self.deadline = deadline
        """The monotonic time by which the lease has certainly expired."""
        self.remaining = lease.left
        """The number of ready messages behind this one, if known."""
        self.lost = False
        """Whether the lease is known to be lost."""


def backend_queue_names(vhost: VHost) -> set[str]:
    """Return the backend queue names of all declared queues."""
    queues = [each for each in vhost.queues.values() if isinstance(each, StoredQueue)]
    return {level for queue in queues for level in queue.levels}
