"""Ten minutes of samples of the message counters, for charts and for averages.

A request selects samples with RabbitMQ's query parameters: `lengths_age` and `lengths_incr` for
queue lengths, and `msg_rates_age` and `msg_rates_incr` for `message_stats`, all in seconds.
"""

from __future__ import annotations

import threading
from array import array
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from ..common.time_slices import run_in_slices
from ..core.broker import CoreBroker
from ..model.exchanges import Exchange
from ..model.queues import BaseQueue
from ..model.statistics import Counts, exchange_counts, queue_counts, sum_counts, vhost_counts
from ..model.vhost import VHost
from . import rates
from .from_json import is_number
from .rates import INTERVAL, RETENTION, message_totals, queue_totals
from .to_json import OMITTED, Fields

MAX_SAMPLED = 500
"""The maximum number of virtual hosts, queues and exchanges in a snapshot, except unused ones."""
LENGTHS = ("messages", "messages_ready", "messages_unacknowledged")
COUNTERS = (
    *LENGTHS, "publish", "publish_in", "publish_out", "confirm", "return_unroutable",
    "drop_unroutable", "deliver", "deliver_no_ack", "get", "get_no_ack", "get_empty",
    "deliver_get", "redeliver", "ack",
)  # fmt: skip
OVERVIEW = "overview"
"""The identity of the totals of the whole broker."""


def vhost_identity(vhost: VHost) -> Hashable:
    """Return the key of a virtual host's rates and samples."""
    return "vhost", vhost.name


def queue_identity(queue: BaseQueue) -> Hashable:
    """Return the key of a queue's rates and samples."""
    return "queue", queue.vhost.name, queue.name


def exchange_identity(vhost: VHost, exchange: Exchange) -> Hashable:
    """Return the key of an exchange's rates and samples."""
    return "exchange", vhost.name, exchange.name


@dataclass(slots=True)
class Snapshot:
    """The counters of a broker's objects at one time."""

    timestamp: int
    values: dict[Hashable, array[int]]
    """The `COUNTERS` of each object, by its identity."""
    is_complete: bool
    """Whether all counters of the objects that are absent from `values` were 0."""


class Samples:
    """Periodic snapshots of a broker's message counters. Thread-safe."""

    def __init__(self, broker: CoreBroker) -> None:
        self._broker = broker
        self._lock = threading.Lock()
        self._snapshots: deque[Snapshot] = deque(maxlen=RETENTION // INTERVAL + 1)

    def sample(self) -> None:
        """Record a snapshot, unless the last one is too recent. Do not hold the broker's lock."""
        with self._lock:
            now, last = rates.now(), self._snapshots[-1] if self._snapshots else None
            if last is not None and now - last.timestamp < INTERVAL * 0.9:
                return
            snapshot, objects = Snapshot(now, {}, is_complete=True), _used_objects(self._broker)

            def read_next() -> bool:
                found = next(objects, None)
                if found is None or len(snapshot.values) > MAX_SAMPLED:
                    snapshot.is_complete = found is None
                    return False
                identity, counts = found
                row = array("q", [counts.get(name, 0) for name in COUNTERS])
                before = row if last is None else last.values.get(identity, row)
                snapshot.values[identity] = before if before == row else row  # saves memory
                return True

            run_in_slices(self._broker._model.lock, read_next)
            self._snapshots.append(snapshot)

    def clear(self) -> None:
        """Discard all snapshots. Do not hold the broker's lock."""
        with self._lock:
            self._snapshots.clear()

    def with_samples[T](
        self, query: Mapping[str, str], identity: Callable[[T], Hashable], fields: Fields[T]
    ) -> Fields[T]:
        """Return the fields, with the samples that the query requests in their `…_details`."""
        lengths, stats = self._window(query, "lengths"), self._window(query, "msg_rates")

        def length_details(window: list[Snapshot], name: str, thing: T) -> object:
            details: Any = fields[f"{name}_details"](thing)
            return details | _samples(window, identity(thing), name, fields[name](thing))

        def group(window: list[Snapshot], name: str, thing: T) -> object:
            found: Any = fields[name](thing)
            for counter in () if found is OMITTED else found.keys() & COUNTERS:
                samples = _samples(window, identity(thing), counter, found[counter])
                found[f"{counter}_details"] |= samples
            return found

        sampled: dict[str, Callable[[T], object]] = {}
        if lengths:
            sampled |= {f"{it}_details": partial(length_details, lengths, it) for it in LENGTHS}
            sampled["queue_totals"] = partial(group, lengths, "queue_totals")
        if stats:
            sampled["message_stats"] = partial(group, stats, "message_stats")
        return {name: sampled.get(name, get) for name, get in fields.items()}

    def _window(self, query: Mapping[str, str], prefix: str) -> list[Snapshot]:
        """Return the requested snapshots, newest first. The first only has the current time."""
        age, step = query.get(f"{prefix}_age", ""), query.get(f"{prefix}_incr", "")
        if not (is_number(age) and is_number(step) and int(step)):
            return []
        self.sample()
        with self._lock:
            snapshots = list(self._snapshots)
        window = [Snapshot(rates.now(), {}, is_complete=False)]
        start = window[0].timestamp - min(int(age) * 1000, RETENTION)
        spacing = max(int(step) * 1000, INTERVAL)
        for each in reversed(snapshots):
            if start <= each.timestamp <= window[-1].timestamp - spacing + INTERVAL // 10:
                window.append(each)
        # Like RabbitMQ, fill the whole period, including the time before the first snapshot.
        oldest = snapshots[0]
        times = range(window[-1].timestamp - spacing, start - 1, -spacing)
        return window + [replace(oldest, timestamp=at) for at in times if at < oldest.timestamp]


def _used_objects(broker: CoreBroker) -> Iterator[tuple[Hashable, Counts]]:
    """Yield the counters of the broker, its virtual hosts, and the queues and exchanges in use."""
    vhosts = list(broker.vhosts.values())
    totals = [{**vhost_counts(each), **message_totals([each])} for each in vhosts]
    yield OVERVIEW, sum_counts(totals)
    for vhost, counts in zip(vhosts, totals, strict=True):
        if any(counts.values()):
            yield vhost_identity(vhost), counts
    for vhost in vhosts:
        for exchange in list(vhost.exchanges.values()):
            if exchange.published:
                yield exchange_identity(vhost, exchange), exchange_counts(exchange)
        for queue in list(vhost.queues.values()):
            if queue.seq or queue.get_empty or queue.kind == "stream":
                counts = {"publish": queue.enqueued, **queue_counts([queue])}
                yield queue_identity(queue), counts | queue_totals([queue])


def _samples(window: list[Snapshot], identity: Hashable, name: str, current: Any) -> dict[str, Any]:
    column, points = COUNTERS.index(name), [(window[0].timestamp, current)]
    for each in window:
        if row := each.values.get(identity):
            points.append((each.timestamp, row[column]))
        elif each.is_complete:
            points.append((each.timestamp, 0))
    (end, last), (start, first) = points[0], points[-1]
    return {
        "samples": [{"sample": value, "timestamp": at} for at, value in points],
        "avg": sum(value for _, value in points) / len(points),
        "avg_rate": (last - first) * 1000 / (end - start) if end > start else 0.0,
    }
