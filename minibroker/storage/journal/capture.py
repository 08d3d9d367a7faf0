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
from ...model.queues.paged import Page, PageOrEntry, first_seq
from ...model.queues.quorum import QuorumEntry
from ...model.vhost import VHost
from . import facts, kinds
from .facts import Fact
from .journal import Journal, number_of
from .places import HeldPlace, row

PAGES = 4096
"""Maximum number of pages in one record."""
Records: TypeAlias = Callable[[list[Entry]], Iterator[Fact]]
"""A function that builds a queue's checkpoint records, given the queue's unacked entries."""


def capture(model: BrokerModel) -> Iterator[Fact]:
    """Return the checkpoint records for all of a broker's durable state.

    Call this immediately after taking a batch, so that the result matches the log up to and
    including that batch.
    """
    found: list[Fact] = [facts.limits_set(None, model.limits)]
    found += [facts.fact(kinds.VHOST_ADDED, name) for name in model.vhosts]
    for user in model.users.by_name.values():
        found.append(facts.user_added(user))
        if user.password is not None:
            found.append(facts.fact(kinds.PASSWORD_SET, user.name, user.password))
        for where in {**user.permissions, **user.topics}:
            permissions, topics = user.permissions.get(where), user.topics.get(where, ())
            found.append(facts.permissions_set(user.name, where, permissions, topics))
    for key, value in model.parameters.items():
        found.append(facts.fact(kinds.PARAMETER_SET, *key, value))
    return chain(found, *[_vhost(vhost) for vhost in model.vhosts.values()])


def _vhost(vhost: VHost) -> Iterator[Fact]:
    exchanges = vhost.exchanges.values()
    queues = {each: _queue(each) for each in vhost.queues.values() if each.store is not None}
    bindings = [each for exchange in exchanges if exchange.name for each in exchange.bindings]
    bound = (
        facts.bound(kinds.BOUND, vhost.name, each) for each in bindings if each.survives_restart
    )
    return chain(list(_declared(vhost)), _queues(queues, list(vhost.unacked_entries())), bound)


def _declared(vhost: VHost) -> Iterator[Fact]:
    yield facts.limits_set(vhost.name, vhost.limits)
    for policy in vhost.policies.list():
        yield facts.policy_set(vhost.name, policy, operator=False)
    for policy in vhost.policies.list(operator=True):
        yield facts.policy_set(vhost.name, policy, operator=True)
    for exchange in vhost.exchanges.values():
        is_predeclared = not exchange.name or exchange.name.startswith("amq.")
        if exchange.durable and not is_predeclared:
            yield from _exchange(vhost, exchange)


def _exchange(vhost: VHost, exchange: Exchange) -> Iterator[Fact]:
    place = exchange.store
    if not isinstance(exchange, DelayedExchange) or not isinstance(place, HeldPlace):
        yield facts.exchange_added(vhost.name, exchange, 0)
        return
    yield facts.exchange_added(vhost.name, exchange, place.number)
    yield facts.place(place.number, exchange.arrivals)
    held = sorted(
        (arrival, message.position, message.stored_size)
        for _, arrival, message in exchange.all_held()
        if message.position
    )
    if held:
        yield facts.loose(place.number, 0, held)


# -- Queue entries


def _queues(queues: dict[BaseQueue, Records], handed_out: list[Entry]) -> Iterator[Fact]:
    unacked: defaultdict[BaseQueue, list[Entry]] = defaultdict(list)
    for entry in handed_out:
        unacked[entry.queue].append(entry)
    for queue, records in queues.items():
        yield from records(unacked[queue])


def _queue(queue: BaseQueue) -> Records:
    """Copy a queue's current contents, and return a function that builds its records later."""
    if isinstance(queue, Stream):
        offsets = queue.offsets
        pieces = [(0, piece) for piece in offsets.pieces()]
        records = _stream(queue, offsets.next - 1, offsets.first, queue.size, pieces)
        return lambda _: records
    assert isinstance(queue, Queue)
    ready = list(queue.ready.pieces()) if queue.ready else []
    delayed = queue.delayed.items() if isinstance(queue, QuorumQueue) else ()
    retries = [[0, *row(entry, timer.when, False)] for entry, timer in delayed]
    return partial(_entries, queue, queue.seq, queue.expiring, ready, retries)


def _stream(
    stream: Stream, last: int, first: int, size: int, pieces: Sequence[tuple[int, PageOrEntry]]
) -> Iterator[Fact]:
    yield facts.queue_added(stream, number_of(stream))
    yield facts.place(number_of(stream), last, first=first, size=size)
    yield from _levels(stream, pieces)


def _entries(
    queue: Queue,
    last_seq: int,
    expiring: bool,
    ready: Sequence[tuple[int, bool, PageOrEntry]],
    retries: list[list[object]],
    unacked: list[Entry],
) -> Iterator[Fact]:
    """Yield the checkpoint records of a classic or quorum queue.

    An entry that was requeued in a quorum queue needs a requeue row, because its sequence number
    differs from the one in its message record.
    """
    rows: list[list[object]] = []
    pieces: list[tuple[int, PageOrEntry]] = []
    delivered = [entry.seq for entry in unacked]
    for entry in sorted(unacked, key=first_seq):
        if isinstance(entry, QuorumEntry):  # Its counts do not show whether it was requeued unseen.
            rows.append([0, *row(entry, None, False)])
        else:
            pieces.append((queue.ready.level_of(entry.message.properties.priority), entry))
    for priority, came_back, piece in ready:
        if isinstance(piece, QuorumEntry) and (came_back or piece.acquired):
            rows.append([0, *row(piece, None, not came_back)])
            continue
        if not isinstance(piece, Page) and piece.redelivered:
            delivered.append(piece.seq)
        pieces.append((priority, piece))
    rows += retries
    number = number_of(queue)
    yield facts.queue_added(queue, number)
    yield facts.place(number, last_seq, expiring, rows=rows)
    yield from _levels(queue, pieces)
    if delivered:
        yield facts.delivered(number, sorted(delivered))


def _levels(queue: BaseQueue, pieces: Iterable[tuple[int, PageOrEntry]]) -> Iterator[Fact]:
    """Yield records for a queue's pages, then for its in-memory entries in sequence order."""
    number = number_of(queue)
    pages: dict[int, list[Page]] = {}
    held: dict[int, list[tuple[int, int, int]]] = {}
    for priority, piece in pieces:
        if isinstance(piece, Page):
            if not piece.spilled:
                pages.setdefault(priority, []).append(piece)
            continue
        message = queue.original_message(piece)
        if message.position and not message.spilled:
            entry = piece.seq, message.position, message.stored_size
            held.setdefault(priority, []).append(entry)
    for priority, several in pages.items():
        for start in range(0, len(several), PAGES):
            yield facts.pages(number, priority, several[start : start + PAGES])
    for priority, entries in held.items():
        yield facts.loose(number, priority, sorted(entries))


# -- Live records


def needed(model: BrokerModel, journal: Journal, base: int, end: int) -> Iterator[int]:
    """Return the positions of the live message records from `base` up to `end`, in ascending order.

    Messages that were settled since the last commit count as live, because a crash would restore
    them.
    """
    messages = list(journal.dropped)
    pieces: list[PageOrEntry] = list(journal.dropped_pages)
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
        yield from queue.delayed
