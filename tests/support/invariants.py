"""The invariants of the stateful classes of the broker.

Fixtures call `check_invariants` when a test ends, and Hypothesis state machines after every step.
A subclass without a function of its own is checked as its base class.
"""

from __future__ import annotations

from collections import Counter
from functools import singledispatch
from heapq import heapify

from minibroker.core.broker import CoreBroker
from minibroker.jobs.names import part_named
from minibroker.model.alarm import ENTRY_BYTES, MemoryAlarm, ProcessAlarm
from minibroker.model.at_least_once import Forwarder
from minibroker.model.broker_model import BrokerModel
from minibroker.model.channel import Channel
from minibroker.model.connection import Connection
from minibroker.model.exchanges.consistent_hash import ConsistentHashExchange
from minibroker.model.exchanges.delayed import DelayedExchange
from minibroker.model.exchanges.direct import DefaultExchange, DirectExchange
from minibroker.model.exchanges.exchange import Binding, Exchange
from minibroker.model.exchanges.headers import HeadersExchange
from minibroker.model.exchanges.schedule import Schedule
from minibroker.model.exchanges.topic import Node, TopicExchange, split_key
from minibroker.model.flow_control import FlowControl
from minibroker.model.queues.base import BaseQueue
from minibroker.model.queues.classic import Queue
from minibroker.model.queues.consumers import Consumers, _rank
from minibroker.model.queues.offsets import Offsets
from minibroker.model.queues.paged import Page, PagedFifo
from minibroker.model.queues.ready import Fifo, PriorityLevels
from minibroker.model.queues.stream import Stream
from minibroker.model.routing import ROUTE_CACHE_SIZE, Router
from minibroker.model.timers import Timers
from minibroker.model.vhost import SourceIndex, VHost
from minibroker.storage.segments.log import Log
from minibroker.storage.segments.segment import Segment


@singledispatch
def check_invariants(subject: object) -> None:
    """Assert the invariants of an object, and of the objects that it owns."""
    raise TypeError(f"no invariants are registered for {type(subject).__qualname__}")


@check_invariants.register
def _check_broker(broker: CoreBroker) -> None:
    with broker._lock:
        check_invariants(broker._model)


@check_invariants.register
def _check_memory_alarm(alarm: MemoryAlarm) -> None:
    bodies = sum(len(message.body) for message in alarm.refcounts)
    entries = ENTRY_BYTES * sum(alarm.refcounts.values())
    others = sum(alarm.metadata_sizes.values()) + alarm.reserved + alarm.uncommitted
    assert alarm.used == bodies + entries + others, "memory usage is miscounted"
    assert alarm.metadata_sizes.keys() <= alarm.refcounts.keys(), "a size has no message"
    assert alarm.reserved >= 0, "more bytes were released than reserved"
    assert 0 <= alarm.uncommitted <= alarm.transaction_limit, "transactions are miscounted"
    assert alarm.active == (alarm.used > alarm.limit), "alarm state does not match usage"


@check_invariants.register
def _check_process_alarm(alarm: ProcessAlarm) -> None:
    assert not alarm.refcounts, "a queue counts its entries"
    assert alarm.reserved >= 0, "more bytes were released than reserved"


@check_invariants.register
def _check_forwarder(forwarder: Forwarder) -> None:
    assert not forwarder.has_work, "work was recorded but not flushed"
    for queue, line in forwarder._lines.items():
        assert queue.is_awaited
        is_stalled = (
            forwarder._may_forward(queue, next(iter(line))) and queue not in forwarder._to_fill
        )
        assert not is_stalled, f"{queue!r} has room for a held dead letter"
    for letters in (*forwarder._lines.values(), *forwarder._watchers.values(), forwarder._to_route):
        assert all(each.source.held.get(each.entry.seq) is each for each in letters)


@check_invariants.register
def _check_broker_model(model: BrokerModel) -> None:
    for vhost in model.vhosts.values():
        check_invariants(vhost)
    check_invariants(model.timers)


@check_invariants.register
def _check_channel(channel: Channel) -> None:
    assert list(channel._unacked) == sorted(channel._unacked), "tags out of order"
    assert channel._fast_path <= (not channel.closed), "a closed channel on the fast path"


@check_invariants.register
def _check_connection(connection: Connection) -> None:
    for channel in connection.channels:
        check_invariants(channel)
    for name, queue in connection._exclusive_queues.items():
        assert connection.vhost.queues.get(name) is queue, f"{name!r} is not a queue any more"
        assert queue.owner is connection, f"{name!r} belongs to another connection"


@check_invariants.register
def _check_flow_control(flow: FlowControl) -> None:
    assert flow.blocked == bool(flow._reasons), "blocked flag does not match the reasons"
    assert flow.should_wait == (flow.blocked and not flow._permanent), "wait flag is inconsistent"
    assert flow._permanent <= flow._reasons.keys(), "a permanent reason is not set"


@check_invariants.register
def _check_router(router: Router) -> None:
    cached = [exchange for exchange in router._cached_exchanges if exchange.route_cache]
    assert len(cached) == len(set(cached)) == len(router._cached_exchanges)
    for exchange in router._exchanges.values():
        assert len(exchange.route_cache) <= ROUTE_CACHE_SIZE or not exchange.routes_by_key
        assert not exchange.route_cache or exchange in cached or not exchange.routes_by_key


@check_invariants.register
def _check_timers(timers: Timers) -> None:
    entries = list(timers._deadlines)
    assert entries == sorted(entries, key=lambda entry: entry[:2]), "out of order"
    for when, order, timer in entries:
        assert timer._timers is timers, f"{timer!r} belongs to another collection"
        assert (timer.when, timer._order) == (when, order), f"{timer!r} is not at {when}"


@check_invariants.register
def _check_virtual_host(vhost: VHost) -> None:
    check_invariants(vhost.router)
    check_invariants(vhost.dead_letters.forwarder)
    for name, exchange in vhost.exchanges.items():
        assert exchange.name == name
        check_invariants(exchange)
    assert {
        name: (queue,) for name, queue in vhost.queues.items()
    } == vhost.default_exchange.route_cache
    parts = {(part_named(name).work_queue, name) for name in (*vhost.queues, *vhost.exchanges)}
    indexed = {(work, name) for work, names in vhost.job_parts.items() for name in names}
    assert indexed == {each for each in parts if each[0]}
    assert all(vhost.job_parts.values())
    held = Counter(entry.queue for entry in vhost.unacked_entries())
    held.subtract(entry.queue for entry, _ in vhost.dead_letters.postponed)
    for queue in vhost.queues.values():
        check_invariants(queue)
        assert not queue.deleted
        assert queue.unacked == held[queue], f"{queue!r}: {queue.unacked} unacked"
    for connection in vhost.connections:
        check_invariants(connection)
    if vhost.broker.alarm is not None:
        check_invariants(vhost.broker.alarm)
    check_invariants(vhost._sources)


@check_invariants.register
def _check_consistent_hash_exchange(exchange: ConsistentHashExchange) -> None:
    _check_exchange(exchange)
    assert list(exchange._buckets._slots) == list(exchange.bindings)


@check_invariants.register
def _check_delayed_exchange(exchange: DelayedExchange) -> None:
    _check_exchange(exchange)
    check_invariants(exchange.inner)
    check_invariants(exchange.schedule)
    due = None if (first := exchange.schedule.first) is None else first[0]
    is_postponed = due is not None and exchange.store is not None and due <= exchange.vhost.now()
    assert exchange.timer.when == due or (is_postponed and exchange.timer.when is not None)


@check_invariants.register
def _check_direct_exchange(exchange: DirectExchange) -> None:
    _check_exchange(exchange)
    assert all(exchange._table.values())
    found = [binding for bound in exchange._table.values() for binding in bound.values()]
    assert sorted(binding.order for binding in found) == [b.order for b in exchange.bindings]
    for key, bound in exchange._table.items():
        assert all(binding.routing_key == key for binding in bound.values())


@check_invariants.register
def _check_default_exchange(exchange: DefaultExchange) -> None:
    _check_exchange(exchange)
    assert not exchange.is_bound
    for name, queues in exchange.route_cache.items():
        assert [queue.name for queue in queues] == [name]


@check_invariants.register
def _check_exchange(exchange: Exchange) -> None:
    exchange._load_lazy_bindings()
    grouped = 0
    for destination, group in exchange._by_destination.items():
        assert group
        assert all(binding.destination is destination for binding in group.values())
        assert all(exchange._bindings[identity] is group[identity] for identity in group)
        grouped += len(group)
    assert grouped == len(exchange._bindings)
    orders = [binding.order for binding in exchange._bindings.values()]
    assert orders == sorted(set(orders))


@check_invariants.register
def _check_headers_exchange(exchange: HeadersExchange) -> None:
    _check_exchange(exchange)
    assert exchange.is_bound or not (
        exchange._conditions or exchange._root.children or exchange._root.bindings
    )


@check_invariants.register
def _check_schedule(schedule: Schedule) -> None:
    assert list(schedule._order) == sorted(held[:2] for held in schedule.in_memory.values())
    assert list(schedule._heads) == sorted(map(schedule._head, schedule.pages))
    assert schedule.count == len(schedule.in_memory) + sum(map(len, schedule.pages)), "miscounted"
    assert schedule._unpaged_bytes == sum(schedule._unpaged.values()), "miscounted bytes"
    last = 0
    for page in schedule.pages:
        keys = list(zip(page.dues, page.seqs, strict=True))
        assert keys == sorted(keys), f"{page!r} is out of order"
        assert last < page.first_arrival <= min(page.seqs), f"{page!r} overlaps another page"
        last = max(page.seqs)


@check_invariants.register
def _check_source_index(index: SourceIndex) -> None:
    if index._index is not None:
        known = {end: sources for end, sources in index._index.items() if sources}
        assert index._build() == known


@check_invariants.register
def _check_topic_exchange(exchange: TopicExchange) -> None:
    _check_exchange(exchange)
    found: list[Binding] = []
    nodes: list[tuple[Node, list[str]]] = [(exchange._root, [])]
    for node, words in nodes:  # the list grows during iteration
        nodes += [(child, [*words, word]) for word, child in node.children.items()]
        assert node.bindings or node.children or node is exchange._root
        assert all(split_key(b.routing_key) == words for b in node.bindings.values())
        found.extend(node.bindings.values())
    used = Counter(words[-1] for _, words in nodes if words)
    assert used == {text: word.nodes for text, word in exchange._words.items()}
    assert sorted(binding.order for binding in found) == [b.order for b in exchange.bindings]


@check_invariants.register
def _check_base_queue(queue: BaseQueue) -> None:
    check_invariants(queue.consumers)
    assert queue.waiting is queue.consumers.waiting
    assert queue.unacked >= 0, f"{queue.unacked} unacked"


@check_invariants.register
def _check_queue(queue: Queue) -> None:
    _check_base_queue(queue)
    check_invariants(queue.ready)
    if queue.waiting and queue.ready and queue.deferred is None:
        assert queue._next_consumer_blocked(), "a consumer waits while entries are ready"
    if queue.tracks_bytes:
        size = sum(len(entry.message.body) for entry in queue.ready)
        assert queue.ready_bytes == size, f"{queue.ready_bytes} bytes tracked, {size} found"
    if not queue.expiring:
        assert all(entry.expires is None for entry in queue.ready), "untracked expiry"
    head = queue.ready.head()
    due = None if head is None else head.expires
    # With priorities, another entry may have overtaken the one that the timer was set for.
    is_timed = queue.deferred is None and not queue.held_count
    if due is not None and isinstance(queue.ready, Fifo) and is_timed:
        assert queue.head_timer is not None, "head timer is missing"
        assert queue.head_timer.when == due, "head timer is wrong"


@check_invariants.register
def _check_consumers(consumers: Consumers) -> None:
    assert consumers._ranked == sorted(consumers.all, key=_rank), "consumers are ranked wrongly"
    assert {*consumers.waiting, *consumers.stopped} <= set(consumers.all), (
        "an unknown consumer is waiting"
    )
    assert not {*consumers.waiting} & {*consumers.stopped}, "a consumer is both waiting and stopped"
    assert len(set(consumers.waiting)) == len(consumers.waiting), "a consumer is waiting twice"
    turns = [(-consumer.priority, consumer.turn) for consumer in consumers.waiting]
    if not consumers.preserves_turns:  # streams do not serve consumers round-robin
        turns = [(priority, 0) for priority, _ in turns]
    assert turns == sorted(turns), "consumers are out of order"
    if consumers.single_active and consumers.all:
        assert sum(consumer.active for consumer in consumers.all) == 1, (
            "expected one active consumer"
        )
    yielding = consumers.yielding
    assert yielding is None or yielding.credit < yielding.max_credit, "handover was not completed"
    for consumer in consumers.all:
        ready = consumer.active and consumer.channel._can_deliver_to(consumer)
        ready &= consumer is not yielding
        waits = consumer in consumers.waiting or consumer in consumers.stopped
        assert waits == ready, f"{consumer!r} has the wrong waiting state"
        assert consumer.paused == (consumer.active and not ready), f"{consumer!r} paused"


@check_invariants.register
def _check_offsets(index: Offsets) -> None:
    offsets = [offset for page in index._pages for offset in page.seqs if offset >= index.first]
    offsets += [entry.seq for entry in index._in_memory[index._vacant :] if entry is not None]
    assert offsets == list(range(index.first, index.next)), "offsets have gaps"


@check_invariants.register
def _check_paged_fifo(fifo: PagedFifo) -> None:
    _check_fifo(fifo)
    numbers: list[int] = []
    for piece in (*fifo.fresh, *fifo.middle, *fifo.tail):
        numbers += piece.seqs if isinstance(piece, Page) else [piece.seq]
    assert numbers == sorted(set(numbers)), f"out of order: {numbers}"
    counted = sum(len(piece) if isinstance(piece, Page) else 1 for piece in fifo.middle)
    assert counted == fifo.middle_count, f"{fifo.middle_count} entries tracked, {counted} found"
    joins = fifo.tail if fifo.middle or fifo.tail else None
    assert joins is None or fifo.append == joins.append, "new entries would bypass the tail"


@check_invariants.register
def _check_fifo(fifo: Fifo) -> None:
    heap = fifo.requeued_seqs.copy()
    heapify(heap)
    assert heap == fifo.requeued_seqs, "the heap is out of order"
    assert sorted(heap) == sorted(fifo.requeued), "heap and dict do not match"
    numbers = [entry.seq for entry in fifo.fresh]
    assert numbers == sorted(set(numbers)), f"out of order: {numbers}"


@check_invariants.register
def _check_priority_levels(levels: PriorityLevels) -> None:
    assert levels.size == sum(len(level) for _, level in levels._all_levels()), "size is wrong"
    for priority, level in levels._all_levels():
        assert level, f"empty level {priority}"
        check_invariants(level)


@check_invariants.register
def _check_stream(stream: Stream) -> None:
    _check_base_queue(stream)
    check_invariants(stream.offsets)
    entries = map(stream.offsets.at, range(stream.offsets.first, stream.offsets.next))
    assert stream.size == sum(len(entry.message.body) for entry in entries), "size is wrong"
    assert set(stream.positions) == set(stream.consumers.all), "a consumer has no offset"


@check_invariants.register
def _check_log(log: Log) -> None:
    position = 0
    for segment in log.segments:
        check_invariants(segment)
        assert segment.base >= position, f"{segment!r} overlaps the previous segment"
        position = segment.end
    assert log.synced <= log.end, "synced beyond the end"
    assert log.broken or not log.segments or position == log.end, (
        "the last segment does not end at the end of the log"
    )


@check_invariants.register
def _check_segment(segment: Segment) -> None:
    assert segment.base <= segment.end, f"{segment!r} ends before it begins"
    assert (segment.live_entries > 0) >= (segment.live_bytes > 0), (
        f"{segment!r} has live bytes but no live entries"
    )
    assert segment.live_entries >= 0, f"{segment!r}: {segment.live_entries} entries"
    assert segment.live_bytes >= 0, f"{segment!r}: {segment.live_bytes} live bytes"
