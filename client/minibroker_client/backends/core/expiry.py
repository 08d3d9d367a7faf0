"""Message expiry in queues without consumers, such as the delay queues of a retry ladder.

A message's TTL is normally checked when the message is leased for a consumer. A queue that has
`x-message-ttl` and a dead-letter exchange may have no consumer on this connection. Connections that
consume from other queues therefore sweep its head periodically, and dead-letter the expired
messages. With a driver that does not implement `SupportsExpiry`, the sweep has to lease and requeue
the first unexpired message, which counts as a delivery. `sweeper` covers the connections that are
not waiting for deliveries, and the messages that have a TTL of their own.

A *draining* queue is a delay queue that may still hold retries, but receives no new ones. Clients
check it less and less often while it is empty.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from functools import partial

from minibroker.errors import AccessRefused, NotFound

from ...remote.driver import Expired, SupportsExpiry
from .queue import BackendQueue
from .topology import DRAINING, marker_key
from .topology_cache import TOPOLOGY_REFRESH_INTERVAL
from .vhost import BackendVHost

MAX_SWEEP_BATCH = 50
MIN_SWEEP_INTERVAL, MAX_SWEEP_INTERVAL = 0.05, 15.0
"""Bounds, in seconds, for the interval between sweeps of a queue (by default a quarter
of its TTL).
"""
BATCH_PAUSE = 0.001
"""Seconds between the batches of a long sweep, in which other threads can acquire the lock."""
DRAINING_INTERVALS = 12
"""The longest pause between sweeps of an empty draining queue, in topology refresh intervals."""


def sweep(queues: Iterable[BackendQueue]) -> float:
    """Sweep the queues that are due, and return the seconds until the next sweep.

    The result is at most `MAX_SWEEP_INTERVAL`.
    """
    now = time.monotonic()
    soonest = now + MAX_SWEEP_INTERVAL
    for queue in list(queues):
        if not queue.consumers.all and not queue.deleted:
            if queue.next_sweep <= now:
                queue.next_sweep = now + _sweep_queue(queue)
            soonest = min(soonest, queue.next_sweep)
    return soonest - now


def _sweep_queue(queue: BackendQueue) -> float:
    """Dead-letter the expired messages at the head, and return the seconds until the next sweep."""
    driver = queue.calls.driver
    try:
        if isinstance(driver, SupportsExpiry):
            lease = partial(queue.calls.call_for_queue, driver.lease_expired)
            expiries = [expire_level(queue, lease, level) for level in queue.levels]
        else:
            expiries = _expire_by_leasing(queue)
    except (NotFound, AccessRefused) as error:
        if _is_draining(queue):  # it need not have been provisioned
            return math.inf
        if isinstance(error, AccessRefused):
            warn_unswept(queue, error.__cause__)
        return MAX_SWEEP_INTERVAL
    pause = (queue.settings.message_ttl or 0) / 4000
    first = min((each for each in expiries if each is not None), default=None)
    if first is not None:  # wait until the head message expires
        pause = (first - queue.vhost.now()) / 1000
    pause = min(max(pause, MIN_SWEEP_INTERVAL), MAX_SWEEP_INTERVAL)
    if first is None and _is_draining(queue):
        longest = DRAINING_INTERVALS * (driver.features.refresh or TOPOLOGY_REFRESH_INTERVAL)
        pause = max(pause, min(2 * queue.sweep_interval, longest))
    queue.sweep_interval = pause
    return pause


def warn_unswept(queue: BackendQueue, cause: BaseException | None) -> None:
    """Log why a queue's sweep has failed, once for each cause."""
    queue.calls.warn_once(
        f"this client cannot dead-letter the expired messages of queue {queue.name!r}: {cause}"
    )


def _is_draining(queue: BackendQueue) -> bool:
    assert isinstance(queue.vhost, BackendVHost)
    return marker_key(DRAINING, queue.name) in queue.vhost.topology_entries


def expire_level(
    queue: BackendQueue, lease_expired: Callable[[str, int, int], Expired], level: str
) -> int | None:
    """Dead-letter the expired messages of a backend queue, and return the next expiry time."""
    calls, leases = queue.calls, queue.leases
    while True:
        with calls.lock:
            queue.writes.flush()
            if calls.connection.closed or queue.deleted:
                return None
            deadline = time.monotonic() + calls.driver.lease_seconds
            found = lease_expired(level, MAX_SWEEP_BATCH, queue.vhost.now())
            entries = leases.track(found.leased, [queue], deadline) if found.leased else []
            leases.schedule_requeue([each for each in entries if not queue.drop_if_overdue(each)])
            queue.writes.flush()
        if len(entries) < MAX_SWEEP_BATCH:
            return found.next_expiry
        time.sleep(BATCH_PAUSE)


def _expire_by_leasing(queue: BackendQueue) -> list[int | None]:
    """Lease until a message is not expired, and return the expiry times of the requeued ones."""
    limit = 1
    while True:
        entries = queue.take(limit)
        with queue.vhost.lock:
            unexpired = [entry for entry in entries if not queue.drop_if_overdue(entry)]
            queue.leases.schedule_requeue(unexpired)
            queue.writes.flush()
        if unexpired or len(entries) < limit:
            return [entry.expires for entry in unexpired]
        # Start small and double: each message that is leased and requeued counts as delivered.
        limit = min(limit * 2, MAX_SWEEP_BATCH)
