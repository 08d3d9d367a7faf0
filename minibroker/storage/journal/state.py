"""The broker state at the end of a log, built from a checkpoint and the records after it.

The state is plain data, from which `restore` builds the model objects. `replay` and `apply` expect
records in the order in which they were written, with their checksums already verified.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from ...model.queues.paged import Page
from ..segments import record
from . import kinds
from .facts import NUMBER, values_of
from .messages import COMPRESSED, FIXED, MARKED, MARKS, PLACE, SPILLED

MANY = 1 << 16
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

    def rows(self) -> Iterator[tuple[int, int, int]]:
        """Return an iterator over the sequence number, position and share of each single entry."""
        return zip(self.seqs, self.positions, self.shares, strict=True)

    def fill(self, rows: Iterable[tuple[int, int, int]]) -> None:
        """Replace the single entries with `rows`."""
        columns = zip(*rows, strict=True)
        found = [array("Q", column) for column in columns] or [_numbers() for _ in range(3)]
        self.seqs, self.positions, self.shares = found


@dataclass(slots=True)
class ReturnedEntry:
    """An entry that was requeued in a quorum queue, with its delivery counts."""

    position: int
    share: int
    deliveries: int
    acquired: int
    due: int | None
    """The time of its delayed retry, in milliseconds since the epoch, or `None` if it is ready."""
    to_the_tail: bool


@dataclass(slots=True)
class PlaceState:
    """The replayed entries of one queue or delayed exchange."""

    by_priority: bool = False
    """Whether the entries are separated by priority."""
    is_stream: bool = False
    levels: dict[int, Level] = field(default_factory=dict)
    """The levels, by the priority in the records. Without `by_priority`, the only key is 0."""
    settled: set[int] = field(default_factory=set)
    delivered: set[int] = field(default_factory=set)
    rows: dict[int, ReturnedEntry] = field(default_factory=dict)
    last_seq: int = 0
    expiring: bool = False
    """Whether any entry may have an expiry time."""
    first: int = 0
    """The first offset, for a stream."""
    size: int = 0
    """The total body size in bytes, for a stream."""
    _kept: int = 0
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
        if self.rows:
            for seq in seqs:
                self.rows.pop(seq, None)
        if len(self.settled) > self._kept + MANY:
            self._forget_settled()

    def _forget_settled(self) -> None:
        """Remove the settled single entries. Settled entries in pages are removed by `restore`."""
        for level in self.levels.values():
            level.fill([row for row in level.rows() if row[0] not in self.settled])
        self.delivered -= self.settled
        if not any(level.pages for level in self.levels.values()):
            self.settled.clear()
        self._kept = len(self.settled)

    def come_back(self, rows: list[list[Any]]) -> None:
        """Apply a quorum queue's requeue rows, each of which gives an entry a new
        sequence number.
        """
        for old, new, *counts in rows:
            self.rows.pop(old, None)
            self.settled.add(old)
            self.rows[new] = ReturnedEntry(*counts)
            self.last_seq = max(self.last_seq, new)


@dataclass(slots=True)
class QueueState:
    """The declaration of a durable queue."""

    place: int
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
    """The fields of the last time record, as returned by `LogTime.values`."""
    exchanges: dict[tuple[str, str], list[Any]] = field(default_factory=dict)
    queues: dict[int, QueueState] = field(default_factory=dict)
    """The queues, by store ID."""
    bindings: dict[BindingKey, None] = field(default_factory=dict)
    users: dict[str, list[Any]] = field(default_factory=dict)
    passwords: dict[str, list[Any]] = field(default_factory=dict)
    permissions: dict[tuple[str, str], list[Any]] = field(default_factory=dict)
    policies: dict[tuple[str, str, bool], list[Any]] = field(default_factory=dict)
    limits: dict[str | None, list[Any]] = field(default_factory=dict)
    parameters: dict[tuple[str | None, str, str], list[Any]] = field(default_factory=dict)
    places: dict[int, PlaceState] = field(default_factory=dict)
    next_place: int = 1
    _bound: dict[tuple[str, bool, str], dict[BindingKey, None]] = field(default_factory=dict)
    """The bindings of each source and destination: see `ends_of`."""

    def settings(self, kind: int) -> dict[Any, list[Any]]:
        """Return the stored records of a kind listed in `SETTINGS`, by key."""
        found: dict[Any, list[Any]] = getattr(self, SETTINGS[kind][0])
        return found

    def add_exchange(self, vhost: str, name: str, *values: Any) -> None:
        """Add an exchange, and a store for it if the last value, the store ID, is not 0."""
        self.exchanges[vhost, name] = [vhost, name, *values]
        if values[-1]:
            self.add_place(values[-1], PlaceState())

    def add_queue(self, queue: QueueState) -> None:
        """Add a queue with an empty store."""
        self.queues[queue.place] = queue
        self.add_place(queue.place, PlaceState(queue.by_priority, queue.kind == "stream"))

    def add_place(self, number: int, place: PlaceState) -> None:
        """Add a store, and ensure that its ID is never assigned again."""
        self.places[number] = place
        self.next_place = max(self.next_place, number + 1)

    def bind(self, key: BindingKey) -> None:
        """Add a binding."""
        self.bindings[key] = None
        for end in ends_of(key):
            self._bound.setdefault(end, {})[key] = None

    def unbind(self, key: BindingKey) -> None:
        """Remove a binding, if it exists."""
        if key in self.bindings:
            del self.bindings[key]
            for end in ends_of(key):
                self._bound[end].pop(key, None)

    def remove_end(self, vhost: str, is_queue: bool, name: str) -> None:
        """Remove all bindings of a deleted queue or exchange."""
        for key in list(self._bound.get((vhost, is_queue, name), ())):
            self.unbind(key)
        self._bound.pop((vhost, is_queue, name), None)

    def remove_exchange(self, vhost: str, name: str) -> None:
        """Remove an exchange with its bindings and delayed messages."""
        values = self.exchanges.pop((vhost, name), None)
        if values is not None:
            self.places.pop(values[-1], None)
        self.remove_end(vhost, False, name)

    def remove_queue(self, place: int) -> None:
        """Remove a queue with its entries and bindings."""
        queue = self.queues.pop(place, None)
        self.places.pop(place, None)
        if queue is not None:
            self.remove_end(queue.vhost, True, queue.name)

    def remove_user(self, name: str) -> None:
        """Remove a user with its password and permissions."""
        self.users.pop(name, None)
        self.passwords.pop(name, None)
        for key in [key for key in self.permissions if key[0] == name]:
            del self.permissions[key]

    def remove_vhost(self, name: str) -> None:
        """Remove a virtual host and everything in it."""
        self.vhosts.pop(name, None)
        self.limits.pop(name, None)
        for place in [each.place for each in self.queues.values() if each.vhost == name]:
            self.remove_queue(place)
        for vhost, exchange in [key for key in self.exchanges if key[0] == name]:
            self.remove_exchange(vhost, exchange)
        for key in [key for key in self.bindings if key[0] == name]:
            self.unbind(key)  # Bindings between predeclared exchanges.
        for user in [key for key in self.permissions if key[1] == name]:
            del self.permissions[user]
        for policy in [key for key in self.policies if key[0] == name]:
            del self.policies[policy]
        for parameter in [key for key in self.parameters if key[0] == name]:
            del self.parameters[parameter]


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
            _message(state, records, start, length, position + offset)
        else:
            apply(state, kind, records[start : start + length])
        offset = start + length
        count += 1
    return count


def _message(state: State, records: bytes, start: int, length: int, position: int) -> None:
    flags, priority, exchange, key, places, header = FIXED.unpack_from(records, start)
    at = start + FIXED.size + exchange + key + header
    if flags & MARKED:
        at += MARKS.size + MARKS.unpack_from(records, at)[0]
    share = (length + record.HEADER_SIZE) // places
    body = at + places * PLACE.size
    while at < body:
        number, seq, time = PLACE.unpack_from(records, at)
        at += PLACE.size
        place = state.places.get(number)
        if place is None:
            continue  # The queue has been deleted.
        if flags & SPILLED:
            # A spilled message was only written to save memory, and is not restored. Reserve its
            # sequence number, so that later records about it are not applied to another entry.
            place.last_seq = max(place.last_seq, seq)
            continue
        level = place.levels.get(0) if not place.by_priority else None
        if level is None:
            level = place.level(priority)
        level.seqs.append(seq)
        level.positions.append(position)
        level.shares.append(share)
        if seq > place.last_seq:
            place.last_seq = seq
        # A spilled message's number was reused. The earlier records referred to that message.
        else:
            place.settled.discard(seq)
            place.delivered.discard(seq)
        if time:
            place.expiring = True
        if place.is_stream:
            size = start + length - body  # A compressed body starts with its uncompressed size.
            place.size += NUMBER.unpack_from(records, body)[0] if flags & COMPRESSED else size


def apply(state: State, kind: int, payload: bytes) -> None:
    """Apply a record other than a message to `state`.

    Raises `KeyError` if a checkpoint record refers to an unknown store, and one of
    `messages.DECODE_ERRORS` if the record is invalid.
    """
    values = values_of(kind, payload)
    if kind in {kinds.SETTLED, kinds.DELIVERED, kinds.RETURNED, kinds.STREAM}:
        if values[0] in state.places:  # Otherwise the queue has been deleted.
            _apply_to_place(state.places[values[0]], kind, values[1:])
    elif kind in {kinds.PLACE, kinds.PAGES, kinds.LOOSE}:
        _apply_to_place(state.places[values[0]], kind, values[1:])
    elif kind == kinds.PARAMETER_SET and values[3] is None:
        state.parameters.pop(tuple(values[:3]), None)
    elif kind in SETTINGS:
        size = SETTINGS[kind][1]
        state.settings(kind)[values[0] if size == 1 else tuple(values[:size])] = values
    else:
        OF_STATE[kind](state, *values)


def _apply_to_place(place: PlaceState, kind: int, values: list[Any]) -> None:
    match kind:
        case kinds.SETTLED:
            place.settle(*values)
        case kinds.DELIVERED:
            place.delivered.update(*values)
        case kinds.RETURNED:
            place.come_back(*values)
        case kinds.STREAM:
            place.first, place.size = values
        case kinds.PLACE:
            place.last_seq, place.expiring, place.first, place.size, rows = values
            place.come_back(rows)
        case kinds.PAGES:
            priority, pages = values
            place.level(priority).pages += pages
        case kinds.LOOSE:
            priority, seqs, positions, shares = values
            level = place.level(priority)
            level.seqs += seqs
            level.positions += positions
            level.shares += shares


def _set_times(state: State, time: int, wall: int, doubts: list[Any], steps: list[Any]) -> None:
    state.times = [time, wall, doubts, steps]


def _set_next_place(state: State, number: int) -> None:
    state.next_place = max(state.next_place, number)


OF_STATE: dict[int, Callable[..., object]] = {
    kinds.TIME: _set_times,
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
    kinds.NEXT_PLACE: _set_next_place,
}
"""The handler for each remaining record kind, called with the state and the record's values."""
