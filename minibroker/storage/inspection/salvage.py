"""Builds a state from all intact records in a data directory, and lists the corrupt ones.

Unlike `open_storage`, this continues after the first problem. It does not change any file.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field

from ..journal import kinds
from ..journal.journal_records import STORE_ID, decode_values
from ..journal.messages import DECODE_ERRORS, store_refs
from ..journal.state import SETTINGS, State, StoreState, apply, replay
from ..segments import record
from ..segments.filesystem import FileSystem
from ..segments.segment import HEADER_SIZE, position_of
from .entries import all_entries, describe_store, entry_keys
from .scanner import (
    INCOMPLETE_CHECKPOINT,
    CorruptRange,
    LogScanner,
    Problem,
    Record,
    checkpoint_items,
)


@dataclass(slots=True)
class LogBeforeCheckpoint:
    """The state before a corrupt checkpoint, used to recover the data that the checkpoint has lost.

    Old segments that were kept for live messages also contain messages that have since been
    settled, and the records that settled them may be gone. Such messages reappear, which is
    preferable to losing the live ones.
    """

    state: State = field(default_factory=State)
    """The state that results from replaying the log up to the checkpoint."""
    undeclared: dict[int, list[Record]] = field(default_factory=dict)
    """The checkpoint's records for stores whose declaration is missing, by store ID."""
    holes: list[CorruptRange] = field(default_factory=list)
    """The corrupt ranges in the checkpoint."""

    def complete(self, state: State) -> list[str]:
        """Add the missing data to the checkpoint's state, and return a description of each
        addition.
        """
        found: list[str] = []
        # If the checkpoint is truncated, there is no way to know how much is missing.
        is_truncated = any(hole.reason == INCOMPLETE_CHECKPOINT for hole in self.holes)
        if is_truncated:
            self._recover_all_declarations(state)
        for number, records in self.undeclared.items():
            if not self._recover_declaration(state, number):
                continue
            found.append(
                f"{describe_store(state, number)}: recovered from the log before the checkpoint"
            )
            for item in records:
                with suppress(
                    *DECODE_ERRORS
                ):  # Any entries that are still missing are recovered below.
                    apply(state, item.kind, item.payload)
        for number in sorted(self._affected_stores(state, is_truncated)):
            older = self.state.stores.get(number)
            if older is None:
                continue
            count = _add_missing(state.stores[number], older)
            if count:
                found.append(
                    f"{describe_store(state, number)}: {count} messages missing from the "
                    "checkpoint were recovered from the earlier log; some of them may "
                    "already have been acked"
                )
        return found

    def _recover_declaration(self, state: State, number: int) -> bool:
        queue = self.state.queues.get(number)
        if queue is not None:
            state.add_queue(queue)
            return True
        for values in self.state.exchanges.values():
            if values[-1] == number:
                state.add_exchange(*values)
                return True
        return False

    def _recover_all_declarations(self, state: State) -> None:
        """Copy all earlier declarations into `state`, unless the checkpoint has its own version."""
        older = self.state
        state.vhosts = older.vhosts | state.vhosts
        for kind in SETTINGS:
            for key, values in older.settings(kind).items():
                state.settings(kind).setdefault(key, values)
        names = {(queue.vhost, queue.name) for queue in state.queues.values()}
        for queue in older.queues.values():
            if (queue.vhost, queue.name) not in names:
                state.add_queue(queue)
        for key, values in older.exchanges.items():
            if key not in state.exchanges:
                state.add_exchange(*values)
        for binding in older.bindings:
            state.bind(binding)

    def _affected_stores(self, state: State, is_truncated: bool) -> set[int]:
        """Return the IDs of the stores that may have lost entries."""
        if is_truncated:
            return set(state.stores)
        found: set[int] = set()
        for hole in self.holes:
            number = store_id_in(kinds.LOOSE, hole.payload)
            if hole.kind in kinds.ENTRY_LISTS and number in state.stores:
                found.add(number)
            elif not kinds.VHOST_ADDED <= hole.kind <= kinds.PARAMETER_SET:
                return set(state.stores)
        return found


def store_id_in(kind: int, payload: bytes) -> int:
    """Return the ID of the store that a checkpoint record refers to."""
    if kind == kinds.PLACE:
        return int(decode_values(kind, payload)[0])
    return int.from_bytes(payload[: STORE_ID.size], "little")


def _add_missing(store: StoreState, older: StoreState) -> int:
    """Add the entries that only the older state of a store has, and return their number.

    Entries are also compared by position, because a quorum queue gives a requeued entry a new
    sequence number.
    """
    entries = list(all_entries(store))
    known = {entry.seq for entry in entries}
    positions = {entry.position for entry in entries}
    count = 0
    gone = known | older.settled | store.settled
    for priority, level in older.levels.items():
        fresh = [
            row
            for row in level.rows()
            if row[0] not in gone and row[0] >= older.first and row[1] not in positions
        ]
        if fresh:
            count += len(fresh)
            together = store.level(priority)
            together.fill(sorted([*together.rows(), *fresh]))
    for seq, row in older.requeued.items():
        if seq not in known and row.position not in positions:
            count += 1
            store.requeued[seq] = row
    store.last_seq = max(store.last_seq, older.last_seq)
    store.expiring |= older.expiring
    return count


def drop_duplicates(store: StoreState) -> None:
    """Drop the recovered entry of each message that was also requeued after the checkpoint."""
    back = {row.position for row in store.requeued.values()}
    for level in store.levels.values():
        store.settled.update(seq for seq, position, *_ in level.rows() if position in back)


@dataclass(slots=True)
class SalvagedLog:
    """The readable contents of a log, and a description of the unreadable parts."""

    scanner: LogScanner
    checkpoint: str | None
    """The file name of the checkpoint that replay started from."""
    state: State = field(default_factory=State)
    problems: list[Problem] = field(default_factory=list)
    checkpoint_corrupt: bool = False
    records: int = 0
    """The total number of records read."""
    corrupt_after_checkpoint: bool = False
    """Whether there is corruption in the part of the log that no checkpoint covers."""
    corrupt_entries: list[tuple[int, int]] = field(default_factory=list)
    """The store ID and sequence number of each message with a corrupt record, where legible."""
    unknown_stores: Counter[int] = field(default_factory=Counter)
    """The number of messages for each unknown store ID."""
    recovered: list[str] = field(default_factory=list)
    """Descriptions of the data that a corrupt checkpoint lost and the earlier log supplied."""


def salvage(files: FileSystem, name: str | None) -> SalvagedLog:
    """Read all intact data in a directory.

    Args:
        files: The data directory.
        name: The checkpoint to start from, or `None` to start at the beginning of the log.

    Raises:
        LogVersionUnknown: The log has a newer format.
        OSError: A file cannot be read.
    """
    since = 0 if name is None else position_of(name)
    found = SalvagedLog(LogScanner(files, since), name)
    older = None if name is None else _read_checkpoint(found, files, name)
    found.checkpoint_corrupt = older is not None
    for item in found.scanner.items():
        if isinstance(item, CorruptRange):
            _note_corruption(found, item, since)
            continue
        found.records += 1
        if item.position >= since:
            if older is not None:
                found.recovered, older = older.complete(found.state), None
            _replay(found, found.state, item)
        elif older is not None:  # An intact checkpoint already covers this record.
            _replay(found, older.state, item)
    if older is not None:
        found.recovered = older.complete(found.state)
    if found.checkpoint_corrupt:
        for store in found.state.stores.values():
            drop_duplicates(store)
    found.problems += found.scanner.problems
    return found


def _read_checkpoint(
    found: SalvagedLog, files: FileSystem, name: str
) -> LogBeforeCheckpoint | None:
    """Apply a checkpoint's intact records to `found.state`.

    Returns:
        A collector for recovering the rest from the earlier log, or `None` if the checkpoint is
        intact.
    """
    older = LogBeforeCheckpoint()
    found.state.vhosts.clear()  # A checkpoint lists every virtual host, including the default one.
    for item in checkpoint_items(files, name):
        if isinstance(item, CorruptRange):
            older.holes.append(item)
            found.problems.append(item.problem)
            continue
        found.records += 1
        try:
            apply(found.state, item.kind, item.payload)
        except KeyError:
            older.undeclared.setdefault(store_id_in(item.kind, item.payload), []).append(item)
        except DECODE_ERRORS as error:
            found.problems.append(_invalid_record(item, error))
    for number, items in older.undeclared.items():
        reason = f"the declaration for store ID {number} is missing"
        found.problems.append(Problem(name, items[0].offset, reason))
    if not found.problems:
        return None
    # A rewritten segment no longer contains the declarations of these stores.
    for number, store in found.state.stores.items():
        older.state.add_store(number, StoreState(store.by_priority, store.is_stream))
    return older


def _note_corruption(found: SalvagedLog, hole: CorruptRange, since: int) -> None:
    found.problems.append(hole.problem)
    if position_of(hole.file) + hole.start - HEADER_SIZE >= since:
        found.corrupt_after_checkpoint = True
        if hole.kind == kinds.MESSAGE:
            found.corrupt_entries += entry_keys(hole.payload)


def _replay(found: SalvagedLog, state: State, item: Record) -> None:
    try:
        if state is found.state and item.kind == kinds.MESSAGE:
            numbers = [number for _, number, _, _ in store_refs(item.payload)]
            found.unknown_stores.update(number for number in numbers if number not in state.stores)
        replay(state, item.position, record.encode(item.kind, item.payload))
    except DECODE_ERRORS as error:
        found.problems.append(_invalid_record(item, error))


def _invalid_record(item: Record, error: Exception) -> Problem:
    return Problem(item.file, item.offset, f"the record is invalid: {error}")
