"""A connection's one collaborator for everything that involves Kombu programs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ..core.coexistence import Removal
from ..core.queue import BackendQueue
from ..core.topology import BindingEntry, parse_key
from ..core.vhost import BackendVHost
from .bindings import KombuTopology
from .foreign_queues import ForeignQueues
from .peers import KombuPeers
from .traffic import KombuTraffic


class KombuCoexistence(ForeignQueues):
    """Adds Kombu's broadcasts, and the protection of Kombu's consumers, to its foreign queues."""

    def __init__(self, peers: KombuPeers, vhost: BackendVHost) -> None:
        super().__init__(peers, vhost)
        self._traffic = KombuTraffic(self, vhost)
        if self.is_active:
            vhost.writes.put = self._traffic.put

    def poll(self, *, at_once: bool = False) -> None:
        """Check for Kombu's messages for this connection's consumers, if that is due."""
        self._traffic.poll(at_once=at_once)

    def check_backlog(self, queue: BackendQueue) -> None:
        """Warn if Kombu has messages under a queue's name. Checks each queue once a minute."""
        self._traffic.check_backlog(queue)

    def on_queue_added(self, queue: BackendQueue) -> None:
        """Warn if a queue stores some of its messages where Kombu does not read them."""
        queue.may_keep_messages = queue.is_temporary and self.has_implicit_queues
        if self.uses_envelope and len(queue.levels) > 1:
            self.warn_once(
                f"queue {queue.name!r} has x-max-priority: on this backend, Kombu consumers do not "
                "receive its messages that have a priority above 0"
            )

    def removal(self, queue: BackendQueue) -> Removal:
        """Return how much of an unused queue can be deleted without affecting Kombu's consumers."""
        entries = map(parse_key, self._vhost.keys_of_queue(queue.name))
        names = [each.source for each in entries if isinstance(each, BindingEntry)]
        exchanges = self._vhost.exchanges
        sources = {exchanges[name].type for name in names if name in exchanges}
        if not self.uses_envelope or sources == {"fanout"}:  # Kombu's subscribers read no queue
            return Removal.ALL
        stays_reachable = self.has_implicit_queues and sources <= {"direct", "topic"}
        return Removal.DECLARATION if stays_reachable else Removal.NOTHING

    @contextmanager
    def removing(self, removal: Removal) -> Iterator[None]:
        """Keep the bindings that are removed meanwhile in Kombu's table, if their queue stays."""
        store = self._vhost.topology.store
        if removal is Removal.ALL or not isinstance(store, KombuTopology):
            yield
            return
        store.keeps_rows = True
        try:
            yield
        finally:
            store.keeps_rows = False
