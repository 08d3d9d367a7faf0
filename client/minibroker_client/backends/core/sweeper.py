"""The thread that dead-letters expired messages, even while the application makes no calls.

Many queues have a dead-letter exchange, and few of them ever hold a message with a TTL of its own.
The first publisher of such a message therefore gives its queue the marker `EXPIRING`, and only a
queue with that marker or with `x-message-ttl` is checked. Consumers and publishers find the marker
in the topology that they read anyway. An idle connection has to check the topology for it, which it
does only if it has declared a queue with a dead-letter exchange.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from weakref import ref

from minibroker.common.green import new_queue
from minibroker.errors import AMQPError
from minibroker.model.message import Message
from minibroker.wire.properties import Properties

from ...remote.driver import BackendFull, DriverError, Expired, SupportsExpiry
from .calls import Phase
from .expiry import MAX_SWEEP_INTERVAL, MIN_SWEEP_INTERVAL, expire_level, warn_unswept
from .queue import BackendQueue, consumed_queues
from .topology import EXPIRING, BindingEntry, marker_key, parse_key
from .unsupported import can_watch_expiry
from .vhost import BackendVHost

logger = logging.getLogger(__name__)
WATCH_INTERVAL = 1.0
"""Seconds between the checks of a queue into which a message with any TTL can be published."""
IDLE_REFRESH_INTERVAL = 5.0
"""Seconds between an idle connection's topology checks."""


class Sweeper:
    """Sweeps the queues that concern one connection, in a background thread. Thread-safe."""

    def __init__(self, vhost: BackendVHost) -> None:
        self._vhost, self._calls = vhost, vhost.calls
        self._is_supported = can_watch_expiry(vhost.driver)
        self._watched: set[BackendQueue] = set()
        """The queues that this connection has declared, or has sent an expiring message to."""
        self._next_sweeps: dict[BackendQueue, float] = {}
        self._marked: set[str] = set()
        """The names of the queues that had the marker when `_next_sweeps` was computed."""
        self._stop: SimpleQueue[None] = new_queue()  # reentrant, for signal handlers
        self._is_started = False

    def watch(self, queue: BackendQueue) -> None:
        """Dead-letter a queue's expired messages from now on. Requires the lock."""
        if self._is_supported and queue.settings.dead_letter_exchange is not None:
            self._watched.add(queue)
            self.start()

    def mark(self, queue: BackendQueue) -> bool:
        """Show all clients that a queue's messages can have their own TTL. Requires the lock.

        Returns:
            `False` if the backend is too full for the marker.
        """
        if not self._is_supported or queue.deleted:
            return True
        self.watch(queue)
        return queue.name in self._vhost.marked_expiring or self._calls.call(self._mark, queue.name)

    def _mark(self, name: str) -> bool:
        key = marker_key(EXPIRING, name)
        try:
            self._vhost.record_entry(key, self._vhost.topology.store.add(key, ""))
        except BackendFull:
            return False
        except DriverError as error:
            raise DriverError(
                f"{error}. The first message with an expiration for queue {name!r} requires the "
                "permission to declare queues; JobClient.send(delay=) does not"
            ) from error
        return True

    # -- The thread

    def start(self) -> None:
        """Start the thread, unless it has been started or the backend does not allow it."""
        if self._is_supported and not self._is_started:
            self._is_started = True
            run = partial(_run, ref(self), self._stop)
            with suppress(RuntimeError):  # no thread can start while the interpreter exits
                threading.Thread(target=run, name="minibroker-expiry", daemon=True).start()

    def stop(self) -> None:
        """Stop the thread permanently."""
        self._stop.put(None)

    def run_once(self) -> float:
        """Sweep the queues that are due, and return the seconds until the next call."""
        with self._calls.lock:
            if self._calls.connection.closed or self._calls.phase is not Phase.OPEN:
                return WATCH_INTERVAL
            self._watched = {queue for queue in self._watched if not queue.deleted}
            self._refresh_if_idle()
            if self._marked != self._vhost.marked_expiring:  # a long pause may no longer be right
                self._marked, self._next_sweeps = self._vhost.marked_expiring.copy(), {}
            times = {queue: self._next_sweeps.get(queue, 0.0) for queue in self._queues_to_sweep()}
        for queue, due in times.items():
            if due <= time.monotonic():
                times[queue] = time.monotonic() + self._sweep(queue)
        self._next_sweeps = times
        now = time.monotonic()
        return max(min([now + WATCH_INTERVAL, *times.values()]) - now, MIN_SWEEP_INTERVAL)

    # -- Choosing the queues

    def _refresh_if_idle(self) -> None:
        topology = self._vhost.topology
        idle = min(topology.age, self._vhost.writes.seconds_since_put)
        if idle >= IDLE_REFRESH_INTERVAL and any(not each.consumers.all for each in self._watched):
            topology.try_refresh()

    def _queues_to_sweep(self) -> set[BackendQueue]:
        vhost, now = self._vhost, time.monotonic()
        found = map(vhost.queues.get, vhost.marked_expiring)
        marked = {queue for queue in found if isinstance(queue, BackendQueue)}
        queues = {each for each in marked if each in self._watched or self._feeds_consumer(each)}
        # A connection that is waiting for deliveries sweeps the queues with `x-message-ttl` itself.
        with_ttl = self._watched & vhost.expiring
        queues |= {each for each in with_ttl if each.next_sweep + WATCH_INTERVAL <= now}
        return {queue for queue in queues if not queue.consumers.all}

    def _feeds_consumer(self, queue: BackendQueue) -> bool:
        """Return whether a queue's dead letters can reach a consumer of this connection."""
        vhost, consumed = self._vhost, consumed_queues(self._calls.connection)
        exchange, key = queue.settings.dead_letter_exchange, queue.settings.dead_letter_routing_key
        if exchange is not None and key is not None:
            targets = vhost.topology.routes(Message(exchange, key, Properties(), b""))
            return any(each in targets for each in consumed)
        if not exchange:  # the default exchange, with each message's own routing key
            return bool(consumed)
        entries = [parse_key(at) for each in consumed for at in vhost.keys_of_queue(each.name)]
        return any(isinstance(each, BindingEntry) and each.source == exchange for each in entries)

    # -- Sweeping

    def _sweep(self, queue: BackendQueue) -> float:
        """Dead-letter a queue's expired messages, and return the seconds until its next sweep."""
        try:
            expiries = [expire_level(queue, self._lease_expired, level) for level in queue.levels]
        except DriverError as error:
            # The connection stays open. The application may only have the permission to publish,
            # or may not need the backend again before an outage is over.
            warn_unswept(queue, error)
            return MAX_SWEEP_INTERVAL
        pause = WATCH_INTERVAL
        if queue.name not in self._marked:
            pause = min(max(pause, (queue.settings.message_ttl or 0) / 4000), MAX_SWEEP_INTERVAL)
        now = self._vhost.now()
        return min([pause, *((each - now) / 1000 for each in expiries if each is not None)])

    def _lease_expired(self, level: str, limit: int, now: int) -> Expired:
        driver = self._calls.driver
        assert isinstance(driver, SupportsExpiry)
        found = driver.lease_expired(level, limit, now)
        if found.leased:  # another client may have declared the dead letters' queue
            self._vhost.topology.refresh(True)
        return found


def _run(weak_sweeper: Callable[[], Sweeper | None], stop: SimpleQueue[None]) -> None:
    """Run a sweeper until it is stopped, or its connection has been garbage-collected."""
    pause = WATCH_INTERVAL
    while True:
        with suppress(Empty):
            stop.get(timeout=pause)
            return
        if (sweeper := weak_sweeper()) is None:
            return
        try:
            pause = sweeper.run_once()
        except AMQPError as error:  # if it has ended the connection, the next call raises it
            logger.warning("expired messages could not be dead-lettered: %s", error)
        del sweeper
