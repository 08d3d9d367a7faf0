"""A queue of the broker's model whose messages are stored in a backend."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import ClassVar, Protocol

from minibroker.errors import AccessRefused, NotFound, PreconditionFailed
from minibroker.jobs.names import REPLY_QUEUE_PREFIX
from minibroker.model.arguments import QueueDeclaration, QueueKind, QueueSettings
from minibroker.model.channel import Channel
from minibroker.model.connection import Connection
from minibroker.model.message import Message
from minibroker.model.queues import Entry
from minibroker.model.queues.consumers import Consumer, Consumers

from ...remote.driver import MAX_PREFETCH_BYTES, JobOutput, SupportsEmptyCheck, SupportsForget
from ...transport.base import UnknownCount
from .dead_letters import PendingDeadLetter, with_cc_keys
from .priority_levels import level_names
from .stored_queue import BackendEntry, StoredQueue
from .unsupported import check_bcc, check_own_ttl
from .write_batch import WriteBatch

MAX_PREFETCH_COUNT = 500
"""The maximum number of messages to lease ahead of the consumers."""
COUNT_CACHE_THRESHOLD, COUNT_CACHE_TTL_MS = 1000, 1000
"""For a queue longer than the threshold, `get` caches the message count for this many milliseconds.
A backend may have to scan every message to count them. `Features.counted_per_ms` extends the
time for a longer queue, so that counting takes a constant share of it.
"""


class QueueUsage(Protocol):
    """The record of a queue's use that all clients share. `QueueLifetime` implements it."""

    def touch(self, queue: BackendQueue) -> None:
        """Restart a queue's `x-expires` time."""
        ...

    def release(self, queue: BackendQueue) -> None:
        """Note that a queue's last local consumer has ended, or that the queue was deleted."""
        ...

    def has_other_consumers(self, queue: str) -> bool:
        """Return whether another connection is known to consume from a queue."""
        ...


class BackendConsumers(Consumers):
    """The consumers of a queue in a backend.

    The queue has no local view of its ready messages, so a paused consumer never loses its
    round-robin position for having missed one.
    """

    __slots__ = ()

    def _update_passed_turns(self) -> None:
        pass


class BackendQueue(StoredQueue):
    """A queue whose messages are stored in a backend."""

    kind: ClassVar[QueueKind] = "classic"
    defers_dispatch = False
    may_keep_messages = False
    """Whether an automatic deletion may have left the messages to Kombu's consumers."""
    is_temporary = False
    """Whether the queue has `x-expires`, or is auto-delete and open to other connections."""

    def __init__(
        self,
        declaration: QueueDeclaration,
        settings: QueueSettings,
        owner: Connection | None,
        writes: WriteBatch,
        usage: QueueUsage,
    ) -> None:
        self.calls, self.leases, self.writes = writes.calls, writes.leases, writes
        super().__init__(declaration, settings, self.calls.connection.vhost, owner)
        self._usage = usage
        self.listener = self.leases
        self.levels = level_names(
            declaration.name, declaration.arguments, self.calls.driver.features
        )
        self.consumers = BackendConsumers()
        self.waiting = self.consumers.waiting
        self.ready: deque[BackendEntry] = deque()
        """Leased entries that have not been delivered to a consumer yet."""
        self._lease_batch_size = 1
        """The number of messages to lease at once. It starts at 1 and doubles while consumers keep
        up, so that a consumer that stops after one message has not withheld many from other
        consumers.
        """
        self.last_leased = float("-inf")
        """The monotonic time at which a fetch last returned a message of this queue."""
        self.next_poll = 0.0
        """The monotonic time of an idle queue's next poll, or 0 if it may have a backlog."""
        self.is_temporary = settings.expires is not None or (declaration.auto_delete and not owner)
        self.next_touch = self.next_usage_check = 0.0
        """The monotonic times before which `QueueLifetime` neither writes nor reads its usage."""
        self.next_backlog_check = 0.0
        """The monotonic time at which `Coexistence` next checks for a Kombu backlog."""
        self.next_sweep = 0.0
        """The monotonic time at which `expiry.sweep` next checks the head of the queue."""
        self.sweep_interval = 0.0
        """The seconds between the latest sweep and `next_sweep`."""
        self._cached_count = (0, 0, 0)
        """The cached ready count, the `seq` at that time, and the time at which it expires."""
        self._forbidden_count: UnknownCount | None = None
        """The result of the first attempt to count, if the credentials do not allow that."""

    # -- Publishing

    def push(self, message: Message) -> bool:
        """Add a message to the pending puts. A rejection is only detected when they are flushed."""
        if message.extra_keys and (reason := check_bcc(self.name, self.settings, message)):
            raise PreconditionFailed(reason)
        outgoing = self.outgoing(message, self.writes.delay)
        if outgoing.expires is not None and not self._is_for_worker(message):
            self._require_expiry()
        self.writes.puts.append(outgoing)
        return True

    def _require_expiry(self) -> None:
        if reason := check_own_ttl(self.name, self.settings, self.calls.driver):
            raise PreconditionFailed(reason)

    def on_own_ttl(self, message: Message) -> None:
        """Have the queue marked before the message is stored; see `sweeper`."""
        if not self._is_for_worker(message):
            self.writes.unmarked.add(self)

    def _is_for_worker(self, message: Message) -> bool:
        """Return whether a message is an RPC request or a worker's output.

        Its TTL is a deadline that its consumer checks, and not a delay.
        """
        reply_to = message.properties.reply_to or ""
        return self.writes.is_worker or reply_to.startswith(REPLY_QUEUE_PREFIX)

    # -- Delivering

    def drop(self, entry: Entry, reason: str) -> None:
        """Dead-letter an entry, and record its lease in case the backend rejects the letter."""
        assert isinstance(entry, BackendEntry)
        first = len(self.writes.puts)
        super().drop(entry, reason)
        if puts := [JobOutput(*each) for each in self.writes.puts[first:]]:
            self.writes.puts[first:] = puts
            self.writes.dead_letters.append(PendingDeadLetter(entry.lease, reason, puts))

    def drop_if_overdue(self, entry: BackendEntry) -> bool:
        """Dead-letter an entry that is expired or over the delivery limit; return `True` if so."""
        limit = self.settings.delivery_limit
        if entry.expires is not None and entry.expires <= self.vhost.now():
            self.drop(entry, "expired")
        elif limit is not None and entry.deliveries > limit:
            self.drop(entry, "delivery_limit")
        else:
            return False
        return True

    @property
    def demand(self) -> int:
        """The number of messages that this queue's consumers can accept now."""
        batch_room = self._lease_batch_size - len(self.ready)
        wanted = -len(self.ready)
        shared: dict[Channel, int] = {}
        for consumer in self.waiting:
            channel = consumer.channel
            limit = channel.global_prefetch.limit
            if limit is None or not consumer.uses_global_prefetch:
                wanted += min(consumer.credit, MAX_PREFETCH_COUNT)
                continue
            left = shared.setdefault(channel, limit - channel.global_prefetch.unacked)
            credit = min(consumer.credit, left)
            shared[channel] -= credit
            wanted += credit
        return min(wanted, batch_room)

    def deliver_leased(self, entries: list[BackendEntry]) -> None:
        """Deliver leased entries to the consumers, or requeue them if no consumer is left."""
        self.ready += [entry for entry in entries if not self.drop_if_overdue(entry)]
        self.dispatch()
        self.grow_lease_batch([len(entry.message.body) for entry in entries])
        self._requeue_if_unused()

    def grow_lease_batch(self, sizes: list[int]) -> None:
        """Double the lease batch size, within the count and size limits.

        `sizes` are the body sizes of the last batch, in bytes.
        """
        fitting = MAX_PREFETCH_BYTES * len(sizes) // max(sum(sizes), 1)
        self._lease_batch_size = max(
            1, min(2 * self._lease_batch_size, MAX_PREFETCH_COUNT, fitting)
        )

    def dispatch(self, resumed: Consumer | None = None) -> None:
        """Deliver leased entries to the waiting consumers, round-robin."""
        if resumed is not None:
            self.consumers.resume((resumed,))
        while self.ready and self.waiting:
            self.deliver(self.ready.popleft())

    def get(self) -> BackendEntry | None:
        """Lease one message for `basic.get`, or return `None` if the queue is empty."""
        while (entry := self._take_one()) is not None:
            if not self.drop_if_overdue(entry):
                return entry
        return None

    def _take_one(self) -> BackendEntry | None:
        if self.leases.batched_get is not None:
            return self.leases.batched_get(self)
        return next(iter(self.take(1)), None)

    def take(self, limit: int) -> list[BackendEntry]:
        """Lease up to `limit` ready messages, without waiting."""
        self.writes.flush()
        leased = self.leases.lease({self: limit}, 0.0)
        # The driver may return more if another thread is leasing at the same time.
        self.leases.schedule_requeue(leased[limit:])
        return leased[:limit]

    # -- Requeueing

    def requeue(self, entries: list[Entry], cause: str) -> None:
        """Schedule entries to be requeued in the backend, in order."""
        self.leases.schedule_requeue(entries)
        self.dispatch()

    def original_message(self, entry: Entry) -> Message:
        """Return the message as published, without the delivery count header added on delivery."""
        assert isinstance(entry, BackendEntry)
        return with_cc_keys(entry.lease.message, self.vhost)

    def detach_consumer(self, consumer: Consumer) -> None:
        """Remove a consumer. After the last one, requeue all undelivered entries."""
        self.consumers.remove(consumer)
        if not self.consumers.all:
            self._usage.release(self)
        self._lease_batch_size, self.next_poll = 1, 0.0
        self._requeue_if_unused()

    def forget(self) -> None:
        """Drop the driver's state for a deleted queue, unless its leases must still be settled."""
        driver = self.calls.driver
        has_leases = self.unacked or self.writes.has_pending
        if isinstance(driver, SupportsForget) and not (self.may_keep_messages and has_leases):
            for level in self.levels:
                driver.forget(level)

    def touch(self) -> None:
        """Restart the `x-expires` time, for all clients."""
        if self.is_temporary and not self.deleted:
            self._usage.touch(self)

    def _requeue_if_unused(self) -> None:
        if not self.consumers.all:
            self.leases.schedule_requeue(self.ready)
            self.ready.clear()

    def purge(self) -> int:
        """Delete the ready messages and return their number."""
        self._cached_count = (0, 0, 0)
        return self._sum_over_levels(self.calls.driver.purge)

    @property
    def message_count(self) -> int:
        """The number of ready messages as reported by the backend, or an `UnknownCount`."""
        if self._forbidden_count is not None:
            return self._forbidden_count
        try:
            return self.count()
        except NotFound as error:
            return UnknownCount(error.__cause__, is_missing=True)
        except AccessRefused as error:
            self._forbidden_count = UnknownCount(error.__cause__)
            return self._forbidden_count

    def count(self) -> int:
        """Return the number of ready messages, or raise `NotFound` or `AccessRefused`."""
        return self._sum_over_levels(self.calls.driver.size)

    def is_empty(self) -> bool:
        """Return whether the backend has no ready or requeued message."""
        driver = self.calls.driver
        with suppress(NotFound):
            if isinstance(driver, SupportsEmptyCheck):
                return not self._sum_over_levels(lambda level: not driver.is_empty(level))
            return not self.count()
        return True

    def is_in_use(self) -> bool:
        """Return whether this or another connection consumes from the queue."""
        if self.consumers.all:
            return True
        return self.owner is None and self._usage.has_other_consumers(self.name)

    def _sum_over_levels(self, count: Callable[[str], int]) -> int:
        if not self.deleted:
            self.writes.flush()  # may discover that the queue was deleted
        if self.deleted:
            return 0
        total = self.calls.call_for_queue(count, self.name)
        for level in self.levels[1:]:
            with suppress(NotFound):  # an operator may have provisioned only the lowest level
                total += self.calls.call_for_queue(count, level)
        return total

    @property
    def delivered_auto_ack(self) -> int:
        """Always 0: computing this count would need a backend call."""
        return 0

    def count_after_get(self, entry: Entry) -> int:
        """Return the number of ready messages behind an entry fetched by `get`.

        Uses the count that the backend returned with the lease, if there is one. The result is 0
        if the backend could only count by downloading the messages.
        """
        assert isinstance(entry, BackendEntry)
        if entry.remaining is not None:
            return entry.remaining
        features = self.calls.driver.features
        if features.size_is_expensive:
            return 0
        count, seq, until = self._cached_count
        count -= self.seq - seq
        if count <= COUNT_CACHE_THRESHOLD or self.vhost.now() >= until:
            count = int(self.message_count)
            rate = features.counted_per_ms
            ttl = max(COUNT_CACHE_TTL_MS, count // rate if rate else 0)
            self._cached_count = count, self.seq, self.vhost.now() + ttl
        return count


def consumed_queues(connection: Connection) -> list[BackendQueue]:
    """Return the queues that have a consumer on a connection. Requires the lock."""
    queues = {
        consumer.queue: None
        for channel in connection.channels
        for consumer in channel.consumers.values()
    }
    return [queue for queue in queues if isinstance(queue, BackendQueue)]
