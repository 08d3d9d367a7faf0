"""Writes a new log from a salvaged state, copying the remaining messages from the old log."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from dataclasses import astuple, dataclass, field, replace
from operator import attrgetter

from ..journal import checkpoint, facts, kinds
from ..journal.facts import Fact
from ..journal.log_clock import LogTime
from ..journal.messages import PLACE, places_of
from ..journal.state import SETTINGS, PlaceState, State
from ..segments import record
from ..segments.log import FRAME_HEADER, Log
from ..segments.reclaim import slices
from .entries import StoredEntry, stored_entries

AT_ONCE = 1 << 16
"""Maximum number of entries in one checkpoint record."""


@dataclass(slots=True)
class RemainingEntries:
    """The readable entries of one queue store."""

    entries: list[StoredEntry]
    """The entries, ordered by sequence number."""
    lost: int
    """The number of entries that cannot be read."""
    offsets: dict[int, int] = field(default_factory=dict)
    """Maps old stream offsets to new ones, for the entries that are renumbered to close a gap."""


def left_of(state: State, log: Log) -> dict[int, RemainingEntries]:
    """Return the readable entries of each store, by store ID. Raises `OSError` if a read fails."""
    return {number: _left_in(state, number, log) for number in state.places}


def _left_in(state: State, number: int, log: Log) -> RemainingEntries:
    place = state.places[number]
    stored = list(stored_entries(state, number, log))
    entries = sorted((each for each in stored if each.problem is None), key=attrgetter("seq"))
    left = RemainingEntries(entries, len(stored) - len(entries))
    # Normally set already, but the record that sets it may be lost.
    place.expiring |= any(each.time > 0 for each in stored)
    if entries:
        place.last_seq = max(place.last_seq, entries[-1].seq)
    if place.is_stream:
        numbered = enumerate(entries, place.last_seq - len(entries) + 1)
        left.offsets = {each.seq: offset for offset, each in numbered if offset != each.seq}
    return left


def rebuild(
    state: State, left: dict[int, RemainingEntries], old: Log, start: int, identity: bytes
) -> None:
    """Write a new log that starts at position `start`, in the same directory as `old`.

    The messages are copied from `old` into new segments. The checkpoint is written last, and
    completes the new log.

    Raises:
        LogCorrupt: A message cannot be read from the old log.
        OSError: A read or write failed.
    """
    offsets = {number: each.offsets for number, each in left.items() if each.offsets}
    times = LogTime.restored(state.times)
    positions = sorted({entry.position for each in left.values() for entry in each.entries})
    moved: dict[int, int] = {}  # Maps each record's old position to its new one.
    with closing(Log(old.files, identity, [], start)) as new:
        for records in slices(old, positions):
            data = bytearray()
            for position, (kind, payload) in records.items():
                moved[position] = new.end + FRAME_HEADER + len(data)
                data += record.encode(kind, _adjusted(offsets, times, payload, position))
            new.append([bytes(data)])
            new.sync()  # Unsynced data is held in memory.
        new.roll()
    checkpoint.write(old.files, new.end, identity, _facts(state, left, moved))


def _adjusted(
    offsets: dict[int, dict[int, int]], times: LogTime, payload: bytes, position: int
) -> bytes:
    """Return a message record's payload, adjusted for the new log.

    Stream offsets are replaced according to `offsets` (by store ID and old offset), and the time
    corrections that applied to the record's old position are folded into its times.
    """
    if not offsets and not times.steps:
        return payload
    changed = bytearray(payload)
    for at, number, seq, time in places_of(payload):
        new_seq = offsets.get(number, {}).get(seq, seq)
        new_time = times.read(position, time) if time else 0
        PLACE.pack_into(changed, at, number, new_seq, new_time)
    return bytes(changed)


def _facts(
    state: State, left: dict[int, RemainingEntries], moved: dict[int, int]
) -> Iterator[Fact]:
    """Yield the checkpoint records that `capture` would produce for a broker restored
    from `state`.
    """
    yield facts.fact(kinds.NEXT_PLACE, state.next_place)
    if state.times is not None:
        yield facts.fact(kinds.TIME, *LogTime.restored(state.times).moved())
    for name in state.vhosts:
        yield facts.fact(kinds.VHOST_ADDED, name)
    for kind in SETTINGS:
        for values in state.settings(kind).values():
            yield facts.fact(kind, *values)
    for values in state.exchanges.values():
        yield facts.fact(kinds.EXCHANGE_ADDED, *values)
    for queue in state.queues.values():
        yield facts.fact(kinds.QUEUE_ADDED, *astuple(queue))
    for key in state.bindings:
        yield facts.fact(kinds.BOUND, *key)
    for number, each in left.items():
        yield from _place(number, state.places[number], each, moved)


def _place(
    number: int, place: PlaceState, left: RemainingEntries, moved: dict[int, int]
) -> Iterator[Fact]:
    rows: list[list[object]] = []
    levels: defaultdict[int, list[tuple[int, int, int]]] = defaultdict(list)
    for entry in left.entries:
        seq, position = left.offsets.get(entry.seq, entry.seq), moved[entry.position]
        if entry.is_row:
            rows.append([0, seq, *astuple(replace(place.rows[seq], position=position))])
        else:  # Every queue type treats a missing priority as the lowest one.
            levels[max(entry.level, 0)].append((seq, position, entry.share))
    first, size = place.first, 0
    if place.is_stream and (left.entries or left.lost):
        first = place.last_seq - len(left.entries) + 1
        size = sum(entry.size for entry in left.entries)
    yield facts.place(number, place.last_seq, place.expiring, first, size, rows)
    for priority, entries in levels.items():
        for start in range(0, len(entries), AT_ONCE):
            yield facts.loose(number, priority, entries[start : start + AT_ONCE])
    delivered = [entry.seq for entry in left.entries if entry.seq in place.delivered]
    if delivered:
        yield facts.delivered(number, delivered)
