"""A state from everything that is whole in a directory, with a list of what is not.

As `open_storage`, which stops at the first thing that is off; this one goes on. Changes no file.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field

from ..journal import kinds
from ..journal.facts import NUMBER, values_of
from ..journal.messages import NONSENSE, places_of
from ..journal.state import SETTINGS, PlaceState, State, apply, replay
from ..segments import record
from ..segments.filesystem import FileSystem
from ..segments.segment import HEADER_SIZE, position_of
from .entries import entries_in, entries_of, name_of_place
from .scanner import (
    UNFINISHED,
    DamagedRange,
    LogScanner,
    Problem,
    Record,
    checkpoint_items,
)


@dataclass(slots=True)
class LogBeforeCheckpoint:
    """What the log before a checkpoint amounts to, and what is damaged in the checkpoint.

    There messages stand that were settled since, in segments that had to be kept for others, while
    what settled them may be gone: they come back. That is better than losing the others.
    """

    state: State = field(default_factory=State)
    """To be filled by replaying the log up to the checkpoint."""
    unplaced: dict[int, list[Record]] = field(default_factory=dict)
    """Records of the checkpoint about places whose declaration is missing, by their number."""
    holes: list[DamagedRange] = field(default_factory=list)
    """What is damaged in the checkpoint."""

    def complete(self, state: State) -> list[str]:
        """Put into the state of the checkpoint what it lacks, and say what that was."""
        found: list[str] = []
        # Of a checkpoint that does not end nobody knows how much is missing.
        is_open = any(hole.what == UNFINISHED for hole in self.holes)
        if is_open:
            self._declarations(state)
        for number, records in self.unplaced.items():
            if not self._declare(state, number):
                continue
            found.append(f"{name_of_place(state, number)}: found again in the log before")
            for item in records:
                with suppress(*NONSENSE):  # what it lacks then is looked for below
                    apply(state, item.kind, item.payload)
        for number in sorted(self._affected(state, is_open)):
            older = self.state.places.get(number)
            if older is None:
                continue
            count = _add_missing(state.places[number], older)
            if count:
                found.append(
                    f"{name_of_place(state, number)}: {count} messages that the checkpoint did "
                    "not tell of found again in the log before; some of them may have been acked"
                )
        return found

    def _declare(self, state: State, number: int) -> bool:
        queue = self.state.queues.get(number)
        if queue is not None:
            state.add_queue(queue)
            return True
        for values in self.state.exchanges.values():
            if values[-1] == number:
                state.add_exchange(*values)
                return True
        return False

    def _declarations(self, state: State) -> None:
        """All that was declared before, where the checkpoint does not say otherwise."""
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

    def _affected(self, state: State, is_open: bool) -> set[int]:
        """The places of which entries may be missing."""
        if is_open:
            return set(state.places)
        found: set[int] = set()
        for hole in self.holes:
            number = number_of(kinds.LOOSE, hole.payload)
            if hole.kind in {kinds.LOOSE, kinds.PAGES} and number in state.places:
                found.add(number)
            elif not kinds.VHOST_ADDED <= hole.kind <= kinds.PARAMETER_SET:
                return set(state.places)
        return found


def number_of(kind: int, payload: bytes) -> int:
    """The number of the place that a record of a checkpoint is about."""
    if kind == kinds.PLACE:
        return int(values_of(kind, payload)[0])
    return int.from_bytes(payload[: NUMBER.size], "little")


def _add_missing(place: PlaceState, older: PlaceState) -> int:
    """Add the entries that an older state of a place has besides; how many.

    An entry that came back to a quorum queue has another number since, but the same message.
    """
    entries = list(entries_in(place))
    known = {entry.seq for entry in entries}
    positions = {entry.position for entry in entries}
    count = 0
    gone = known | older.settled | place.settled
    for priority, level in older.levels.items():
        fresh = [
            row
            for row in level.rows()
            if row[0] not in gone and row[0] >= older.first and row[1] not in positions
        ]
        if fresh:
            count += len(fresh)
            together = place.level(priority)
            together.fill(sorted([*together.rows(), *fresh]))
    for seq, row in older.rows.items():
        if seq not in known and row.position not in positions:
            count += 1
            place.rows[seq] = row
    place.last_seq = max(place.last_seq, older.last_seq)
    place.expiring |= older.expiring
    return count


def forget_doubles(place: PlaceState) -> None:
    """Leave one entry of a message that came back after the checkpoint and was found before it."""
    back = {row.position for row in place.rows.values()}
    for level in place.levels.values():
        place.settled.update(seq for seq, position, _ in level.rows() if position in back)


@dataclass(slots=True)
class SalvagedLog:
    """What could be read of a log, and what could not."""

    scanner: LogScanner
    checkpoint: str | None
    """The file that it began with."""
    state: State = field(default_factory=State)
    problems: list[Problem] = field(default_factory=list)
    checkpoint_damaged: bool = False
    records: int = 0
    """Records that were read, all of them."""
    damaged_after_checkpoint: bool = False
    """Whether something is damaged that only the log tells, and no checkpoint."""
    suspects: list[tuple[int, int]] = field(default_factory=list)
    """Place and number of messages whose records are damaged, as far as that can be told."""
    unknown: Counter[int] = field(default_factory=Counter)
    """Messages of places that there are not, by the number of the place."""
    found_again: list[str] = field(default_factory=list)
    """What a damaged checkpoint did not tell, in words."""


def salvage(files: FileSystem, name: str | None) -> SalvagedLog:
    """Read a directory, beginning with that checkpoint; None: from the beginning of the log.

    Raises LogVersionUnknown and OSError.
    """
    since = 0 if name is None else position_of(name)
    found = SalvagedLog(LogScanner(files, since), name)
    older = None if name is None else _read_checkpoint(found, files, name)
    found.checkpoint_damaged = older is not None
    for item in found.scanner.items():
        if isinstance(item, DamagedRange):
            _note_damage(found, item, since)
            continue
        found.records += 1
        if item.position >= since:
            if older is not None:
                found.found_again, older = older.complete(found.state), None
            _replay(found, found.state, item)
        elif older is not None:  # otherwise the checkpoint knows what became of it
            _replay(found, older.state, item)
    if older is not None:
        found.found_again = older.complete(found.state)
    if found.checkpoint_damaged:
        for place in found.state.places.values():
            forget_doubles(place)
    found.problems += found.scanner.problems
    return found


def _read_checkpoint(
    found: SalvagedLog, files: FileSystem, name: str
) -> LogBeforeCheckpoint | None:
    """Apply what is whole in a checkpoint. Returns where to look for the rest, if any."""
    older = LogBeforeCheckpoint()
    found.state.vhosts.clear()  # it names them all
    for item in checkpoint_items(files, name):
        if isinstance(item, DamagedRange):
            older.holes.append(item)
            found.problems.append(item.problem)
            continue
        found.records += 1
        try:
            apply(found.state, item.kind, item.payload)
        except KeyError:
            older.unplaced.setdefault(number_of(item.kind, item.payload), []).append(item)
        except NONSENSE as error:
            found.problems.append(_nonsense(item, error))
    for number, items in older.unplaced.items():
        what = f"the declaration of place {number} is missing"
        found.problems.append(Problem(name, items[0].offset, what))
    if not found.problems:
        return None
    # A segment that was rewritten does not declare these places any more.
    for number, place in found.state.places.items():
        older.state.add_place(number, PlaceState(place.by_priority, place.is_stream))
    return older


def _note_damage(found: SalvagedLog, hole: DamagedRange, since: int) -> None:
    found.problems.append(hole.problem)
    if position_of(hole.file) + hole.start - HEADER_SIZE >= since:
        found.damaged_after_checkpoint = True
        if hole.kind == kinds.MESSAGE:
            found.suspects += entries_of(hole.payload)


def _replay(found: SalvagedLog, state: State, item: Record) -> None:
    try:
        if state is found.state and item.kind == kinds.MESSAGE:
            numbers = [number for _, number, _, _ in places_of(item.payload)]
            found.unknown.update(number for number in numbers if number not in state.places)
        replay(state, item.position, record.encode(item.kind, item.payload))
    except NONSENSE as error:
        found.problems.append(_nonsense(item, error))


def _nonsense(item: Record, error: Exception) -> Problem:
    return Problem(item.file, item.offset, f"the record makes no sense: {error}")
