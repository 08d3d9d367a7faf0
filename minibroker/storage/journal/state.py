"""The broker state at the end of a log, built from a checkpoint and the records after it.

The state is plain data, from which `restore` builds the model objects. `replay` and `apply` expect
records in the order in which they were written, with their checksums already verified.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from ...common.indexed_dict import IndexedDict
from ...model.exchanges.schedule import DelayedPage
from ...model.queues.paged import Page
from ..segments import record
from . import kinds
from .journal_records import STORE_ID, decode_values
from .messages import COMPRESSED, FIXED_HEADER, MARKED, MARKS_LENGTH, SPILLED, STORE_REF

PRUNE_THRESHOLD = 1 << 16
"""The number of newly settled entries after which settled entries are pruned during replay."""
SETTINGS = {
    kinds.LIMITS_SET: ("limits", 1),
    kinds.PARAMETER_SET: ("parameters", 3),
    kinds.USER_ADDED: ("users", 1),
    kinds.PASSWORD_SET: ("passwords", 1),
    kinds.PERMISSIONS_SET: ("permissions", 2),
    kinds.POLICY_SET: ("policies", 3),
}
"""Record kinds whose values are stored unchanged: the `State` attribute, and the number of key
fields.
"""

UNKNOWN = 1 << 63
"""The detail of an entry whose message record has not been read."""

Row = tuple[int, int, int, int]
"""The sequence number, position, share and detail of an entry. See `Level.details`."""
BindingKey = tuple[str, str, bool, str, str, bytes]
"""Virtual host, source, whether the destination is a queue, destination, routing key, arguments."""


def _numbers() -> array[int]:
    return array("Q")


@dataclass(slots=True)
class Level:
    """The entries of one priority in sequence order: whole pages, followed by single entries."""

    pages: list[Page] = field(default_factory=list)
    seqs: array[int] = field(default_factory=_numbers)
    positions: array[int] = field(default_factory=_numbers)
    shares: array[int] = field(default_factory=_numbers)
    details: array[int] = field(default_factory=_numbers)
    """The body sizes, or the due times in a delayed exchange. Either may be `UNKNOWN`."""

    def rows(self) -> Iterator[Row]:
        """Return an iterator over the single entries."""
        return zip(self.seqs, self.positions, self.shares, self.details, strict=True)

    def fill(self, rows: Iterable[Row]) -> None:
        """Replace the single entries with `rows`."""
        columns = zip(*rows, strict=True)
        found = [array("Q", column) for column in columns] or [_numbers() for _ in range(4)]
        self.seqs, self.positions, self.shares, self.details = found


@dataclass(slots=True)
class RequeuedEntry:
    """An entry that was requeued in a quorum queue, with its delivery counts."""

    position: int
    share: int
    deliveries: int
    acquired: int
    due: int | None
    """The time of its delayed retry, in milliseconds since the epoch, or `None` if it is ready."""
    to_the_tail: bool


@dataclass(slots=True)
class StoreState:
    """The replayed entries of one queue or delayed exchange."""

    by_priority: bool = False
    """Whether the entries are separated by priority."""
    is_stream: bool = False
    is_exchange: bool = False
    delayed_pages: list[DelayedPage] = field(default_factory=list)
    levels: dict[int, Level] = field(default_factory=dict)
    """The levels, by the priority in the records. Without `by_priority`, the only key is 0."""
    settled: set[int] = field(default_factory=set)
    delivered: set[int] = field(default_factory=set)
    requeued: dict[int, RequeuedEntry] = field(default_factory=dict)
    last_seq: int = 0
    expiring: bool = False
    """Whether any entry may have an expiry time."""
    first: int = 0
    """The first offset, for a stream."""
    size: int = 0
    """The total body size in bytes, for a stream."""
    _unpruned: int = 0
    """The size of `settled` after the last pruning. Numbers are kept while pages may
    contain them.
    """

    def level(self, priority: int) -> Level:
        """Return the level for a priority, creating it if necessary."""
        key = priority if self.by_priority else 0
        level = self.levels.get(key)
        if level is None:
            level = self.levels[key] = Level()
        return level

    def settle(self, seqs: array[int]) -> None:
        """Mark the entries with these sequence numbers as settled."""
        self.settled.update(seqs)
        if self.requeued:
            for seq in seqs:
                self.requeued.pop(seq, None)
        if len(self.settled) > self._unpruned + PRUNE_THRESHOLD:
            self._prune_settled()

    def _prune_settled(self) -> None:
        """Remove the settled single entries. Settled entries in pages are removed by `restore`."""
        for level in self.levels.values():
            level.fill([row for row in level.rows() if row[0] not in self.settled])
        self.delivered -= self.settled
        if not self.delayed_pages and not any(level.pages for level in self.levels.values()):
            self.settled.clear()
        self._unpruned = len(self.settled)

    def add_requeued(self, rows: list[list[Any]]) -> None:
        """Apply a quorum queue's requeue rows, each of which gives an entry a new
        sequence number.
        """
        for old, new, *counts in rows:
            self.requeued.pop(old, None)
            self.settled.add(old)
            self.requeued[new] = RequeuedEntry(*counts)
            self.last_seq = max(self.last_seq, new)


@dataclass(slots=True)
class QueueState:
    """The declaration of a durable queue."""

    store_id: int
    vhost: str
    name: str
    auto_delete: bool
    server_named: bool
    kind: str
    by_priority: bool
    arguments: bytes
    """The queue arguments, encoded as an AMQP field table."""


@dataclass(slots=True)
class State:
    """The complete durable state of a broker. List values are the decoded fields of a record."""

    vhosts: dict[str, None] = field(default_factory=lambda: {"/": None})
    times: list[Any] | None = None
    """The fields of the last time record: see `log_clock.make_time_record`."""
    exchanges: IndexedDict[tuple[str, str], list[Any]] = field(default_factory=IndexedDict)
    queues: IndexedDict[int, QueueState] = field(default_factory=IndexedDict)
    """The queues, by store ID."""
    bindings: IndexedDict[BindingKey, None] = field(default_factory=IndexedDict)
    users: dict[str, list[Any]] = field(default_factory=dict)
    passwords: dict[str, list[Any]] = field(default_factory=dict)
    permissions: IndexedDict[tuple[str, str], list[Any]] = field(default_factory=IndexedDict)
    policies: IndexedDict[tuple[str, str, bool], list[Any]] = field(default_factory=IndexedDict)
    limits: dict[str | None, list[Any]] = field(default_factory=dict)
    parameters: IndexedDict[tuple[str | None, str, str], list[Any]] = field(
        default_factory=IndexedDict
    )
    stores: dict[int, StoreState] = field(default_factory=dict)
    next_store_id: int = 1
    _bindings_by_end: dict[tuple[str, bool, str], dict[BindingKey, None]] = field(
        default_factory=dict
    )
    """The bindings of each source and destination: see `ends_of`."""

    def settings(self, kind: int) -> dict[Any, list[Any]]:
        """Return the stored records of a kind listed in `SETTINGS`, by key."""
        found: dict[Any, list[Any]] = getattr(self, SETTINGS[kind][0])
        return found

    def add_exchange(self, vhost: str, name: str, *values: Any) -> None:
        """Add an exchange, and a store for it if the last value, the store ID, is not 0."""
        self.exchanges[vhost, name] = [vhost, name, *values]
        if values[-1]:
            self.add_store(values[-1], StoreState(is_exchange=True))

    def add_queue(self, queue: QueueState) -> None:
        """Add a queue with an empty store."""
        self.queues[queue.store_id] = queue
        self.add_store(queue.store_id, StoreState(queue.by_priority, queue.kind == "stream"))

    def add_store(self, number: int, store: StoreState) -> None:
        """Add a store, and ensure that its ID is never assigned again."""
        self.stores[number] = store
        self.next_store_id = max(self.next_store_id, number + 1)

    def bind(self, key: BindingKey) -> None:
        """Add a binding."""
        self.bindings[key] = None
        for end in ends_of(key):
            self._bindings_by_end.setdefault(end, {})[key] = None

    def unbind(self, key: BindingKey) -> None:
        """Remove a binding, if it exists."""
        if key in self.bindings:
            del self.bindings[key]
            for end in ends_of(key):
                self._bindings_by_end[end].pop(key, None)

    def remove_end(self, vhost: str, is_queue: bool, name: str) -> None:
        """Remove all bindings of a deleted queue or exchange."""
        for key in list(self._bindings_by_end.get((vhost, is_queue, name), ())):
            self.unbind(key)
        self._bindings_by_end.pop((vhost, is_queue, name), None)

    def remove_exchange(self, vhost: str, name: str) -> None:
        """Remove an exchange with its bindings and delayed messages."""
        values = self.exchanges.pop((vhost, name), None)
        if values is not None:
            self.stores.pop(values[-1], None)
        self.remove_end(vhost, False, name)

    def remove_queue(self, store_id: int) -> None:
        """Remove a queue with its entries and bindings."""
        queue = self.queues.pop(store_id, None)
        self.stores.pop(store_id, None)
        if queue is not None:
            self.remove_end(queue.vhost, True, queue.name)

    def remove_user(self, name: str) -> None:
        """Remove a user with its password and permissions."""
        self.users.pop(name, None)
        self.passwords.pop(name, None)
        self.permissions.remove_group(_first, name)

    def remove_vhost(self, name: str) -> None:
        """Remove a virtual host and everything in it."""
        self.vhosts.pop(name, None)
        self.limits.pop(name, None)
        for store_id in self.queues.select(_queue_vhost, name):
            self.remove_queue(store_id)
        for vhost, exchange in self.exchanges.select(_first, name):
            self.remove_exchange(vhost, exchange)
        for key in self.bindings.select(_first, name):
            self.unbind(key)  # Bindings between predeclared exchanges.
        self.permissions.remove_group(_second, name)
        self.policies.remove_group(_first, name)
        self.parameters.remove_group(_first, name)


def _first(key: tuple[Hashable, ...], _: object) -> Hashable:
    return key[0]


def _second(key: tuple[Hashable, ...], _: object) -> Hashable:
    return key[1]


def _queue_vhost(_: int, queue: QueueState) -> str:
    return queue.vhost


def ends_of(key: BindingKey) -> tuple[tuple[str, bool, str], tuple[str, bool, str]]:
    """Return a binding's source and destination, each as (virtual host, is a queue, name)."""
    vhost, source, to_queue, destination, _, _ = key
    return (vhost, False, source), (vhost, to_queue, destination)


def replay(state: State, position: int, records: bytes) -> int:
    """Apply the records of one frame to `state`, and return their number.

    `position` is the log position of the first record. Nearly all records are messages, so each of
    them is handled with a single function call.
    """
    offset = count = 0
    end = len(records)
    unpack_header, size = record.HEADER.unpack_from, record.HEADER_SIZE
    while offset < end:
        length, _, kind = unpack_header(records, offset)
        start = offset + size
        if kind == kinds.MESSAGE:
            _replay_message(state, records, start, length, position + offset)
        else:
            apply(state, kind, records[start : start + length])
        offset = start + length
        count += 1
    return count


def _replay_message(state: State, records: bytes, start: int, length: int, position: int) -> None:
    flags, priority, exchange, key, ref_count, header = FIXED_HEADER.unpack_from(records, start)
    at = start + FIXED_HEADER.size + exchange + key + header
    if flags & MARKED:
        at += MARKS_LENGTH.size + MARKS_LENGTH.unpack_from(records, at)[0]
    share = (length + record.HEADER_SIZE) // ref_count
    body = at + ref_count * STORE_REF.size
    # A compressed body starts with its uncompressed size.
    size = STORE_ID.unpack_from(records, body)[0] if flags & COMPRESSED else start + length - body
    while at < body:
        number, seq, time = STORE_REF.unpack_from(records, at)
        at += STORE_REF.size
        store = state.stores.get(number)
        if store is None:
            continue  # The queue has been deleted.
        if flags & SPILLED:
            # A spilled message was only written to save memory, and is not restored. Reserve its
            # sequence number, so that later records about it are not applied to another entry.
            store.last_seq = max(store.last_seq, seq)
            continue
        level = store.levels.get(0) if not store.by_priority else None
        if level is None:
            level = store.level(priority)
        level.seqs.append(seq)
        level.positions.append(position)
        level.shares.append(share)
        level.details.append(time if store.is_exchange else size)
        if seq > store.last_seq:
            store.last_seq = seq
        # A spilled message's number was reused. The earlier records referred to that message.
        else:
            store.settled.discard(seq)
            store.delivered.discard(seq)
        if time:
            store.expiring = True
        if store.is_stream:
            store.size += size


def apply(state: State, kind: int, payload: bytes) -> None:
    """Apply a record other than a message to `state`.

    Raises `KeyError` if a checkpoint record refers to an unknown store, and one of
    `messages.DECODE_ERRORS` if the record is invalid.
    """
    values = decode_values(kind, payload)
    if kind in {kinds.SETTLED, kinds.DELIVERED, kinds.RETURNED, kinds.STREAM}:
        if values[0] in state.stores:  # Otherwise the queue has been deleted.
            _apply_to_store(state.stores[values[0]], kind, values[1:])
    elif kind == kinds.PLACE or kind in kinds.ENTRY_LISTS:
        _apply_to_store(state.stores[values[0]], kind, values[1:])
    elif kind == kinds.PARAMETER_SET and values[3] is None:
        state.parameters.pop(tuple(values[:3]), None)
    elif kind in SETTINGS:
        size = SETTINGS[kind][1]
        state.settings(kind)[values[0] if size == 1 else tuple(values[:size])] = values
    else:
        STATE_HANDLERS[kind](state, *values)


def _apply_to_store(store: StoreState, kind: int, values: list[Any]) -> None:
    match kind:
        case kinds.SETTLED:
            store.settle(*values)
        case kinds.DELIVERED:
            store.delivered.update(*values)
        case kinds.RETURNED:
            store.add_requeued(*values)
        case kinds.STREAM:
            store.first, store.size = values
        case kinds.PLACE:
            store.last_seq, store.expiring, store.first, store.size, rows = values
            store.add_requeued(rows)
        case kinds.DELAYED_PAGES:
            store.delayed_pages += values[0]
        case kinds.PAGES | kinds.SIZED_PAGES:
            priority, pages = values
            store.level(priority).pages += pages
        case kinds.LOOSE:
            priority, seqs, positions, shares = values
            level = store.level(priority)
            level.seqs += seqs
            level.positions += positions
            level.shares += shares
            level.details += array("Q", [UNKNOWN]) * len(seqs)


def _set_times(state: State, time: int, wall: int, doubts: list[Any], steps: list[Any]) -> None:
    state.times = [time, wall, doubts, steps]


def _set_times_and_uptime(state: State, *values: Any) -> None:
    time, wall, doubts, steps, boot, uptime = values
    state.times = [time, wall, doubts, steps, boot, uptime]


def _set_next_store_id(state: State, number: int) -> None:
    state.next_store_id = max(state.next_store_id, number)


STATE_HANDLERS: dict[int, Callable[..., object]] = {
    kinds.TIME: _set_times,
    kinds.BOOT_TIME: _set_times_and_uptime,
    kinds.VHOST_ADDED: lambda state, name: state.vhosts.setdefault(name),
    kinds.VHOST_REMOVED: State.remove_vhost,
    kinds.EXCHANGE_ADDED: State.add_exchange,
    kinds.EXCHANGE_REMOVED: State.remove_exchange,
    kinds.QUEUE_ADDED: lambda state, *values: state.add_queue(QueueState(*values)),
    kinds.QUEUE_REMOVED: State.remove_queue,
    kinds.BOUND: lambda state, *key: state.bind(key),
    kinds.UNBOUND: lambda state, *key: state.unbind(key),
    kinds.USER_REMOVED: State.remove_user,
    kinds.PERMISSIONS_CLEARED: lambda state, *key: state.permissions.pop(key, None),
    kinds.POLICY_REMOVED: lambda state, *key: state.policies.pop(key, None),
    kinds.NEXT_PLACE: _set_next_store_id,
}
"""The handler for each remaining record kind, called with the state and the record's values."""
