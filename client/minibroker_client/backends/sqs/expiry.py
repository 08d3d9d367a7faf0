"""The expiry sweep on SQS, which cannot peek at a message and counts every receive.

In a standard queue, the sweep replaces each unexpired message that it has received by a copy with
the real delivery count. A copy goes to the end of the queue, where it would be found late. So the
sweep copies all messages of a short queue, which keeps their order. In a long queue, it copies only
to protect a delivery limit.

A FIFO queue must not be reordered. Its delivery limit is checked against `DeliveryCounts` instead.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any

from ...remote.driver import Expired, Leased
from .messages import FIFO, MAX_BATCH_SIZE
from .receiver import Receiver

SHORT_QUEUE = 100
"""The largest number of messages that one sweep copies."""
PAUSE_PER_COPY_MS = 100
"""The shortest time until the next sweep, for each copied message. It limits the requests."""
MAX_COUNTED_MESSAGES = 100_000


def has_delivery_limit(arguments: Mapping[str, Any]) -> bool:
    """Return whether a queue with these arguments limits the deliveries of a message."""
    return arguments.get("x-queue-type") == "quorum"


def sweep(
    receiver: Receiver,
    put_back: Callable[[list[Leased], bool], None],
    queue: str,
    limit: int,
    now: int,
    *,
    is_limited: bool,
) -> Expired:
    """Lease up to `limit` expired messages, and call `put_back(others, copy)`.

    `is_limited` means that the queue has a delivery limit.
    """
    expired: list[Leased] = []
    kept: list[Leased] = []

    def receive(count: int) -> int:
        found = receiver.receive_ready(queue, count)
        for each in found:
            is_expired = each.expires is not None and each.expires <= now
            (expired if is_expired and len(expired) < limit else kept).append(each)
        return len(found)

    count = 1  # start small, to receive few unexpired messages
    while count and receive(count) == count and not kept:
        count = min(2 * count, MAX_BATCH_SIZE, limit - len(expired))
    copy = False
    if kept and not queue.endswith(FIFO):
        behind = receiver.backlog(queue)
        is_short = len(kept) + behind <= SHORT_QUEUE
        if is_short and behind:
            receive(behind)
        copy = is_short or is_limited
    put_back(kept, copy)
    first = min((each.expires for each in kept if each.expires is not None), default=None)
    if copy and first is not None:
        first = max(first, now + PAUSE_PER_COPY_MS * len(kept))
    return Expired(expired, first)


class DeliveryCounts:
    """This process's delivery counts for the FIFO queues that are swept. Thread-safe."""

    def __init__(self) -> None:
        self._counts: OrderedDict[str, int] = OrderedDict()
        self._lock = threading.RLock()

    def correct(self, lease: Leased, arguments: Mapping[str, Any]) -> Leased:
        """Record a delivery, and return its lease with a count that excludes sweeps."""
        is_swept = "x-message-ttl" in arguments and "x-dead-letter-exchange" in arguments
        if not (lease.queue.endswith(FIFO) and is_swept and has_delivery_limit(arguments)):
            return lease
        message_id = lease.token.source["MessageId"]
        # Another process may have delivered the message, so it must still be marked as redelivered.
        lowest = 0 if arguments.get("x-delivery-limit") == 0 else 1
        with self._lock:
            count = min(lease.deliveries, max(self._counts.pop(message_id, 0), lowest))
            self._counts[message_id] = count + 1
            if len(self._counts) > MAX_COUNTED_MESSAGES:
                self._counts.popitem(last=False)
        return lease._replace(deliveries=count)


delivery_counts = DeliveryCounts()
"""Shared by all connections, so that the counts survive a reconnect."""
