"""Writes a new log from a salvaged state, copying the remaining messages from the old log."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from dataclasses import astuple, dataclass, field, replace
from operator import attrgetter

from ..journal import checkpoint, journal_records, kinds
from ..journal.journal_records import JournalRecord
from ..journal.log_clock import LogTime, make_time_record
from ..journal.messages import STORE_REF, store_refs
from ..journal.state import SETTINGS, State, StoreState
from ..segments import record
from ..segments.log import FRAME_HEADER, Log
from ..segments.rewrite import read_slices
from .entries import StoredEntry, stored_entries

ENTRIES_PER_RECORD = 1 << 16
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


def remaining_entries(state: State, log: Log) -> dict[int, RemainingEntries]:
    """Return the readable entries of each store, by store ID. Raises `OSError` if a read fails."""
    return {number: _remaining_in_store(state, number, log) for number in state.stores}


def _remaining_in_store(state: State, number: int, log: Log) -> RemainingEntries:
    store = state.stores[number]
    stored = list(stored_entries(state, number, log))
    entries = sorted((each for each in stored if each.problem is None), key=attrgetter("seq"))
    remaining = RemainingEntries(entries, len(stored) - len(entries))
    # Normally set already, but the record that sets it may be lost.
    store.expiring |= any(each.time > 0 for each in stored)
    if entries:
        store.last_seq = max(store.last_seq, entries[-1].seq)
    if store.is_stream:
        numbered = enumerate(entries, store.last_seq - len(entries) + 1)
        remaining.offsets = {each.seq: offset for offset, each in numbered if offset != each.seq}
    return remaining


def rebuild(
    state: State, remaining: dict[int, RemainingEntries], old: Log, start: int, identity: bytes
) -> None:
    """Write a new log that starts at position `start`, in the same directory as `old`.

    The messages are copied from `old` into new segments. The checkpoint is written last, and
    completes the new log.

    Raises:
        LogCorrupt: A message cannot be read from the old log.
        OSError: A read or write failed.
    """
    offsets = {number: each.offsets for number, each in remaining.items() if each.offsets}
    times = LogTime.from_values(state.times)
    positions = sorted({entry.position for each in remaining.values() for entry in each.entries})
    moved: dict[int, int] = {}  # Maps each record's old position to its new one.
    with closing(Log(old.files, identity, [], start)) as new:
        for records in read_slices(old, positions):
            data = bytearray()
            for position, (kind, payload) in records.items():
                moved[position] = new.end + FRAME_HEADER + len(data)
                data += record.encode(kind, _adjust_message(offsets, times, payload, position))
            new.append([bytes(data)])
            new.sync()  # Unsynced data is held in memory.
        new.roll()
    checkpoint.write(old.files, new.end, identity, _checkpoint_records(state, remaining, moved))


def _adjust_message(
    offsets: dict[int, dict[int, int]], times: LogTime, payload: bytes, position: int
) -> bytes:
    """Return a message record's payload, adjusted for the new log.

    Stream offsets are replaced according to `offsets` (by store ID and old offset), and the time
    corrections that applied to the record's old position are folded into its times.
    """
    if not offsets and not times.corrections:
        return payload
    changed = bytearray(payload)
    for at, number, seq, time in store_refs(payload):
        new_seq = offsets.get(number, {}).get(seq, seq)
        new_time = times.corrected(position, time) if time else 0
        STORE_REF.pack_into(changed, at, number, new_seq, new_time)
    return bytes(changed)


def _checkpoint_records(
    state: State, remaining: dict[int, RemainingEntries], moved: dict[int, int]
) -> Iterator[JournalRecord]:
    """Yield the checkpoint records that `capture` would produce for a broker restored
    from `state`.
    """
    yield journal_records.make_record(kinds.NEXT_PLACE, state.next_store_id)
    if state.times is not None:
        values = LogTime.from_values(state.times).values_after_rebuild()
        yield make_time_record(values + state.times[len(values) :])
    for name in state.vhosts:
        yield journal_records.make_record(kinds.VHOST_ADDED, name)
    for kind in SETTINGS:
        for values in state.settings(kind).values():
            yield journal_records.make_record(kind, *values)
    for values in state.exchanges.values():
        yield journal_records.make_record(kinds.EXCHANGE_ADDED, *values)
    for queue in state.queues.values():
        yield journal_records.make_record(kinds.QUEUE_ADDED, *astuple(queue))
    for key in state.bindings:
        yield journal_records.make_record(kinds.BOUND, *key)
    for number, each in remaining.items():
        yield from _store_records(number, state.stores[number], each, moved)


def _store_records(
    number: int, store: StoreState, remaining: RemainingEntries, moved: dict[int, int]
) -> Iterator[JournalRecord]:
    rows: list[list[object]] = []
    levels: defaultdict[int, list[tuple[int, int, int]]] = defaultdict(list)
    for entry in remaining.entries:
        seq, position = remaining.offsets.get(entry.seq, entry.seq), moved[entry.position]
        if entry.is_requeued:
            rows.append([0, seq, *astuple(replace(store.requeued[seq], position=position))])
        else:  # Every queue type treats a missing priority as the lowest one.
            levels[max(entry.level, 0)].append((seq, position, entry.share))
    first, size = store.first, 0
    if store.is_stream and (remaining.entries or remaining.lost):
        first = store.last_seq - len(remaining.entries) + 1
        size = sum(entry.size for entry in remaining.entries)
    yield journal_records.store_record(number, store.last_seq, store.expiring, first, size, rows)
    for priority, entries in levels.items():
        for start in range(0, len(entries), ENTRIES_PER_RECORD):
            yield journal_records.loose(
                number, priority, entries[start : start + ENTRIES_PER_RECORD]
            )
    delivered = [entry.seq for entry in remaining.entries if entry.seq in store.delivered]
    if delivered:
        yield journal_records.delivered(number, delivered)
