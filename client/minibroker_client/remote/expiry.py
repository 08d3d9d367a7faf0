"""Expiry in queues that nobody consumes from, such as the steps of a retry ladder.

A message's time to live is looked at when it is leased for a consumer. Where a queue has
`x-message-ttl` and a dead-letter exchange, and no consumer here, connections that consume elsewhere
look at its head now and then instead: they lease it, dead-letter what has expired, and give the
rest back at once.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

from .remote_queue import RemoteQueue

AT_ONCE = 50
SHORTEST, LONGEST = 0.05, 15.0
"""Seconds between two looks at one queue: a quarter of its time to live, but between these."""


def sweep(queues: Iterable[RemoteQueue]) -> float:
    """Look at the queues that are due; the seconds until one is due again, at most `LONGEST`."""
    now = time.monotonic()
    soonest = now + LONGEST
    for queue in list(queues):
        if not queue.consumers.all and not queue.deleted:
            if queue.next_sweep <= now:
                queue.next_sweep = now + _expire_head(queue)
            soonest = min(soonest, queue.next_sweep)
    return soonest - now


def _expire_head(queue: RemoteQueue) -> float:
    """Dead-letter what has expired at the head; the seconds until the next look."""
    most = 1
    while True:
        entries = queue.remote.take(queue, most)
        with queue.vhost.guard:
            left = [entry for entry in entries if not queue.drop_if_overdue(entry)]
            queue.remote.return_later(left)
            queue.remote.flush()
        if left or len(entries) < most:
            break
        # More at once, but not at first: what is taken and given back counts as delivered.
        most = min(most * 2, AT_ONCE)
    pause = (queue.settings.message_ttl or 0) / 4000
    first = min((entry.expires for entry in left if entry.expires is not None), default=None)
    if first is not None:  # not before the head expires
        pause = (first - queue.vhost.now()) / 1000
    return min(max(pause, SHORTEST), LONGEST)
