"""Takes a snapshot of a broker as if all its connections had been lost, without changing it.

In the snapshot, auto-delete queues are deleted with their consumers, exclusive queues with their
connection, and auto-delete exchanges with their last binding. Unacked messages are requeued.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from operator import attrgetter

from ..broker.broker import Broker
from ..model.connection import Connection
from ..model.exchanges import DelayedExchange, Destination, Exchange, ExchangeDeclaration
from ..model.message import Message
from ..model.queues import BaseQueue, Entry, Queue, QuorumQueue, Stream
from ..model.queues.listing import ready_entries
from ..model.queues.paged import Page, PageOrEntry
from ..model.queues.quorum import QuorumEntry
from ..model.queues.ready import TwoPriorityLevels
from ..model.settlement import Settlement, group_by_consumer
from ..model.timers import Timer
from ..model.vhost import VHost
from .images import (
    Deadline,
    Due,
    ExchangeImage,
    HeldMessages,
    QueueImage,
    Row,
    Snapshot,
    VHostImage,
)


def take(
    broker: Broker, map_message: Callable[[Message], Message] = lambda message: message
) -> Snapshot:
    """Take a snapshot of a broker as if all its connections had just been lost. Thread-safe.

    Unacked messages become ready and are marked as redelivered. Exclusive queues, and auto-delete
    queues that have consumers, are omitted. The broker itself is not changed.

    Args:
        broker: The broker, which may have a data directory.
        map_message: Returns the object to store in the snapshot for each message.

    Raises:
        InternalError: The broker's data directory cannot be read.
    """
    model = broker._model
    with model.lock:
        builder = _SnapshotBuilder(model.now(), map_message)
        vhosts = [builder.vhost(vhost) for vhost in model.vhosts.values()]
        return Snapshot(
            broker.profile,
            builder.now,
            replace(model.limits),
            dict(model.parameters),
            {name: user.copy() for name, user in broker.users.by_name.items()},
            vhosts,
            [builder.due[timer] for timer in model.timers if timer in builder.due],
            builder.abandoned,
            builder.requeued,
        )


class _SnapshotBuilder:
    """Accumulates the parts of one snapshot."""

    def __init__(self, now: int, map_message: Callable[[Message], Message]) -> None:
        self.now = now
        self.map_message = map_message
        self.due: dict[Timer, Deadline] = {}
        self.abandoned: list[QueueImage] = []
        self.requeued: list[tuple[QueueImage, list[Row]]] = []

    def vhost(self, vhost: VHost) -> VHostImage:
        """Return the image of a virtual host, omitting objects that are deleted on disconnect."""
        gone = _deleted_on_disconnect(vhost)
        exchanges = {
            each: self._exchange(each) for each in vhost.exchanges.values() if each not in gone
        }
        queues = {each: self._queue(each) for each in vhost.queues.values() if each not in gone}
        for exchange, image in exchanges.items():
            for binding in exchange.bindings if exchange.name else ():
                end = binding.destination
                if end not in gone:
                    destination = exchanges[end] if isinstance(end, Exchange) else queues[end]
                    image.bindings.append((destination, binding.routing_key, binding.arguments))
        for queue in _consumed_queues(vhost):
            if queue in queues and queue.settings.expires is not None:
                self.abandoned.append(queues[queue])
        for queue, entries in _requeued_on_disconnect(vhost):
            if queue in queues and isinstance(queue, Queue) and (entries or queue.expiring):
                self.requeued.append((queues[queue], self._rows(entries)))
        limits, policies = replace(vhost.limits), vhost.policies.copy()
        return VHostImage(vhost.name, limits, policies, [*exchanges.values()], [*queues.values()])

    def _exchange(self, exchange: Exchange) -> ExchangeImage:
        declaration = ExchangeDeclaration(
            exchange.name,
            exchange.type,
            exchange.durable,
            exchange.auto_delete,
            exchange.internal,
            exchange.arguments,
        )
        image = ExchangeImage(declaration, exchange.alternate)
        if isinstance(exchange, DelayedExchange):
            held = [
                (due - self.now, arrival, self.map_message(message))
                for due, arrival, message in exchange.all_held()
            ]
            if held:
                self._add_deadline(exchange.timer, image, HeldMessages(held, exchange.arrivals))
        return image

    def _queue(self, queue: BaseQueue) -> QueueImage:
        image = QueueImage(queue.declaration, queue.declared_settings, queue.settings, queue.seq)
        self._add_deadline(queue.expiry_timer, image, "unused")
        if isinstance(queue, Stream):
            image.next_offset = queue.offsets.next
            image.levels[0] = self._rows(ready_entries(queue))
        elif isinstance(queue, Queue):
            self._fill(image, queue)
        return image

    def _fill(self, image: QueueImage, queue: Queue) -> None:
        self._add_deadline(queue.head_timer, image, "head")
        image.expiring = queue.expiring
        for priority, is_requeued, piece in queue.ready.pieces():
            rows = image.requeued if is_requeued else image.levels.setdefault(priority, [])
            rows += self._rows(_entries(queue, piece))
        if isinstance(queue.ready, TwoPriorityLevels):
            image.turn = queue.ready.turn
        if isinstance(queue, QuorumQueue):
            for entry, timer in queue.delayed.items():
                self._add_deadline(timer, image, self._row(entry))
            for each in queue.held.values():
                image.held.append((self._row(each.entry), each.reason, each.accepted_by))

    def _rows(self, entries: Iterable[Entry]) -> list[Row]:
        return [self._row(entry) for entry in entries]

    def _row(self, entry: Entry) -> Row:
        time = None if entry.expires is None else entry.expires - self.now
        acquired = entry.acquired if isinstance(entry, QuorumEntry) else 0
        message = self.map_message(entry.queue.original_message(entry))
        return Row(message, entry.seq, time, entry.redelivered, entry.deliveries, acquired)

    def _add_deadline(
        self, timer: Timer | None, owner: QueueImage | ExchangeImage, due: Due
    ) -> None:
        if timer is not None and timer.when is not None:
            self.due[timer] = Deadline(owner, timer.when - self.now, due)


def _entries(queue: BaseQueue, piece: PageOrEntry) -> list[Entry]:
    """Return the entries in a piece of a queue. A page is read from disk but stays paged out."""
    if not isinstance(piece, Page):
        return [piece]
    assert queue.store is not None
    return queue.store.load(piece)


def _deleted_on_disconnect(vhost: VHost) -> set[Destination]:
    """Return the queues and exchanges that would be deleted if all connections closed."""
    gone: set[Destination] = {
        queue
        for queue in vhost.queues.values()
        if queue.owner is not None or (queue.declaration.auto_delete and queue.consumers.all)
    }
    bound = [each for each in vhost.exchanges.values() if each.auto_delete and each.is_bound]
    before = -1
    while gone and before != len(gone):  # deleting an exchange may auto-delete another one
        before = len(gone)
        gone.update(
            exchange
            for exchange in bound
            if all(binding.destination in gone for binding in exchange.bindings)
        )
    return gone


def _consumed_queues(vhost: VHost) -> Iterable[BaseQueue]:
    """Return the distinct queues that have consumers. Their `x-expires` starts on disconnect."""
    return dict.fromkeys(
        consumer.queue
        for connection in _sorted_connections(vhost)
        for channel in connection.channels
        for consumer in channel.consumers.values()
    )


def _requeued_on_disconnect(vhost: VHost) -> Iterator[tuple[BaseQueue, list[Entry]]]:
    """Yield each queue with the entries that lost connections would requeue to it, in order.

    A queue that loses a consumer is yielded with no entries, because it rechecks its ready entries
    at that point.
    """
    for connection in _sorted_connections(vhost):
        for channel in connection.channels:
            entries = sorted(channel._unacked_entries(), key=attrgetter("tag"))
            for group in group_by_consumer(Settlement(entries, "lost", requeue=True)):
                yield group[0].queue, group
            for consumer in channel.consumers.values():
                yield consumer.queue, []


def _sorted_connections(vhost: VHost) -> list[Connection]:
    """Return the connections in an order that makes requeueing deterministic."""
    return sorted(vhost.connections, key=_first_held)


def _first_held(connection: Connection) -> list[tuple[str, int]]:
    """Return the lowest sequence number that a connection has unacked, for each queue."""
    first: dict[str, int] = {}
    for channel in connection.channels:
        for entry in channel._unacked_entries():
            name = entry.queue.name
            first[name] = min(entry.seq, first.get(name, entry.seq))
    return sorted(first.items())
