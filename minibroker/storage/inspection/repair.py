"""Log repair: copies all intact data into a new log that replaces the old one.

The steps are ordered so that a power failure at any point leaves either the old or the new log
complete:

1. All files of the old log are archived, together with a report, and synced.
2. The new segments are written. They start after the old log's end and have a new identity.
3. The new checkpoint is written. From this point on, the new log is the current one.
4. The old files are deleted from the data directory.

Until the new checkpoint is renamed into place, the identity of the new segments marks them as part
of a different log, so a later repair ignores them. After the rename, the same applies to the old
segments. A repair that is interrupted in steps 2 to 4 can therefore be run again, with the same
result.
"""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import dataclass, field

from ...errors import LogError
from ..journal import checkpoint
from ..journal.state import State
from ..segments.filesystem import FileSystem, is_temporary
from ..segments.segment import is_segment, position_of
from .check import check
from .consistency import mend
from .directory import DiskArchive
from .entries import name_of_place, reindex
from .rebuild import RemainingEntries, left_of, rebuild
from .salvage import SalvagedLog, salvage
from .scanner import Problem, Record, checkpoint_items

STEP = 4096
"""The new log starts at a multiple of this position."""


@dataclass(slots=True)
class Repair:
    """The result of a repair or of a dry run."""

    problems: list[Problem]
    """The corruption that was found. Empty if no repair was needed."""
    lost: list[str] = field(default_factory=list)
    """Descriptions of the data that was lost."""
    kept: list[str] = field(default_factory=list)
    """Descriptions of the data that was kept."""

    def lines(self) -> list[str]:
        """Return the report as lines of text."""
        return [
            *(f"corrupt: {problem}" for problem in self.problems),
            *(f"lost: {what}" for what in self.lost),
            *(f"kept: {what}" for what in self.kept),
        ]


def repair(
    files: FileSystem, archive: DiskArchive, identity: bytes, *, dry_run: bool = False
) -> Repair:
    """Repair a log in which `check` finds problems. An intact log is left unchanged.

    Args:
        files: The data directory.
        archive: Receives the old files and the report.
        identity: 16 bytes that uniquely identify the new log.
        dry_run: Only report the outcome, without changing any file.

    Raises:
        LogVersionUnknown: The log has a newer format.
        LogError: The new log fails the check.
        OSError: A read or write failed.
    """
    problems = check(files).problems
    done = Repair(problems)
    if not problems:
        return done
    found = salvage(files, _choose(files))
    done.lost += _what_is_lost(found)
    done.lost += mend(found.state)
    with closing(found.scanner.log()) as old:
        for segment in found.scanner.recovery.unindexed:
            reindex(files, segment, found.state)
        left = left_of(found.state, old)
        _add_suspects(found, left)
        _count_messages(found.state, left, done)
        if dry_run:
            return done
        there = set(files.list())
        names = sorted(filter(_is_ours, there))
        archive.keep(names)
        archive.report("\n".join(done.lines()) + "\n")
        try:
            rebuild(found.state, left, old, _start(files), identity)
        except BaseException:
            # Delete the checkpoint first: the new segments are ignored without it.
            with suppress(OSError):
                _delete(files, sorted(set(files.list()) - there, reverse=True))
            raise
    _delete(files, [name for name in files.list() if is_temporary(name) or name in names])
    rest = check(files).problems
    if rest:
        raise LogError(f"the repaired log is still corrupt: {rest[0]}")
    return done


def _delete(files: FileSystem, names: list[str]) -> None:
    for name in names:
        files.delete(name)


def _is_ours(name: str) -> bool:
    return is_segment(name) or checkpoint.is_checkpoint(name)


def _start(files: FileSystem) -> int:
    """Return a position beyond the end of all existing segments and checkpoints."""
    ends = [position_of(name) + size for name, size in files.list().items() if _is_ours(name)]
    return (max(ends, default=0) // STEP + 1) * STEP


# -- Choosing a checkpoint


def _choose(files: FileSystem) -> str | None:
    """Return the name of the checkpoint to start from, or `None` if none is usable.

    Prefers the newest intact checkpoint after which the log has no gap, and falls back to the
    newest checkpoint that has any readable record.
    """
    names = checkpoint.find(files)
    for name in names:
        is_whole = all(isinstance(item, Record) for item in checkpoint_items(files, name))
        if is_whole and (name == names[0] or not salvage(files, name).scanner.recovery.has_gap):
            return name
    for name in names:
        if any(isinstance(item, Record) for item in checkpoint_items(files, name)):
            return name
    return None


# -- Reporting


def _what_is_lost(found: SalvagedLog) -> list[str]:
    lost: list[str] = []
    if found.checkpoint is None and found.unknown:
        lost.append(
            "there is no checkpoint, so queues that were declared before the oldest "
            "remaining segment cannot be restored"
        )
    if found.unknown and found.problems:
        count = found.unknown.total()
        lost.append(
            f"{count} messages in {len(found.unknown)} unknown queues, which were deleted or "
            "whose declarations are lost"
        )
    if found.checkpoint_damaged:
        lost.append("the corrupt records of the checkpoint, except for the data that was recovered")
    lost += found.found_again
    if found.damaged_after_checkpoint or found.scanner.recovery.has_gap:
        lost.append(
            "any other changes in the corrupt records, such as acks: messages may be redelivered"
        )
    return lost


def _add_suspects(found: SalvagedLog, left: dict[int, RemainingEntries]) -> None:
    """Add the messages that are known only from a corrupt record to each store's lost count."""
    for number, seq in set(found.suspects):
        place = found.state.places.get(number)
        if place is None or seq in place.settled or seq > place.last_seq + (1 << 20):
            continue
        left[number].lost += 1


def _count_messages(state: State, left: dict[int, RemainingEntries], done: Repair) -> None:
    for number, each in left.items():
        name = name_of_place(state, number)
        if each.lost:
            done.lost.append(f"{name}: {_messages(each.lost)} lost")
        if moved := len(each.offsets):
            done.lost.append(f"{name}: the {moved} oldest offsets are renumbered to close the gap")
        done.kept.append(f"{name}: {_messages(len(each.entries))}")


def _messages(count: int) -> str:
    return f"{count} message{'s' if count != 1 else ''}"
