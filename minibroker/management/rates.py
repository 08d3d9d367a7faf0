"""Rates of change of counters, computed from the readings that requests take."""

from __future__ import annotations

import time
from collections.abc import Collection, Hashable, Iterable, Mapping

from ..model.queues import BaseQueue
from ..model.vhost import VHost

INTERVAL = 5_000
"""Milliseconds between samples, as in RabbitMQ.

A rate is averaged over at least this period, if there are readings that far apart.
"""
RETENTION = 600_000
"""Milliseconds to retain samples, and the readings of a counter that is no longer requested."""

Reading = tuple[int, int]
"""A timestamp and a counter's value at that time."""


def now() -> int:
    """Return real time in milliseconds since the epoch; a test broker's clock may be stopped."""
    return time.time_ns() // 1_000_000


def unacked(queue: BaseQueue) -> int:
    """Return a queue's unacked count. It is 0 for a stream, whose messages stay ready."""
    return 0 if queue.kind == "stream" else queue.unacked


def message_totals(vhosts: Iterable[VHost]) -> dict[str, int]:
    """Return the total, ready and unacked message counts of the virtual hosts."""
    return queue_totals([queue for vhost in vhosts for queue in vhost.queues.values()])


def queue_totals(queues: Collection[BaseQueue]) -> dict[str, int]:
    """Return the total, ready and unacked message counts of the queues."""
    ready = sum([queue.ready_count for queue in queues])
    out = sum(map(unacked, queues))
    return {
        "messages": ready
        + out
        + sum([each.held_count for each in queues if each.kind == "quorum"]),
        "messages_ready": ready,
        "messages_unacknowledged": out,
    }


class Rates:
    """Computes rates from two readings per counter. Not thread-safe: hold the broker's lock."""

    def __init__(self) -> None:
        self._readings: dict[Hashable, tuple[Reading, Reading]] = {}
        self._since: dict[Hashable, Reading] = {}
        self._cleared = now()

    def details(self, key: Hashable, number: int) -> dict[str, float]:
        """Record a reading of the counter identified by `key`, and return its rate per second."""
        at = now()
        if at - self._cleared > RETENTION:
            self._evict_stale(at)
        here = at, number
        before, last = self._readings.get(key, (here, here))
        if at - last[0] >= INTERVAL or last[0] == before[0]:
            before, last = last, here
            self._readings[key] = before, last
        passed, more = at - before[0], number - before[1]
        return {"rate": round(more * 1000 / passed, 2) if more and passed > 0 else 0.0}

    def of(self, key: Hashable, numbers: Mapping[str, int]) -> dict[str, object]:
        """Return an object's counters, each followed by a `…_details` entry with its rate."""
        shown: dict[str, object] = {}
        for name, number in numbers.items():
            shown[name] = number
            shown[f"{name}_details"] = self.details((key, name), number)
        return shown

    def unchanged_since(self, key: Hashable, number: int) -> int:
        """Return the time at which a counter was first seen with its current value."""
        at = now()
        since, before = self._since.get(key, (at, number))
        if before != number:
            since = at
        self._since[key] = since, number
        return since

    def clear(self) -> None:
        """Discard all readings."""
        self._readings.clear()
        self._since.clear()

    def _evict_stale(self, at: int) -> None:
        self._cleared = at
        self._since.clear()
        self._readings = {
            key: snapshots
            for key, snapshots in self._readings.items()
            if at - snapshots[1][0] < RETENTION
        }
