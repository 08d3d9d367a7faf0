"""The leases that a connection holds, from the fetch until they are settled or lost."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from minibroker.model.queues import Entry
from minibroker.model.queues.listeners import QueueListener

from ...remote.driver import (
    DriverError,
    Leased,
)
from .calls import DriverCalls, Phase
from .priority_levels import lease_by_levels
from .renewer import LeaseRenewer
from .stored_queue import BackendEntry, StoredQueue


class LeaseTable(QueueListener):
    """Takes, renews and settles one connection's leases. The `WriteBatch` sends the settlements."""

    def __init__(self, calls: DriverCalls, renewer: LeaseRenewer) -> None:
        self._calls, self._driver, self._connection = calls, calls.driver, calls.connection
        self._renewer = renewer
        self.held: dict[int, BackendEntry] = {}
        """The leased and unsettled entries, keyed by the `id()` of their lease."""
        self.abandoned: list[Leased] = []
        """The leases that were held when the connection to the backend was lost."""
        self.lost_acks = 0
        """The number of acks whose lease turned out to be lost."""
        self.acks: list[Leased] = []
        """The leases that the next flush acks."""
        self.requeues: list[Leased] = []
        """The leases that the next flush requeues."""
        self.batched_get: Callable[[Any], BackendEntry | None] | None = None
        """Serves a queue's `get` while a batch of such calls is active."""
        self.was_interrupted = False
        """Whether an exception interrupted `lease`, which may have left untracked leases behind."""

    def lease[Queue: StoredQueue](
        self,
        wanted: Mapping[Queue, int],
        wait: float,
        request: Callable[..., list[Leased]] = lease_by_levels,
    ) -> list[BackendEntry]:
        """Lease messages as in `Driver.lease`, and return them as tracked entries."""
        calls, begun, thread = self._calls, time.monotonic(), threading.get_ident()
        calls.leasing_threads.append(thread)
        try:
            leased = calls.call(request, self._driver, wanted, wait)
            deadline = (time.monotonic() if wait else begun) + self._driver.lease_seconds
            return self.track(leased, wanted, deadline) if leased else []
        except BaseException:
            self.was_interrupted = True
            raise
        finally:
            calls.leasing_threads.remove(thread)
            if self._connection.closed:  # closed during the call
                calls.close_driver()
            elif calls.phase is Phase.CLOSING:
                with calls.lock:
                    calls.changed.notify_all()

    def track(
        self, leased: list[Leased], wanted: Iterable[StoredQueue], deadline: float
    ) -> list[BackendEntry]:
        """Create entries for new leases. Requeue messages that are not due or have no queue."""
        connection = self._connection
        entries: list[BackendEntry] = []
        queues = {level: queue for queue in wanted for level in queue.levels}
        with self._calls.lock:
            if connection.closed:
                with suppress(DriverError):
                    self._driver.nack(leased)
                return []
            now = connection.vhost.now()
            for each in leased:
                queue = queues.get(each.queue)
                if each.due is not None and each.due > now:
                    self._calls.call(self._driver.nack, [each], each.due - now)
                elif queue is not None and not queue.deleted and not connection.closed:
                    entry = BackendEntry(queue, each, deadline)
                    self.held[id(each)] = entry
                    entries.append(entry)
                else:
                    self.requeues.append(each)
        self._renewer.ensure_running()
        return entries

    def renew(self) -> None:
        """Renew the leases that have used a third of their duration."""
        third = self._driver.lease_seconds / 3
        begun = time.monotonic()
        with self._calls.lock:
            due = [entry for entry in self.held.values() if entry.deadline - begun < 2 * third]
        if not due:
            return
        lost = self._calls.call(self._driver.renew, [entry.lease for entry in due])
        with self._calls.lock:
            # Ignore leases that were settled during the call.
            self.mark_lost([each for each in lost if id(each) in self.held])
            for entry in due:
                if not entry.lost:
                    entry.deadline = begun + self._driver.lease_seconds

    # -- Callbacks from the queues

    def schedule_requeue(self, entries: Iterable[Entry]) -> None:
        """Schedule entries to be requeued by the next flush."""
        for entry in entries:
            assert isinstance(entry, BackendEntry)
            if self.held.pop(id(entry.lease), None) is not None and not entry.lost:
                self.requeues.append(entry.lease)

    def on_enqueue(self, entry: Entry) -> None:
        """Do nothing: a published message is stored in the backend."""

    def on_deliver(self, entry: Entry) -> None:
        """Do nothing: the entry has been tracked since it was leased."""

    def on_remove(self, entry: Entry) -> None:
        """Schedule an entry to be acked by the next flush."""
        assert isinstance(entry, BackendEntry)
        is_held = self.held.pop(id(entry.lease), None) is not None and not entry.lost
        if is_held and entry.queue.has_storage:
            self.acks.append(entry.lease)

    # -- Lost leases

    def mark_lost(self, lost: list[Leased]) -> None:
        """Mark leases as lost, so that settling them has no effect."""
        for each in lost:
            if (entry := self.held.get(id(each))) is not None:
                entry.lost = True
            else:  # already settled
                self.lost_acks += 1

    def take_lost_acks(self) -> int:
        """Return and reset the number of acks whose lease turned out to be lost."""
        with self._calls.lock:
            count, self.lost_acks = self.lost_acks, 0
            return count

    def abandon(self) -> None:
        """Record the leases of a lost connection, so that its successor can requeue them."""
        self.abandoned = [entry.lease for entry in self.held.values() if not entry.lost]
