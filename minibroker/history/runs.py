"""Records consecutive publishes to one queue, and its deliveries, without a Python call for each.

A server handles hundreds of messages per socket read, usually for the same queue. During such a
run, the queue's observer is replaced by one whose `on_enqueue` and `on_deliver` are `list.append`,
and the channel does not report its publishes. The run is converted to a few bulk events before any
other event is recorded, and at the end of the read at the latest. Its steps share one time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import accumulate, repeat
from typing import TYPE_CHECKING

from ..model.channel import Channel
from ..model.message import Message
from ..model.message_size import estimate_properties
from ..model.queues import Entry
from ..wire.properties import Properties
from .builder import Source, TrailBuilder

if TYPE_CHECKING:
    from .observers import HistoryObserver, HistoryQueueObserver

MIN_STREAK = 8
"""The number of similar events after which a run starts. A very short run would be slower."""
LONG_RUN = 32
"""After a run of this many steps, the next one starts almost immediately."""
BULK_SIZE = 256
"""The maximum number of entries per bulk event, so that applying one does not take long."""
JOINED_SIZE = 128 << 10
"""The size up to which the bodies of a bulk event are copied into one object. Freeing thousands of
small objects after they have left the CPU cache takes much longer than the copy.
"""


class Run:
    """An open run. Creating it starts the run. Requires the broker's lock and a publish batch.

    Args:
        observer: The observer of the queue.
        publisher: The channel whose publishes to the queue are part of the run, if any, with its
            description.
    """

    def __init__(
        self, observer: HistoryQueueObserver, publisher: tuple[Channel, Source] | None
    ) -> None:
        self._observer = observer
        self._parent: HistoryObserver = observer.parent
        self._publisher = publisher
        self._seconds = self._parent.seconds()
        self._entered: list[Entry] = []
        self._delivered: list[Entry] = []
        collector, queue = object.__new__(type(observer)), observer.queue
        vars(collector).update(
            vars(observer), on_enqueue=self._entered.append, on_deliver=self._delivered.append
        )
        queue.observer = collector
        queue.vhost.broker.publish_batch.on_end = self.end
        self._parent.run = self

    def end(self) -> None:
        """Restore the observers, and record the collected entries."""
        queue = self._observer.queue
        queue.observer = self._observer
        queue.vhost.broker.publish_batch.on_end = self._parent.run = None
        was_long = len(self._entered) + len(self._delivered) >= LONG_RUN
        self._parent.min_streak = 2 if was_long else MIN_STREAK
        if self._publisher is not None:
            channel, source = self._publisher
            channel._unreported_route = None
            for start in range(0, len(self._entered), BULK_SIZE):
                self._record_publishes(self._entered[start : start + BULK_SIZE], source)
        are_new = self._delivered == self._entered
        for start in range(0, len(self._delivered), BULK_SIZE):
            self._record_deliveries(self._delivered[start : start + BULK_SIZE], are_new)

    def _record_publishes(self, entries: list[Entry], source: Source) -> None:
        parent, buffer = self._parent, self._parent.buffer
        bodies = [entry.message.body for entry in entries]
        lengths = list(map(len, bodies))
        size = sum(lengths)
        stored: Iterable[bytes]
        if size <= JOINED_SIZE:
            stored = _split(b"".join(bodies), lengths)
        else:
            stored = [parent.storable(entry.message).body for entry in entries]
            size = sum(map(len, stored))
        first = entries[0].message
        shared = first.properties
        properties: Iterable[Properties] = repeat(shared)
        if [entry for entry in entries if entry.message.properties is not shared]:
            properties = [entry.message.properties for entry in entries]
            size += sum(map(estimate_properties, properties))
        else:
            size += estimate_properties(shared) * len(entries)
        # The route cache has one tuple of queues per exchange and routing key, so those are shared.
        messages = map(partial(Message, first.exchange, first.routing_key), properties, stored)
        where = self._observer.trails, entries[0].seq
        parent.record(
            (TrailBuilder.published_many, self._seconds, source, where, messages, lengths)
        )
        buffer.messages += len(entries)
        buffer.room -= size
        buffer.count_bulk(2 * len(entries))

    def _record_deliveries(self, entries: list[Entry], are_new: bool) -> None:
        numbers: Sequence[int] = range(entries[0].seq, entries[0].seq + len(entries))
        redelivered: set[int] = set()
        if not are_new:
            numbers = [entry.seq for entry in entries]
            redelivered = {entry.seq for entry in entries if entry.redelivered}
        receivers = [entry.consumer.receiver for entry in entries]  # type: ignore[union-attr]  # delivered
        where = self._seconds, self._observer.trails
        self._parent.record((TrailBuilder.delivered_many, *where, numbers, receivers, redelivered))
        self._parent.buffer.count_bulk(len(entries))


def _split(joined: bytes, lengths: list[int]) -> Iterator[bytes]:
    start = 0
    for end in accumulate(lengths):
        yield joined[start:end]
        start = end
