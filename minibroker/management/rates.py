"""Rates of change of counters, and a ten-minute history of samples for charts."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Hashable, Iterable, Mapping
from typing import Any

from ..model.queues import BaseQueue
from ..model.statistics import sum_counts, vhost_counts
from ..model.vhost import VHost
from ..server.served_broker import ServedBroker
from .from_json import is_number

INTERVAL = 5_000
"""Milliseconds between samples, as in RabbitMQ.

A rate is averaged over at least this period, if there are readings that far apart.
"""
RETENTION = 600_000
"""Milliseconds to retain samples, and the readings of a counter that is no longer requested."""

Reading = tuple[int, int]
"""A timestamp and a counter's value at that time."""


def _now() -> int:
    """Return real time in milliseconds since the epoch; a test broker's clock may be stopped."""
    return time.time_ns() // 1_000_000


def unacked(queue: BaseQueue) -> int:
    """Return a queue's unacked count. It is 0 for a stream, whose messages stay ready."""
    return 0 if queue.kind == "stream" else queue.unacked


def message_totals(vhosts: Iterable[VHost]) -> dict[str, int]:
    """Return the total, ready and unacked message counts of the virtual hosts."""
    queues = [queue for vhost in vhosts for queue in vhost.queues.values()]
    ready = sum([queue.message_count for queue in queues])
    out = sum(map(unacked, queues))
    return {
        "messages": ready + out,
        "messages_ready": ready,
        "messages_unacknowledged": out,
    }


class Rates:
    """Computes rates from two readings per counter. Not thread-safe: hold the broker's lock."""

    def __init__(self) -> None:
        self._readings: dict[Hashable, tuple[Reading, Reading]] = {}
        self._since: dict[Hashable, Reading] = {}
        self._cleared = _now()

    def details(self, key: Hashable, number: int) -> dict[str, float]:
        """Record a reading of the counter identified by `key`, and return its rate per second."""
        now = _now()
        if now - self._cleared > RETENTION:
            self._evict_stale(now)
        here = now, number
        before, last = self._readings.get(key, (here, here))
        if now - last[0] >= INTERVAL or last[0] == before[0]:
            before, last = last, here
            self._readings[key] = before, last
        passed, more = now - before[0], number - before[1]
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
        now = _now()
        since, before = self._since.get(key, (now, number))
        if before != number:
            since = now
        self._since[key] = since, number
        return since

    def clear(self) -> None:
        """Discard all readings."""
        self._readings.clear()
        self._since.clear()

    def _evict_stale(self, now: int) -> None:
        self._cleared = now
        self._since.clear()
        self._readings = {
            key: snapshots
            for key, snapshots in self._readings.items()
            if now - snapshots[1][0] < RETENTION
        }


GROUPS = {"message_stats": "msg_rates", "queue_totals": "lengths"}
"""The sections of the overview, with the prefix of RabbitMQ's query parameters for
their samples.
"""


class History:
    """Periodic samples of a broker's message counters, for charts."""

    def __init__(self, broker: ServedBroker) -> None:
        self._broker = broker
        self._samples: deque[tuple[int, dict[str, int]]] = deque(maxlen=RETENTION // INTERVAL + 1)

    def sample(self) -> None:
        """Record a sample, unless the previous one is too recent."""
        now = _now()
        with self._broker.model.lock:
            if not self._samples or now - self._samples[-1][0] >= INTERVAL * 0.9:
                vhosts = self._broker.vhosts.values()
                counts = sum_counts(map(vhost_counts, vhosts))
                self._samples.append((now, {**counts, **message_totals(vhosts)}))

    def clear(self) -> None:
        """Discard all samples. The caller must hold the broker's lock."""
        self._samples.clear()

    def add_samples(self, overview: dict[str, Any], query: Mapping[str, str]) -> None:
        """Add samples to the `…_details` entries of an overview, if the query requests them.

        The caller must hold the broker's lock.
        """
        self.sample()
        for group, name in GROUPS.items():
            age, step = query.get(f"{name}_age", ""), query.get(f"{name}_incr", "")
            if not (is_number(age) and is_number(step) and int(step)):
                continue
            snapshots = self._spaced(int(age) * 1000, int(step) * 1000)
            for number, details in overview.get(group, {}).items():
                if number.endswith("_details"):
                    details.update(_samples(snapshots, number.removesuffix("_details")))

    def _spaced(self, age: int, step: int) -> list[tuple[int, dict[str, int]]]:
        """Return the samples no older than `age`, newest first and at least roughly
        `step` apart.
        """
        chosen = [self._samples[-1]]
        for at, numbers in reversed(self._samples):
            if chosen[0][0] - at <= age and chosen[-1][0] - at > step * 0.9:
                chosen.append((at, numbers))
        return chosen


def _samples(snapshots: list[tuple[int, dict[str, int]]], name: str) -> dict[str, object]:
    values = [numbers.get(name, 0) for _, numbers in snapshots]
    passed = snapshots[0][0] - snapshots[-1][0]
    return {
        "samples": [{"sample": numbers.get(name, 0), "timestamp": at} for at, numbers in snapshots],
        "avg": sum(values) / len(values),
        "avg_rate": (values[0] - values[-1]) * 1000 / passed if passed else 0.0,
    }
