"""What a broker was when its log ended: built from a checkpoint and the records after it.

Plain data: `restore` makes the objects of the model of it. `replay` and `apply` take records in the
order in which they were written; whoever reads them has checked that they are whole.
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
"""Settled entries after which those that are known one by one are forgotten."""

BindingKey = tuple[str, str, bool, str, str, bytes]
"""Virtual host, source, whether to a queue, destination, routing key, arguments."""


def _numbers() -> array[int]:
    return array("Q")


@dataclass(slots=True)
class Level:
    """Entries of one priority in the order of their numbers: whole pages, and then single ones."""

    pages: list[Page] = field(default_factory=list)
    seqs: array[int] = field(default_factory=_numbers)
    positions: array[int] = field(default_factory=_numbers)
    shares: array[int] = field(default_factory=_numbers)

    def rows(self) -> Iterator[tuple[int, int, int]]:
        """Number, position and share of each single entry."""
        return zip(self.seqs, self.positions, self.shares, strict=True)

    def fill(self, rows: Iterable[tuple[int, int, int]]) -> None:
        """Have these single entries, and no others."""
        columns = zip(*rows, strict=True)
        found = [array("Q", column) for column in columns] or [_numbers() for _ in range(3)]
        self.seqs, self.positions, self.shares = found


@dataclass(slots=True)
class ReturnedEntry:
    """An entry that came back to a quorum queue, and what the queue counted."""

    position: int
    share: int
    deliveries: int
    acquired: int
    due: int | None
    """When its retry is (milliseconds since the epoch); None: it waits for nothing."""
    to_the_tail: bool


@dataclass(slots=True)
class PlaceState:
    """The entries of one queue, or the messages that one exchange holds."""

    by_priority: bool = False
    """Whether the entries are kept apart by priority."""
    is_stream: bool = False
    levels: dict[int, Level] = field(default_factory=dict)
    """By the priority in the records; by 0 where that is all the same."""
    settled: set[int] = field(default_factory=set)
    delivered: set[int] = field(default_factory=set)
    rows: dict[int, ReturnedEntry] = field(default_factory=dict)
    last_seq: int = 0
    expiring: bool = False
    """Whether an entry may have an expiry."""
    first: int = 0
    """The first offset of a stream."""
    size: int = 0
    """Bytes of the bodies in a stream."""
    _kept: int = 0
    """How many of `settled` could not be forgotten the last time, for pages may have them."""

    def level(self, priority: int) -> Level:
        """The level of a priority."""
        key = priority if self.by_priority else 0
        level = self.levels.get(key)
        if level is None:
            level = self.levels[key] = Level()
        return level

    def settle(self, seqs: array[int]) -> None:
        """Entries are done with."""
        self.settled.update(seqs)
        if self.rows:
            for seq in seqs:
                self.rows.pop(seq, None)
        if len(self.settled) > self._kept + MANY:
            self._forget_settled()

    def _forget_settled(self) -> None:
        """Drop what is settled; what stands in pages is looked at in the end."""
        for level in self.levels.values():
            level.fill([row for row in level.rows() if row[0] not in self.settled])
        self.delivered -= self.settled
        if not any(level.pages for level in self.levels.values()):
            self.settled.clear()
        self._kept = len(self.settled)

    def come_back(self, rows: list[list[Any]]) -> None:
        """Entries came back to a quorum queue, each with another number."""
        for old, new, *counts in rows:
            self.rows.pop(old, None)
            self.settled.add(old)
            self.rows[new] = ReturnedEntry(*counts)
            self.last_seq = max(self.last_seq, new)


@dataclass(slots=True)
class QueueState:
    """A durable queue."""

    place: int
    vhost: str
    name: str
    auto_delete: bool
    server_named: bool
    kind: str
    by_priority: bool
    arguments: bytes
    """As AMQP encodes a table."""


@dataclass(slots=True)
class State:
    """Everything that outlived the process; lists are the values of records, see `facts`."""

    vhosts: dict[str, None] = field(default_factory=lambda: {"/": None})
    times: list[Any] | None = None
    """What the log knows of the time, as `LogTime.values` gives it."""
    exchanges: dict[tuple[str, str], list[Any]] = field(default_factory=dict)
    queues: dict[int, QueueState] = field(default_factory=dict)
    """By the number of their place."""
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
    """The bindings of each end: virtual host, whether it is a queue, name."""

    def add_place(self, number: int, place: PlaceState) -> None:
        """There is a place; numbers are never used again."""
        self.places[number] = place
        self.next_place = max(self.next_place, number + 1)

    def bind(self, key: BindingKey) -> None:
        """There is a binding."""
        self.bindings[key] = None
        for end in _ends(key):
            self._bound.setdefault(end, {})[key] = None

    def unbind(self, key: BindingKey) -> None:
        """It is gone; one that there is not is ignored."""
        if key in self.bindings:
            del self.bindings[key]
            for end in _ends(key):
                self._bound[end].pop(key, None)

    def remove_end(self, vhost: str, is_queue: bool, name: str) -> None:
        """A queue or exchange is gone: its bindings are, too."""
        for key in list(self._bound.get((vhost, is_queue, name), ())):
            self.unbind(key)
        self._bound.pop((vhost, is_queue, name), None)

    def remove_exchange(self, vhost: str, name: str) -> None:
        """An exchange is gone, with what it held."""
        values = self.exchanges.pop((vhost, name), None)
        if values is not None:
            self.places.pop(values[-1], None)
        self.remove_end(vhost, False, name)

    def remove_queue(self, place: int) -> None:
        """A queue is gone, with its entries."""
        queue = self.queues.pop(place, None)
        self.places.pop(place, None)
        if queue is not None:
            self.remove_end(queue.vhost, True, queue.name)

    def remove_user(self, name: str) -> None:
        """A user is gone, with its permissions."""
        self.users.pop(name, None)
        self.passwords.pop(name, None)
        for key in [key for key in self.permissions if key[0] == name]:
            del self.permissions[key]

    def remove_vhost(self, name: str) -> None:
        """A virtual host is gone, with all that is in it."""
        self.vhosts.pop(name, None)
        self.limits.pop(name, None)
        for place in [each.place for each in self.queues.values() if each.vhost == name]:
            self.remove_queue(place)
        for vhost, exchange in [key for key in self.exchanges if key[0] == name]:
            self.remove_exchange(vhost, exchange)
        for key in [key for key in self.bindings if key[0] == name]:
            self.unbind(key)  # those between predeclared exchanges
        for user in [key for key in self.permissions if key[1] == name]:
            del self.permissions[user]
        for policy in [key for key in self.policies if key[0] == name]:
            del self.policies[policy]
        for parameter in [key for key in self.parameters if key[0] == name]:
            del self.parameters[parameter]


def _ends(key: BindingKey) -> tuple[tuple[str, bool, str], tuple[str, bool, str]]:
    vhost, source, to_queue, destination, _, _ = key
    return (vhost, False, source), (vhost, to_queue, destination)


def replay(state: State, position: int, records: bytes) -> int:
    """Apply the records of a frame; `position` is that of the first one. How many there were.

    A message, which is what nearly every record is, takes one call.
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
    if flags & SPILLED:
        _spilled(state, records, at, places)
        return
    share = (length + record.HEADER_SIZE) // places
    body = at + places * PLACE.size
    while at < body:
        number, seq, time = PLACE.unpack_from(records, at)
        at += PLACE.size
        place = state.places.get(number)
        if place is None:
            continue  # its queue is gone
        level = place.levels.get(0) if not place.by_priority else None
        if level is None:
            level = place.level(priority)
        level.seqs.append(seq)
        level.positions.append(position)
        level.shares.append(share)
        if seq > place.last_seq:
            place.last_seq = seq
        else:  # numbers of spilled messages were given again: what was said is of those
            place.settled.discard(seq)
            place.delivered.discard(seq)
        if time:
            place.expiring = True
        if place.is_stream:
            size = start + length - body  # lz4 puts the size before a compressed body
            place.size += NUMBER.unpack_from(records, body)[0] if flags & COMPRESSED else size


def _spilled(state: State, records: bytes, start: int, places: int) -> None:
    """A message that was there to be out of memory, and for that process alone.

    Its number is taken: what is said of it further on must not be meant for another one.
    """
    for at in range(start, start + places * PLACE.size, PLACE.size):
        number, seq, _ = PLACE.unpack_from(records, at)
        place = state.places.get(number)
        if place is not None:
            place.last_seq = max(place.last_seq, seq)


def apply(state: State, kind: int, payload: bytes) -> None:
    """Apply a record that is no message. Raises ValueError for a kind that there is not."""
    values = values_of(kind, payload)
    if kind in SETTINGS:
        name, size = SETTINGS[kind]
        getattr(state, name)[values[0] if size == 1 else tuple(values[:size])] = values
    elif kind in OF_ENTRIES:
        number, *rest = values
        if number in state.places:  # otherwise it was deleted since
            OF_ENTRIES[kind](state.places[number], *rest)
    else:
        OF_STATE[kind](state, *values)


def _stream(place: PlaceState, first: int, size: int) -> None:
    place.first, place.size = first, size


def _time(state: State, time: int, wall: int, doubts: list[Any], steps: list[Any]) -> None:
    state.times = [time, wall, doubts, steps]


def _exchange_added(state: State, vhost: str, name: str, *values: Any) -> None:
    state.exchanges[vhost, name] = [vhost, name, *values]
    if values[-1]:
        state.add_place(values[-1], PlaceState())


def _queue_added(state: State, *values: Any) -> None:
    queue = QueueState(*values)
    state.queues[queue.place] = queue
    state.add_place(queue.place, PlaceState(queue.by_priority, queue.kind == "stream"))


def _parameter_set(state: State, *values: Any) -> None:
    *key, value = values
    if value is None:
        state.parameters.pop(tuple(key), None)
    else:
        state.parameters[tuple(key)] = list(values)


def _place(state: State, number: int, last_seq: int, expiring: bool, *values: Any) -> None:
    place = state.places[number]
    place.last_seq, place.expiring = last_seq, expiring
    place.first, place.size, rows = values
    place.come_back(rows)


def _next_place(state: State, number: int) -> None:
    state.next_place = max(state.next_place, number)


def _pages(state: State, number: int, priority: int, pages: list[Page]) -> None:
    state.places[number].level(priority).pages += pages


def _loose(state: State, number: int, priority: int, *columns: array[int]) -> None:
    level = state.places[number].level(priority)
    for column, more in zip((level.seqs, level.positions, level.shares), columns, strict=True):
        column.extend(more)


SETTINGS = {
    kinds.USER_ADDED: ("users", 1),
    kinds.PASSWORD_SET: ("passwords", 1),
    kinds.PERMISSIONS_SET: ("permissions", 2),
    kinds.POLICY_SET: ("policies", 3),
    kinds.LIMITS_SET: ("limits", 1),
}
"""Records whose values are kept as they are: in which dict, and how many of them are the key."""
OF_ENTRIES: dict[int, Callable[..., object]] = {
    kinds.SETTLED: PlaceState.settle,
    kinds.DELIVERED: lambda place, seqs: place.delivered.update(seqs),
    kinds.RETURNED: PlaceState.come_back,
    kinds.STREAM: _stream,
}
"""What the records about entries do to their place."""
OF_STATE: dict[int, Callable[..., object]] = {
    kinds.TIME: _time,
    kinds.VHOST_ADDED: lambda state, name: state.vhosts.setdefault(name),
    kinds.VHOST_REMOVED: State.remove_vhost,
    kinds.EXCHANGE_ADDED: _exchange_added,
    kinds.EXCHANGE_REMOVED: State.remove_exchange,
    kinds.QUEUE_ADDED: _queue_added,
    kinds.QUEUE_REMOVED: State.remove_queue,
    kinds.BOUND: lambda state, *key: state.bind(key),
    kinds.UNBOUND: lambda state, *key: state.unbind(key),
    kinds.USER_REMOVED: State.remove_user,
    kinds.PERMISSIONS_CLEARED: lambda state, *key: state.permissions.pop(key, None),
    kinds.POLICY_REMOVED: lambda state, *key: state.policies.pop(key, None),
    kinds.PARAMETER_SET: _parameter_set,
    kinds.PLACE: _place,
    kinds.PAGES: _pages,
    kinds.LOOSE: _loose,
    kinds.NEXT_PLACE: _next_place,
}
"""What each other kind does to a state with the values in it."""
