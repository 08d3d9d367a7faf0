"""A new log from a state: what is left of each place, and the messages, copied out of the old."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import astuple, dataclass, field
from functools import partial

from ..journal import checkpoint, facts, kinds
from ..journal.facts import Fact
from ..journal.log_clock import LogTime
from ..journal.messages import PLACE, places_of
from ..journal.state import PlaceState, State
from ..segments import record
from ..segments.log import FRAME_HEADER, SEGMENT_SIZE, Log
from .entries import stored_entries

FRAME = 1 << 20
"""Bytes of records in one frame, about."""
TOGETHER = 64
"""Messages that are read at a time."""
AT_ONCE = 1 << 16
"""Entries in one record of the checkpoint."""


@dataclass(slots=True)
class RemainingEntries:
    """What is left of one place."""

    entries: dict[int, list[tuple[int, int, int]]] = field(default_factory=dict)
    """Number, position and share, by priority."""
    rows: list[int] = field(default_factory=list)
    """The numbers of those that came back to a quorum queue."""
    size: int = 0
    """Bytes of the bodies."""
    lost: int = 0
    """How many entries cannot be read."""
    moved: int = 0
    """How many offsets of a stream had to move up, so that there is no gap among them."""


def left_of(state: State, log: Log) -> dict[int, RemainingEntries]:
    """What can be read of each place, by its number. Raises OSError."""
    found: dict[int, RemainingEntries] = {}
    for number, place in state.places.items():
        left = found[number] = RemainingEntries()
        for stored in stored_entries(number, place, log):
            if stored.problem is not None:
                left.lost += 1
            elif stored.is_row:
                left.rows.append(stored.seq)
            else:
                left.size += stored.size
                entry = stored.seq, stored.position, stored.share
                # Without a priority is as with the lowest one, in every kind of queue.
                left.entries.setdefault(max(stored.level, 0), []).append(entry)
            place.expiring |= stored.time > 0
        for entries in left.entries.values():
            entries.sort()
            # Known already, unless the record that says so is lost.
            place.last_seq = max(place.last_seq, entries[-1][0])
        if place.is_stream:
            left.moved = _missing(place, left)
    return found


def _missing(place: PlaceState, left: RemainingEntries) -> int:
    """How many offsets have to move up: those below the last gap."""
    entries = left.entries.get(0, [])
    for number, (seq, _, _) in enumerate(reversed(entries)):
        if seq != place.last_seq - number:
            return len(entries) - number
    return 0


def _positions(state: State, left: dict[int, RemainingEntries]) -> list[int]:
    """Where the messages are that somebody needs, in ascending order."""
    found: set[int] = set()
    for number, each in left.items():
        for entries in each.entries.values():
            found.update(position for _, position, _ in entries)
        rows = state.places[number].rows
        found.update(rows[seq].position for seq in each.rows)
    return sorted(found)


# -- writing


def rebuild(
    state: State, left: dict[int, RemainingEntries], old: Log, start: int, identity: bytes
) -> None:
    """Write a log that begins at a position, beside `old`, which is where the messages are.

    First segments, then a checkpoint, which makes the log whole. Raises LogDamaged and OSError.
    """
    offsets = {
        number: _new_offsets(state.places[number], each)
        for number, each in left.items()
        if each.moved
    }
    with closing(Log(old.files, identity, [], start, SEGMENT_SIZE)) as new:
        adjust = partial(_adjusted, offsets, LogTime.restored(state.times))
        moved = _copy_messages(old, new, _positions(state, left), adjust)
        new.roll()
    checkpoint.write(old.files, new.end, identity, _facts(state, left, offsets, moved))


def _new_offsets(place: PlaceState, left: RemainingEntries) -> dict[int, int]:
    """The offsets of a stream that move, by what they were: without a gap up to the last one."""
    entries = left.entries.get(0, [])
    first = place.last_seq - len(entries) + 1
    return {entry[0]: first + number for number, entry in enumerate(entries[: left.moved])}


def _adjusted(
    offsets: dict[int, dict[int, int]], times: LogTime, payload: bytes, position: int
) -> bytes:
    """A message for the new log: with the new `offsets` of streams, by place and old offset, and
    with the times that followed from its position in the old one.
    """
    if not offsets and not times.steps:
        return payload
    changed = bytearray(payload)
    for at, number, seq, time in places_of(payload):
        new_seq = offsets.get(number, {}).get(seq, seq)
        new_time = times.read(position, time) if time else 0
        PLACE.pack_into(changed, at, number, new_seq, new_time)
    return bytes(changed)


def _copy_messages(
    old: Log, new: Log, positions: list[int], adjust: Callable[[bytes, int], bytes]
) -> dict[int, int]:
    """Returns the new position of each record, by its old one."""
    moved: dict[int, int] = {}
    parts: list[bytes] = []
    size = 0
    for first in range(0, len(positions), TOGETHER):
        some = positions[first : first + TOGETHER]
        for position, (kind, payload) in zip(some, old.read(some), strict=True):
            moved[position] = new.end + FRAME_HEADER + size
            parts.append(record.encode(kind, adjust(payload, position)))
            size += len(parts[-1])
        if size >= FRAME or first + TOGETHER >= len(positions):
            new.append(parts)
            new.sync()  # what is not synced is held in memory
            parts, size = [], 0
    return moved


# -- the checkpoint


def _facts(
    state: State,
    left: dict[int, RemainingEntries],
    offsets: dict[int, dict[int, int]],
    moved: dict[int, int],
) -> Iterator[Fact]:
    """A state as `capture` gives the broker that it would fill."""
    yield facts.fact(kinds.NEXT_PLACE, state.next_place)
    if state.times is not None:
        yield facts.fact(kinds.TIME, *LogTime.restored(state.times).moved())
    for name in state.vhosts:
        yield facts.fact(kinds.VHOST_ADDED, name)
    for kind, several in (
        (kinds.LIMITS_SET, state.limits),
        (kinds.PARAMETER_SET, state.parameters),
        (kinds.USER_ADDED, state.users),
        (kinds.PASSWORD_SET, state.passwords),
        (kinds.PERMISSIONS_SET, state.permissions),
        (kinds.POLICY_SET, state.policies),
        (kinds.EXCHANGE_ADDED, state.exchanges),
    ):
        for values in several.values():
            yield facts.fact(kind, *values)
    for queue in state.queues.values():
        yield facts.fact(kinds.QUEUE_ADDED, *astuple(queue))
    for key in state.bindings:
        yield facts.fact(kinds.BOUND, *key)
    for number, each in left.items():
        yield from _place(number, state.places[number], each, offsets.get(number, {}), moved)


def _place(
    number: int,
    place: PlaceState,
    left: RemainingEntries,
    offsets: dict[int, int],
    moved: dict[int, int],
) -> Iterator[Fact]:
    rows: list[list[object]] = []
    for seq in left.rows:
        row = place.rows[seq]
        counts = row.share, row.deliveries, row.acquired, row.due, row.to_the_tail
        rows.append([0, seq, moved[row.position], *counts])
    first, count = place.first, sum(map(len, left.entries.values()))
    if place.is_stream and (count or left.lost):
        first = place.last_seq - count + 1
    size = left.size if place.is_stream else 0
    yield facts.place(number, place.last_seq, place.expiring, first, size, rows)
    there = set(left.rows)
    for priority, entries in left.entries.items():
        there.update(seq for seq, _, _ in entries)
        for start in range(0, len(entries), AT_ONCE):
            some = [
                (offsets.get(seq, seq), moved[position], share)
                for seq, position, share in entries[start : start + AT_ONCE]
            ]
            yield facts.loose(number, priority, some)
    delivered = sorted(place.delivered & there)
    if delivered:
        yield facts.delivered(number, delivered)
