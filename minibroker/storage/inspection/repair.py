"""Repairing a log: everything that is whole becomes a new log, which takes the place of the old.

The order, so that a power cut at any point leaves the old log complete, or the new one:

1. every file of the old log is kept in an archive, with a report, and on the disk;
2. the segments of the new log are written; it begins behind the old one and has an identity of its
   own;
3. its checkpoint is written: from that moment on it is the log;
4. the old files are deleted, which are in the archive.

Before the checkpoint has its name the new segments belong, by their identity, to another log: the
next repair leaves them out. Behind it the same goes for the old ones. So whatever is left by a cut
in step 2 to 4 is repaired by repairing again, with the same result.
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
"""The new log begins at a multiple of it."""


@dataclass(slots=True)
class Repair:
    """What was repaired, or would be."""

    problems: list[Problem]
    """What was damaged; nothing: there was nothing to do."""
    lost: list[str] = field(default_factory=list)
    """What is gone, in words."""
    kept: list[str] = field(default_factory=list)
    """What is still there, in words."""

    def lines(self) -> list[str]:
        """All of it."""
        return [
            *(f"damaged: {problem}" for problem in self.problems),
            *(f"lost: {what}" for what in self.lost),
            *(f"kept: {what}" for what in self.kept),
        ]


def repair(
    files: FileSystem, archive: DiskArchive, identity: bytes, *, dry_run: bool = False
) -> Repair:
    """Make a log whole that `check` finds something to say about; another one stays as it is.

    `identity` is for the new log: 16 bytes that no other log has. With `dry_run` nothing is
    changed. Raises LogVersionUnknown, LogError when the new log is not whole, and OSError.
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
            with suppress(OSError):  # the checkpoint first: without it the others mean nothing
                _delete(files, sorted(set(files.list()) - there, reverse=True))
            raise
    _delete(files, [name for name in files.list() if is_temporary(name) or name in names])
    rest = check(files).problems
    if rest:
        raise LogError(f"the repaired log is not whole: {rest[0]}")
    return done


def _delete(files: FileSystem, names: list[str]) -> None:
    for name in names:
        files.delete(name)


def _is_ours(name: str) -> bool:
    return is_segment(name) or checkpoint.is_checkpoint(name)


def _start(files: FileSystem) -> int:
    """A position behind everything that there is."""
    ends = [position_of(name) + size for name, size in files.list().items() if _is_ours(name)]
    return (max(ends, default=0) // STEP + 1) * STEP


# -- what to begin with


def _choose(files: FileSystem) -> str | None:
    """The checkpoint to begin with: the newest whole one from which on the log has no gap.

    Without such a one the newest of which anything is left.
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


# -- what to say


def _what_is_lost(found: SalvagedLog) -> list[str]:
    lost: list[str] = []
    if found.checkpoint is None and found.unknown:
        lost.append(
            "there is no checkpoint: queues that were declared before the log as it is begins "
            "cannot be restored"
        )
    if found.unknown and found.problems:
        count = found.unknown.total()
        lost.append(
            f"{count} messages of {len(found.unknown)} places that are not known: their queues "
            "were deleted, or their declarations are lost"
        )
    if found.checkpoint_damaged:
        lost.append("what damaged records of the checkpoint said, but for what was found again")
    lost += found.found_again
    if found.damaged_after_checkpoint or found.scanner.recovery.has_gap:
        lost.append(
            "whatever else damaged records said, such as acks: messages may be delivered again"
        )
    return lost


def _add_suspects(found: SalvagedLog, left: dict[int, RemainingEntries]) -> None:
    """Count the messages of which only a damaged record tells."""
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
            done.lost.append(f"{name}: the {moved} oldest offsets move up to close the gap")
        done.kept.append(f"{name}: {_messages(len(each.entries))}")


def _messages(count: int) -> str:
    return f"{count} message{'s' if count != 1 else ''}"
