"""The events of a connection that begin, extend or end the life of a queue."""

from __future__ import annotations

import time

from minibroker.model.arguments import QueueDeclaration, QueueSettings
from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete

from ....remote.driver import DriverError
from ....transport.base import SHARED_BUFFER
from ..calls import Phase
from ..queue import BackendQueue
from ..renewer import LeaseRenewer
from ..topology import CONSUMED, entity_key, marker_key
from ..vhost import BackendVHost
from .exclusive import ExclusiveQueues
from .registration import Registration, queue_digest
from .retired_storage import RetiredStorage
from .temporary import TemporaryQueues


class QueueLifetime:
    """Records one connection's use of queues, and deletes the queues that no client uses.

    Callers must hold the lock, unless a method states otherwise.
    """

    def __init__(self, vhost: BackendVHost, renewer: LeaseRenewer) -> None:
        self._vhost, self._calls = vhost, vhost.calls
        self.registration = Registration(vhost.calls, renewer)
        self._storage = RetiredStorage(vhost, self.registration)
        self._exclusive = ExclusiveQueues(vhost, self.registration)
        self._temporary = TemporaryQueues(vhost, self.registration, self._storage)
        self._next_check = 0.0

    # -- Declaring

    def is_supported(self) -> bool:
        """Return whether this connection can write to the client registry."""
        return self.registration.add_owner(self.registration.id)

    def share_buffer(self, method: QueueDeclare) -> QueueDeclare:
        """Drop the `exclusive` flag from a `SimpleBuffer`'s declaration, as Kombu's backends do."""
        if not method.exclusive or not method.queue:
            return method
        found = self._vhost.queues.get(method.queue)
        if found is None:
            is_shared = SHARED_BUFFER in method.arguments and self.is_supported()
        else:
            is_shared = found.owner is None and SHARED_BUFFER in found.declaration.arguments
        return method._replace(exclusive=False) if is_shared else method

    def remove_if_ended(self, method: QueueDeclare | QueueDelete) -> None:
        """Before a queue is declared or deleted, end it if a broker would have done so by now."""
        self._exclusive.reclaim(method)
        self._temporary.delete_if_unused(method.queue)

    def prepare(
        self, declaration: QueueDeclaration, settings: QueueSettings, levels: list[str]
    ) -> tuple[str, bool]:
        """Make the backend calls that must precede a new queue's topology entry.

        Returns this connection's owner ID, and whether the registry has a record for it.
        """
        is_registered = declaration.exclusive and self.is_supported()
        self._calls.call(self._storage.reuse, levels)
        self._vhost.remove_entries([marker_key(CONSUMED, declaration.name)])  # of an earlier queue
        if settings.expires is not None:
            self._temporary.extend_expiry(declaration.name, settings.expires)
        return self.registration.id, is_registered

    # -- Using

    def touch(self, queue: BackendQueue) -> None:
        """Restart a queue's `x-expires` time."""
        self._temporary.touch(queue)

    def acquire(self, queue: BackendQueue) -> None:
        """Show other clients that this connection uses a queue, until its last consumer ends."""
        if queue.is_temporary:
            self._temporary.acquire(queue)
        else:
            self.registration.add_consumer(queue.name)

    def release(self, queue: BackendQueue) -> None:
        """Note that a queue's last local consumer has ended, or that the queue was deleted."""
        if not queue.deleted and queue.declaration.auto_delete and queue.owner is not None:
            self._temporary.delete(queue)
        elif not queue.deleted and queue.is_temporary:
            self._temporary.release(queue)
        self.registration.remove_consumer(queue.name)

    def finish_releases(self) -> None:
        """Show other clients which queues this connection no longer uses."""
        self._temporary.finish_releases()
        self.registration.remove_cancelled()

    def has_other_consumers(self, queue: str, *, default: bool = False) -> bool:
        """Return whether another connection consumes from a queue, or `default` if unknown."""
        if (records := self.registration.load()) is None:
            return default
        return queue_digest(queue) in self.registration.consumed_by_others(records, lost=False)

    def renew(self) -> None:
        """Renew the records that keep this connection's queues alive."""
        self.registration.renew()
        self._temporary.renew()

    # -- Ending

    def is_check_due(self) -> bool:
        """Return whether it is time to call `remove_abandoned_queues`. Does not need the lock."""
        vhost = self._vhost
        has_candidates = bool(vhost.owned_by_others or vhost.temporary or vhost.retired)
        return has_candidates and time.monotonic() >= self._next_check

    def remove_abandoned_queues(self) -> None:
        """Delete dead clients' exclusive queues, and unused temporary ones. Acquires the lock."""
        calls = self._calls
        with calls.lock:
            if not calls.connection.closed and calls.phase is Phase.OPEN:
                self._next_check = time.monotonic() + self.registration.lifetime
                self._vhost.writes.flush()  # pending messages may be for these queues
                self._exclusive.sweep()
                self._temporary.sweep()

    def check_own_queues(self, entries: dict[str, str]) -> None:
        """End the connection if new topology entries lack a queue that it keeps alive."""
        vhost = self._vhost
        own = dict.fromkeys(self._calls.connection._exclusive_queues, "exclusive")
        if self.registration.has_lapsed():
            own |= {queue.name: "temporary" for queue in vhost.temporary if queue.consumers.all}
        for name, kind in own.items():
            key = entity_key("q", name)
            if entries.get(key) != vhost.topology_entries.get(key):
                text = (
                    f"{kind} queue {name!r} no longer exists: the backend has lost it, or this "
                    "client was unresponsive for so long that another client deleted it"
                )
                raise self._calls.on_lost(DriverError(text))

    def on_connected(self) -> None:
        """Delete the server-named queues of this process's lost connections."""
        self._exclusive.remove_lost_server_named_queues()

    def close(self) -> None:
        """Release all queues and remove all records, because the connection is closing."""
        self._temporary.close()
        self._storage.close()
        self.registration.close()
