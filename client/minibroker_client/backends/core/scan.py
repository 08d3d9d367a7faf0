"""One pass over the ready messages of a queue, for an operator who inspects or moves them.

A driver can only read a message by leasing it. A message that stays in its queue therefore remains
leased until the scan ends, because the backend would otherwise return it again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol, Self, runtime_checkable

from ...remote.driver import MAX_PREFETCH_BYTES, MIB, Outgoing, PolledTopologyStore
from .connection import BackendConnection
from .queue import BackendQueue
from .stored_queue import BackendEntry, backend_queue_names

BATCH_SIZE = 250
FIRST_LEASE_SIZE = 10
"""The number of messages to lease while their size is unknown."""
MAX_HELD, MAX_HELD_BYTES = 10_000, 64 * MIB
"""The number of unmoved messages, and the size of their bodies, at which a scan stops."""
MAX_RENEWAL_CALLS = 100
"""Lowers `MAX_HELD` for a backend with small batches, so that the leases are renewed in time."""


@runtime_checkable
class SupportsSizeRange(Protocol):
    """Optional interface for drivers that cannot distinguish requeued from leased messages."""

    def size_range(self, queue: str) -> tuple[int, int]:
        """Return the lowest and the highest possible number of ready messages."""
        ...


def ready_range(queue: BackendQueue) -> tuple[int, int]:
    """Return the lowest and the highest possible number of ready messages in a queue.

    Raises `NotFound` or `AccessRefused` if the backend cannot count them.
    """
    driver = queue.calls.driver
    if not isinstance(driver, SupportsSizeRange):
        count = queue.count()
        return count, count
    ranges = [queue.calls.call_for_queue(driver.size_range, level) for level in queue.levels]
    return sum(low for low, _ in ranges), sum(high for _, high in ranges)


class Scan:
    """Leases a queue's messages in batches. On exit, requeues those that were not moved.

    The scan ends after as many messages as the queue had at the start, because moved messages may
    return to it. That count can be an estimate, so it does not limit the first batch.
    """

    def __init__(self, backend: BackendConnection, queue: BackendQueue) -> None:
        self.queue = queue
        self._backend = backend
        self._expected = ready_range(queue)[1]
        self._features = self._backend.driver.features
        self._lease_size = FIRST_LEASE_SIZE
        self._held: set[BackendEntry] = set()
        self._known_queues = backend_queue_names(self._backend.vhost)
        """The queues that have been in the topology. A Kombu program's queue may never be."""
        self.scanned = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if not self._backend.closed:
            self._release()

    @property
    def held(self) -> int:
        """The number of leased messages that have not been moved."""
        return len(self._held)

    @property
    def is_blocked(self) -> bool:
        """Whether the held messages have ended the scan: by their number, or in a FIFO queue."""
        is_fifo = self.queue.name.endswith(".fifo")
        return self._is_full() or (is_fifo and self.held > 0 and self.scanned < self._expected)

    def _is_full(self) -> bool:
        limit = min(MAX_HELD, MAX_RENEWAL_CALLS * self._features.batch)
        return self.held >= limit or _body_bytes([*self._held]) >= MAX_HELD_BYTES

    def remaining(self) -> int:
        """Count the ready messages that the scan has not reached, including new ones."""
        low, high = ready_range(self.queue)
        return max(low, high - self.held)

    def next_batch(self, limit: int) -> list[BackendEntry]:
        """Lease up to `limit` more messages. An empty list ends the scan."""
        if self._is_full():
            return []
        if self.scanned:
            limit = min(limit, self._expected - self.scanned)
        batch: list[BackendEntry] = []
        while (room := min(limit, BATCH_SIZE) - len(batch)) > 0 and (more := self._lease(room)):
            batch += more
            # A FIFO queue withholds a group's next messages, so each further lease would wait.
            if self.scanned or _body_bytes(batch) >= MAX_PREFETCH_BYTES:
                break
        self.scanned += len(batch)
        return batch

    def _lease(self, limit: int) -> list[BackendEntry]:
        limit = min(limit, self._lease_size, self._features.batch)
        leased = self.queue.take(limit)
        self._held.update(leased)
        if leased:
            self._lease_size = 1 + MAX_PREFETCH_BYTES * len(leased) // (_body_bytes(leased) + 1)
        return leased

    def drop_if_overdue(self, entry: BackendEntry) -> bool:
        """Dead-letter a message that is expired or over the delivery limit; return `True` if so."""
        with self._backend.lock:
            is_overdue = self.queue.drop_if_overdue(entry)
        if is_overdue:
            self._held.remove(entry)
        return is_overdue

    def move(self, copies: Mapping[BackendEntry, Sequence[Outgoing]]) -> dict[BackendEntry, str]:
        """Store the copies of each message, then ack the messages whose copies are all stored.

        Returns:
            The reason for each message that is still in the queue.
        """
        backend = self._backend
        failures = self._store(copies) if copies else {}
        stored = [entry for entry in copies if entry not in failures]
        self._held.difference_update(stored)
        with backend.lock:
            for entry in stored:
                backend.leases.held.pop(id(entry.lease), None)
        leases = [entry.lease for entry in stored if not entry.lost]
        expired = set(map(id, backend.calls.call(backend.driver.ack, leases) if leases else ()))
        duplicate = "the lease expired during the move, so the message is in both queues"
        return failures | {
            entry: duplicate for entry in stored if entry.lost or id(entry.lease) in expired
        }

    def _store(self, copies: Mapping[BackendEntry, Sequence[Outgoing]]) -> dict[BackendEntry, str]:
        # Not through the write batch: after a topology change, it would route each message again
        # by its original exchange and routing key.
        backend = self._backend
        self._known_queues |= backend_queue_names(backend.vhost)
        puts = [(entry, each) for entry, group in copies.items() for each in group]
        answer = backend.writes.store([each for _, each in puts])
        # A backend may accept messages for a deleted queue. SQS, which limits topology reads, does
        # so only while it keeps the storage of a temporary queue.
        is_polled = isinstance(backend.topology.store, PolledTopologyStore)
        may_be_deleted = bool(backend.vhost.temporary or answer.deleted_queues)
        backend.topology.refresh(force=not is_polled or may_be_deleted)
        deleted = self._known_queues - backend_queue_names(backend.vhost)
        return {puts[each.place][0]: each.reason for each in answer.refused} | {
            entry: f"queue '{each.queue}' no longer exists"
            for entry, each in puts
            if each.queue in deleted
        }

    def _release(self) -> None:
        # This delivery would take these messages over the limit, so copies replace them.
        limit = self.queue.settings.delivery_limit
        last = [entry for entry in self._in_order() if entry.deliveries == limit]
        self.move(
            {each: [Outgoing(each.lease.queue, each.lease.message, each.expires)] for each in last}
        )
        with self._backend.lock:
            self._backend.leases.schedule_requeue(self._in_order())
        self._backend.writes.flush()

    def _in_order(self) -> list[BackendEntry]:
        return sorted(self._held, key=lambda entry: entry.seq)


def _body_bytes(entries: Sequence[BackendEntry]) -> int:
    return sum(len(entry.message.body) for entry in entries)
