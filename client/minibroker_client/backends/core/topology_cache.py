"""A connection's cached topology. This module decides when to reload it, and `vhost` applies it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from minibroker.model.message import Message

from ...remote.driver import (
    CountingTopologyStore,
    DatedTopologyStore,
    DriverError,
    PolledTopologyStore,
    TopologyStore,
)
from .calls import DriverCalls
from .topology import LocalTopology

TOPOLOGY_REFRESH_INTERVAL = 1.0
"""Seconds between a consumer's topology refreshes, unless `Features.refresh` is set."""


class TopologyCache:
    """Keeps a connection's virtual host up to date with the backend's topology store.

    Args:
        calls: The connection's driver calls.
        flush_puts: Sends the messages that were routed with the cached topology.
        apply: Updates the virtual host to match the given topology entries.
    """

    def __init__(
        self,
        calls: DriverCalls,
        flush_puts: Callable[[], None],
        apply: Callable[[dict[str, str]], None],
    ) -> None:
        self._calls, self._driver = calls, calls.driver
        self._flush_puts, self._apply = flush_puts, apply
        self.version: object = None
        """The version of the cached topology."""
        self._refreshed_at = 0.0
        features = self._driver.features
        self.checks_bindings = features.refresh > 0 and (
            self.is_local or not features.billed_polling
        )
        """Whether a publisher reads the version with each batch that it sends to an exchange."""

    @property
    def store(self) -> TopologyStore:
        """The driver's topology store."""
        return self._driver.topology

    @property
    def is_local(self) -> bool:
        """Whether the declarations exist only in this process, as with `create=False`."""
        return isinstance(self.store, LocalTopology)

    @property
    def age(self) -> float:
        """The seconds since the latest refresh began."""
        return time.monotonic() - self._refreshed_at

    def is_stale(self) -> bool:
        """Return whether the cached topology is due for a refresh."""
        return self.age >= (self._driver.features.refresh or TOPOLOGY_REFRESH_INTERVAL)

    def refresh(self, force: bool = False) -> None:
        """Reload the topology if it has changed. Without `force`, skip this if checked recently."""
        if not force and not self.is_stale():
            return
        with self._calls.lock:
            store, started = self.store, time.monotonic()
            if not force and isinstance(store, PolledTopologyStore):
                version = self._calls.call(store.poll_version)
            else:
                version = self._calls.call(store.version)
            if version != self.version:
                self._flush_puts()  # it also adds the queues that the old topology lacked
            if version is None or version != self.version:
                self.load(version)
            self._refreshed_at = started

    def try_refresh(self) -> None:
        """Refresh the topology, unless the backend is unreachable. Requires the lock."""
        started = time.monotonic()
        try:
            version = self.store.version()
        except DriverError:  # if the failure lasts, the application's next call raises it
            return
        if version is None or version != self.version:
            self.refresh(True)
        self._refreshed_at = started

    def delay_of_binding(self, key: str, is_new: bool) -> float:
        """Return the seconds for which other clients may still publish without a stored binding."""
        store = self.store
        longest = 0.0 if self.checks_bindings else self._driver.features.refresh
        if is_new:
            return longest
        if not isinstance(store, DatedTopologyStore):
            return 0.0
        return min(longest - store.age_of(key), longest)  # the age is by another clock

    def load(self, version: object) -> None:
        """Load the topology from the backend. `version` must have been read before this call."""
        self._apply(self._calls.call(self.store.load))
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
        vhost = self._calls.connection.vhost
        exchange = vhost.exchanges.get(message.exchange)
        if exchange is None:
            return ()
        route = vhost.router.plan(exchange, message)
        return route.queues or route.holders
