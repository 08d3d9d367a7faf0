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
SETTINGS = {
    kinds.LIMITS_SET: ("limits", 1),
    kinds.PARAMETER_SET: ("parameters", 3),
    kinds.USER_ADDED: ("users", 1),
    kinds.PASSWORD_SET: ("passwords", 1),
    kinds.PERMISSIONS_SET: ("permissions", 2),
    kinds.POLICY_SET: ("policies", 3),
}
"""Records whose values are kept as they are: in which dict, and how many of them are the key."""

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
    """The bindings of each end: see `ends_of`."""

    def settings(self, kind: int) -> dict[Any, list[Any]]:
        """The records of one of the kinds in `SETTINGS`, by their keys."""
        found: dict[Any, list[Any]] = getattr(self, SETTINGS[kind][0])
        return found

    def add_exchange(self, vhost: str, name: str, *values: Any) -> None:
        """There is an exchange, with a place if the last value is not 0."""
        self.exchanges[vhost, name] = [vhost, name, *values]
        if values[-1]:
            self.add_place(values[-1], PlaceState())

    def add_queue(self, queue: QueueState) -> None:
        """There is a queue, with an empty place."""
        self.queues[queue.place] = queue
        self.add_place(queue.place, PlaceState(queue.by_priority, queue.kind == "stream"))

    def add_place(self, number: int, place: PlaceState) -> None:
        """There is a place; numbers are never used again."""
        self.places[number] = place
        self.next_place = max(self.next_place, number + 1)

    def bind(self, key: BindingKey) -> None:
        """There is a binding."""
        self.bindings[key] = None
        for end in ends_of(key):
            self._bound.setdefault(end, {})[key] = None

    def unbind(self, key: BindingKey) -> None:
        """It is gone; one that there is not is ignored."""
        if key in self.bindings:
            del self.bindings[key]
            for end in ends_of(key):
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


def ends_of(key: BindingKey) -> tuple[tuple[str, bool, str], tuple[str, bool, str]]:
    """Source and destination of a binding: virtual host, whether it is a queue, name."""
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
    share = (length + record.HEADER_SIZE) // places
    body = at + places * PLACE.size
    while at < body:
        number, seq, time = PLACE.unpack_from(records, at)
        at += PLACE.size
        place = state.places.get(number)
        if place is None:
            continue  # its queue is gone
        if flags & SPILLED:
            # It was there to be out of memory, for that process alone. Its number is taken: what
            # is said of it further on must not be meant for another one.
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
        else:  # numbers of spilled messages were given again: what was said is of those
            place.settled.discard(seq)
            place.delivered.discard(seq)
        if time:
            place.expiring = True
        if place.is_stream:
            size = start + length - body  # lz4 puts the size before a compressed body
            place.size += NUMBER.unpack_from(records, body)[0] if flags & COMPRESSED else size


def apply(state: State, kind: int, payload: bytes) -> None:
    """Apply a record that is no message.

    Raises KeyError for one of a checkpoint whose place is not there, and one of
    `messages.NONSENSE` for one that is wrong.
    """
    values = values_of(kind, payload)
    if kind in {kinds.SETTLED, kinds.DELIVERED, kinds.RETURNED, kinds.STREAM}:
        if values[0] in state.places:  # otherwise it was deleted since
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
"""What each other kind does to a state with the values in it."""
