"""Message expiry in queues without consumers, such as the delay queues of a retry ladder.

A message's TTL is normally checked when the message is leased for a consumer. A queue that has
`x-message-ttl` and a dead-letter exchange may have no consumer on this connection. Connections that
consume from other queues therefore sweep its head periodically: they lease the first messages,
dead-letter the expired ones, and requeue the rest immediately.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

from .remote_queue import RemoteQueue

MAX_SWEEP_BATCH = 50
MIN_SWEEP_INTERVAL, MAX_SWEEP_INTERVAL = 0.05, 15.0
"""Bounds, in seconds, for the interval between sweeps of a queue (by default a quarter
of its TTL).
"""


def sweep(queues: Iterable[RemoteQueue]) -> float:
    """Sweep the queues that are due, and return the seconds until the next sweep.

    The result is at most `MAX_SWEEP_INTERVAL`.
    """
    now = time.monotonic()
    soonest = now + MAX_SWEEP_INTERVAL
    for queue in list(queues):
        if not queue.consumers.all and not queue.deleted:
            if queue.next_sweep <= now:
                queue.next_sweep = now + _expire_head(queue)
            soonest = min(soonest, queue.next_sweep)
    return soonest - now


def _expire_head(queue: RemoteQueue) -> float:
    """Dead-letter the expired messages at the head, and return the seconds until the next sweep."""
    limit = 1
    while True:
        entries = queue.remote.take(queue, limit)
        with queue.vhost.lock:
            unexpired = [entry for entry in entries if not queue.drop_if_overdue(entry)]
            queue.remote.schedule_requeue(unexpired)
            queue.remote.flush()
        if unexpired or len(entries) < limit:
            break
        # Start small and double: each message that is leased and requeued counts as delivered.
        limit = min(limit * 2, MAX_SWEEP_BATCH)
    pause = (queue.settings.message_ttl or 0) / 4000
    first = min((entry.expires for entry in unexpired if entry.expires is not None), default=None)
    if first is not None:  # wait until the head message expires
        pause = (first - queue.vhost.now()) / 1000
    return min(max(pause, MIN_SWEEP_INTERVAL), MAX_SWEEP_INTERVAL)
