"""Captures a broker's state as checkpoint records, and finds the log records that are still live.

`capture` and `live_positions` are called with the broker lock held, but only copy lists at that
point, which is enough because entries, pages and bindings do not change. The expensive work happens
without the lock, when the result is iterated.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import TypeAlias

from ...model.broker_model import BrokerModel
from ...model.exchanges import DelayedExchange, Exchange
from ...model.message import Message
from ...model.queues import BaseQueue, Entry, Queue, QuorumQueue, Stream
from ...model.queues.held import DUE_BY_REASON
from ...model.queues.paged import Page, PageOrEntry, first_seq
from ...model.queues.quorum import QuorumEntry
from ...model.vhost import VHost
from . import journal_records, kinds
from .journal import Journal, store_id_of
from .journal_records import JournalRecord
from .stores import DelayedExchangeStore, requeue_row

PAGES_PER_RECORD = 4096
"""Maximum number of pages in one record."""
RecordBuilder: TypeAlias = Callable[[list[Entry]], Iterator[JournalRecord]]
"""A function that builds a queue's checkpoint records, given the queue's unacked entries."""


def capture(model: BrokerModel) -> Iterator[JournalRecord]:
    """Return the checkpoint records for all of a broker's durable state.

    Call this immediately after taking a batch, so that the result matches the log up to and
    including that batch.
    """
    found: list[JournalRecord] = [journal_records.limits_set(None, model.limits)]
    found += [journal_records.make_record(kinds.VHOST_ADDED, name) for name in model.vhosts]
    for user in model.users.by_name.values():
        found.append(journal_records.user_added(user))
        if user.password is not None:
            found.append(journal_records.make_record(kinds.PASSWORD_SET, user.name, user.password))
        for vhost_name in {**user.permissions, **user.topics}:
            permissions, topics = user.permissions.get(vhost_name), user.topics.get(vhost_name, ())
            found.append(
                journal_records.permissions_set(user.name, vhost_name, permissions, topics)
            )
    for key, value in model.parameters.items():
        found.append(journal_records.make_record(kinds.PARAMETER_SET, *key, value))
    return chain(found, *[_vhost_records(vhost) for vhost in model.vhosts.values()])


def _vhost_records(vhost: VHost) -> Iterator[JournalRecord]:
    exchanges = vhost.exchanges.values()
    queues = {
        each: _snapshot_queue(each) for each in vhost.queues.values() if each.store is not None
    }
    bindings = [each for exchange in exchanges if exchange.name for each in exchange.bindings]
    bound = (
        journal_records.bound(kinds.BOUND, vhost.name, each)
        for each in bindings
        if each.survives_restart
    )
    return chain(
        list(_declaration_records(vhost)),
        _queue_records(queues, list(vhost.unacked_entries())),
        bound,
    )


def _declaration_records(vhost: VHost) -> Iterator[JournalRecord]:
    yield journal_records.limits_set(vhost.name, vhost.limits)
    for policy in vhost.policies.list():
        yield journal_records.policy_set(vhost.name, policy, operator=False)
    for policy in vhost.policies.list(operator=True):
        yield journal_records.policy_set(vhost.name, policy, operator=True)
    for exchange in vhost.exchanges.values():
        is_predeclared = not exchange.name or exchange.name.startswith("amq.")
        if exchange.durable and not is_predeclared:
            yield from _exchange_records(vhost, exchange)


def _exchange_records(vhost: VHost, exchange: Exchange) -> Iterator[JournalRecord]:
    store = exchange.store
    if not isinstance(exchange, DelayedExchange) or not isinstance(store, DelayedExchangeStore):
        yield journal_records.exchange_added(vhost.name, exchange, 0)
        return
    yield journal_records.exchange_added(vhost.name, exchange, store.store_id)
    yield journal_records.store_record(store.store_id, exchange.arrivals)
    if pages := exchange.schedule.pages:
        yield journal_records.delayed_pages(store.store_id, pages)
    held = sorted(
        (arrival, message.position, message.stored_size)
        for _, arrival, message in exchange.schedule.in_memory.values()
        if message.position
    )
    if held:
        yield journal_records.loose(store.store_id, 0, held)


# -- Queue entries


def _queue_records(
    queues: dict[BaseQueue, RecordBuilder], all_unacked: list[Entry]
) -> Iterator[JournalRecord]:
    unacked: defaultdict[BaseQueue, list[Entry]] = defaultdict(list)
    for entry in all_unacked:
        unacked[entry.queue].append(entry)
    for queue, records in queues.items():
        yield from records(unacked[queue])


def _snapshot_queue(queue: BaseQueue) -> RecordBuilder:
    """Copy a queue's current contents, and return a function that builds its records later."""
    if isinstance(queue, Stream):
        offsets = queue.offsets
        pieces = [(0, piece) for piece in offsets.pieces()]
        records = _stream_records(queue, offsets.next - 1, offsets.first, queue.size, pieces)
        return lambda _: records
    assert isinstance(queue, Queue)
    ready = list(queue.ready.pieces()) if queue.ready else []
    delayed = queue.delayed.items() if isinstance(queue, QuorumQueue) else ()
    retries = [[0, *requeue_row(entry, timer.when, False)] for entry, timer in delayed]
    held = queue.held.values() if isinstance(queue, QuorumQueue) else ()
    retries += [[0, *requeue_row(each.entry, DUE_BY_REASON[each.reason], False)] for each in held]
    return partial(_entry_records, queue, queue.seq, queue.expiring, ready, retries)


def _stream_records(
    stream: Stream, last: int, first: int, size: int, pieces: Sequence[tuple[int, PageOrEntry]]
) -> Iterator[JournalRecord]:
    yield journal_records.queue_added(stream, store_id_of(stream))
    yield journal_records.store_record(store_id_of(stream), last, first=first, size=size)
    yield from _level_records(stream, pieces)


def _entry_records(
    queue: Queue,
    last_seq: int,
    expiring: bool,
    ready: Sequence[tuple[int, bool, PageOrEntry]],
    retries: list[list[object]],
    unacked: list[Entry],
) -> Iterator[JournalRecord]:
    """Yield the checkpoint records of a classic or quorum queue.

    An entry that was requeued in a quorum queue needs a requeue row, because its sequence number
    differs from the one in its message record.
    """
    rows: list[list[object]] = []
    pieces: list[tuple[int, PageOrEntry]] = []
    delivered = [entry.seq for entry in unacked]
    for entry in sorted(unacked, key=first_seq):
        if isinstance(entry, QuorumEntry):  # Its counts do not show whether it was requeued unseen.
            rows.append([0, *requeue_row(entry, None, False)])
        else:
            pieces.append((queue.ready.level_of(entry.message.properties.priority), entry))
    for priority, requeued, piece in ready:
        if isinstance(piece, QuorumEntry) and (requeued or piece.acquired):
            rows.append([0, *requeue_row(piece, None, not requeued)])
            continue
        if not isinstance(piece, Page) and piece.redelivered:
            delivered.append(piece.seq)
        pieces.append((priority, piece))
    rows += retries
    number = store_id_of(queue)
    yield journal_records.queue_added(queue, number)
    yield journal_records.store_record(number, last_seq, expiring, rows=rows)
    yield from _level_records(queue, pieces)
    if delivered:
        yield journal_records.delivered(number, sorted(delivered))


def _level_records(
    queue: BaseQueue, pieces: Iterable[tuple[int, PageOrEntry]]
) -> Iterator[JournalRecord]:
    """Yield records for a queue's pages, then for its in-memory entries in sequence order."""
    number = store_id_of(queue)
    pages: dict[int, list[Page]] = {}
    in_memory: dict[int, list[tuple[int, int, int]]] = {}
    for priority, piece in pieces:
        if isinstance(piece, Page):
            if not piece.spilled:
                pages.setdefault(priority, []).append(piece)
            continue
        message = queue.original_message(piece)
        if message.position and not message.spilled:
            entry = piece.seq, message.position, message.stored_size
            in_memory.setdefault(priority, []).append(entry)
    for priority, level_pages in pages.items():
        for start in range(0, len(level_pages), PAGES_PER_RECORD):
            yield journal_records.pages(
                number, priority, level_pages[start : start + PAGES_PER_RECORD]
            )
    for priority, entries in in_memory.items():
        yield journal_records.loose(number, priority, sorted(entries))


# -- Live records


def live_positions(model: BrokerModel, journal: Journal, base: int, end: int) -> Iterator[int]:
    """Return the positions of the live message records from `base` up to `end`, in ascending order.

    Messages that were settled since the last commit count as live, because a power failure would
    restore them.
    """
    messages = list(journal.dropped)
    pieces: list[PageOrEntry] = list(journal.dropped_pages)
    if journal.written is not None:
        messages += journal.written.dropped
        pieces += journal.written.dropped_pages
    for vhost in model.vhosts.values():
        for exchange in vhost.exchanges.values():
            if isinstance(exchange, DelayedExchange):
                messages += [message for _, _, message in exchange.all_held()]
        pieces += vhost.unacked_entries()
        for queue in vhost.queues.values():
            if queue.store is not None:
                pieces += _all_pieces(queue)
    return _positions(messages, pieces, base, end)


def _positions(
    messages: list[Message], pieces: list[PageOrEntry], base: int, end: int
) -> Iterator[int]:
    found = {message.position for message in messages}
    for piece in pieces:
        if isinstance(piece, Page):
            positions = piece.positions
            found.update(positions[bisect_left(positions, base) : bisect_left(positions, end)])
        else:
            found.add(piece.queue.original_message(piece).position)
    yield from sorted(position for position in found if position and base <= position < end)


def _all_pieces(queue: BaseQueue) -> Iterator[PageOrEntry]:
    if isinstance(queue, Stream):
        yield from queue.offsets.pieces()
    elif isinstance(queue, Queue):
        for _, _, piece in queue.ready.pieces():
            yield piece
    if isinstance(queue, QuorumQueue):
        yield from queue.withheld_entries()
