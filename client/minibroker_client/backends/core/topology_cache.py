"""A connection's cached topology. This module decides when to reload it, and `vhost` applies it."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from minibroker.model.message import Message

from ...transport.renamed import implemented_name
from .driver import (
    CountingTopologyStore,
    PolledTopologyStore,
    TopologyStore,
)

if TYPE_CHECKING:
    from .connection import RemoteConnection

TOPOLOGY_REFRESH_INTERVAL = 1.0
"""Seconds between a consumer's topology refreshes, unless `Features.refresh` is set."""


class TopologyCache:
    """Keeps a connection's virtual host up to date with the backend's topology store."""

    def __init__(self, connection: RemoteConnection) -> None:
        self._connection = connection
        self._driver = connection.driver
        self._store_name = implemented_name(self._driver, "topology")
        self.version: object = None
        """The version of the cached topology."""
        self._refreshed_at = 0.0

    @property
    def store(self) -> TopologyStore:
        """The driver's topology store."""
        store: TopologyStore = getattr(self._driver, self._store_name)
        return store

    def is_stale(self) -> bool:
        """Return whether the cached topology is due for a refresh."""
        age = time.monotonic() - self._refreshed_at
        return age >= (self._driver.features.refresh or TOPOLOGY_REFRESH_INTERVAL)

    def refresh(self, force: bool = False) -> None:
        """Reload the topology if it has changed. Without `force`, skip this if checked recently."""
        connection = self._connection
        if not force and not self.is_stale():
            return
        with connection.lock:
            store = self.store
            if not force and isinstance(store, PolledTopologyStore):
                version = connection.call_driver(store.poll_version)
            else:
                version = connection.call_driver(store.version)
            if connection.writes.puts and version != self.version:
                # They were routed with the old topology. The flush adds the missing queues.
                connection.writes.flush()
            if version is None or version != self.version:
                self.load(version)
            self._refreshed_at = time.monotonic()

    def load(self, version: object) -> None:
        """Load the topology from the backend. `version` must have been read before this call."""
        self._connection.vhost.apply_topology(self._connection.call_driver(self.store.load))
        self.version = version

    def record_own_change(self) -> None:
        """Advance the cached version after this connection's own change, to avoid a reload."""
        store = self.store
        if self.version is not None and isinstance(store, CountingTopologyStore):
            self.version = store.next_version(self.version)

    def routes(self, message: Message) -> tuple[Any, ...]:
        """Return the queues that a message routes to in the cached topology, without side effects.

        A delayed exchange that would hold the message counts as a destination.
        """
        exchange = self._connection.vhost.exchanges.get(message.exchange)
        if exchange is None:
            return ()
        route = self._connection.vhost.router.plan(exchange, message)
        return route.queues or route.holders
