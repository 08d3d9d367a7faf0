"""Postponed deletion of backend queues, for backends that cannot recreate one immediately.

Programs declare an auto-delete queue again right after its deletion: for the next RPC call, or
after a restart. SQS rejects that for a minute. The queue therefore leaves the topology at once, but
its storage is only *retired*: a declaration empties and reuses it, or else any client deletes it
later. A marker in the topology names the storage, and a registry record measures the time.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from minibroker.model.channel import SERVER_NAMED_PREFIX

from ....remote.driver import QueueMissing, SupportsForget
from ..queue import BackendQueue
from ..stored_queue import backend_queue_names
from ..topology import RETIRED, marker_key
from ..vhost import BackendVHost
from .registration import Registration, queue_record_id


class RetiredStorage:
    """The storage of automatically deleted queues. Callers must hold the lock.

    The methods raise `DriverError`.
    """

    def __init__(self, vhost: BackendVHost, registration: Registration) -> None:
        self._vhost, self._registration, self._driver = vhost, registration, vhost.driver
        self._exclusive: set[str] = set()
        """The retired storage of this connection's exclusive queues, which `close` deletes."""

    def retire(self, queue: BackendQueue) -> None:
        """Delete the storage of a queue that has left the topology, now or later."""
        topology, delay = self._vhost.topology, self._driver.features.recreation_delay
        may_return = not (
            queue.name.startswith(SERVER_NAMED_PREFIX)
            or (queue.owner is not None and self._vhost.calls.connection.closed)
            or topology.is_local
        )
        for level in queue.levels:
            record = queue_record_id(RETIRED, level)
            if delay and may_return and self._registration.write_queue_record(record, delay):
                topology.store.add(marker_key(RETIRED, level), "")
                if isinstance(self._driver, SupportsForget):
                    self._driver.forget(level)
                if queue.owner is not None:
                    self._exclusive.add(level)
            else:
                self._driver.delete(level)
                queue.has_storage = topology.is_local  # it may not delete

    def reuse(self, levels: Iterable[str]) -> None:
        """Empty the retired storage that a new queue is about to use."""
        for level in self._vhost.retired.intersection(levels):
            self._vhost.remove_entries([marker_key(RETIRED, level)])
            with suppress(QueueMissing):
                self._driver.purge(level)

    def sweep(self) -> None:
        """Delete the storage that has not been reused in time."""
        retired = self._vhost.retired
        records = self._registration.load() if retired else None
        if records is not None:
            self._delete(
                {each for each in retired if queue_record_id(RETIRED, each) not in records}
            )

    def close(self) -> None:
        """Delete the storage of this connection's exclusive queues."""
        self._delete(self._exclusive)

    def _delete(self, levels: set[str]) -> None:
        if not levels:
            return
        topology, vhost = self._vhost.topology, self._vhost
        self._exclusive = self._exclusive - levels
        topology.refresh(True)
        declared = backend_queue_names(vhost)  # a stored marker can be stale
        for level in levels & vhost.retired:
            if level not in declared:
                self._driver.delete(level)
            topology.store.remove([marker_key(RETIRED, level)])
