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
from ..journal.restore import inconsistency_as_corruption
from ..journal.state import State
from ..segments.filesystem import FileSystem, is_temporary
from ..segments.segment import is_segment, position_of
from .check import check
from .consistency import make_consistent
from .directory import DiskArchive
from .entries import describe_store, reindex
from .rebuild import RemainingEntries, rebuild, remaining_entries
from .salvage import SalvagedLog, salvage
from .scanner import Problem, Record, checkpoint_items

START_ALIGNMENT = 4096
"""The new log starts at a multiple of this position."""


@dataclass(slots=True)
class RepairReport:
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
            *(f"lost: {line}" for line in self.lost),
            *(f"kept: {line}" for line in self.kept),
        ]


@inconsistency_as_corruption()
def repair(
    files: FileSystem, archive: DiskArchive, identity: bytes, *, dry_run: bool = False
) -> RepairReport:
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
    report = RepairReport(problems)
    if not problems:
        return report
    found = salvage(files, _choose_checkpoint(files))
    report.lost += _describe_losses(found)
    report.lost += make_consistent(found.state)
    with closing(found.scanner.log()) as old:
        for segment in found.scanner.recovery.unindexed:
            reindex(files, segment, found.state)
        remaining = remaining_entries(found.state, old)
        _count_corrupt_messages(found, remaining)
        _count_messages(found.state, remaining, report)
        if dry_run:
            return report
        existing = set(files.list())
        names = sorted(filter(_is_log_file, existing))
        archive.add_files(names)
        archive.write_report("\n".join(report.lines()) + "\n")
        try:
            rebuild(found.state, remaining, old, _new_start_position(files), identity)
        except BaseException:
            # Delete the checkpoint first: the new segments are ignored without it.
            with suppress(OSError):
                _delete(files, sorted(set(files.list()) - existing, reverse=True))
            raise
    _delete(files, [name for name in files.list() if is_temporary(name) or name in names])
    rest = check(files).problems
    if rest:
        raise LogError(f"the repaired log is still corrupt: {rest[0]}")
    return report


def _delete(files: FileSystem, names: list[str]) -> None:
    for name in names:
        files.delete(name)


def _is_log_file(name: str) -> bool:
    return is_segment(name) or checkpoint.is_checkpoint(name)


def _new_start_position(files: FileSystem) -> int:
    """Return a position beyond the end of all existing segments and checkpoints."""
    ends = [position_of(name) + size for name, size in files.list().items() if _is_log_file(name)]
    return (max(ends, default=0) // START_ALIGNMENT + 1) * START_ALIGNMENT


# -- Choosing a checkpoint


def _choose_checkpoint(files: FileSystem) -> str | None:
    """Return the name of the checkpoint to start from, or `None` if none is usable.

    Prefers the newest intact checkpoint after which the log has no gap, and falls back to the
    newest checkpoint that has any readable record.
    """
    names = checkpoint.find(files)
    for name in names:
        is_intact = all(isinstance(item, Record) for item in checkpoint_items(files, name))
        if is_intact and (name == names[0] or not salvage(files, name).scanner.recovery.has_gap):
            return name
    for name in names:
        if any(isinstance(item, Record) for item in checkpoint_items(files, name)):
            return name
    return None


# -- Reporting


def _describe_losses(found: SalvagedLog) -> list[str]:
    lost: list[str] = []
    if found.checkpoint is None and found.unknown_stores:
        lost.append(
            "there is no checkpoint, so queues that were declared before the oldest "
            "remaining segment cannot be restored"
        )
    if found.unknown_stores and found.problems:
        count = found.unknown_stores.total()
        lost.append(
            f"{count} messages in {len(found.unknown_stores)} unknown queues, which "
            "were deleted or whose declarations are lost"
        )
    if found.checkpoint_corrupt:
        lost.append("the corrupt records of the checkpoint, except for the data that was recovered")
    lost += found.recovered
    if found.corrupt_after_checkpoint or found.scanner.recovery.has_gap:
        lost.append(
            "any other changes in the corrupt records, such as acks: messages may be redelivered"
        )
    return lost


def _count_corrupt_messages(found: SalvagedLog, remaining: dict[int, RemainingEntries]) -> None:
    """Add the messages that are known only from a corrupt record to each store's lost count."""
    for number, seq in set(found.corrupt_entries):
        store = found.state.stores.get(number)
        if store is None or seq in store.settled or seq > store.last_seq + (1 << 20):
            continue
        remaining[number].lost += 1


def _count_messages(
    state: State, remaining: dict[int, RemainingEntries], report: RepairReport
) -> None:
    for number, each in remaining.items():
        name = describe_store(state, number)
        if each.lost:
            report.lost.append(f"{name}: {_format_count(each.lost)} lost")
        if moved := len(each.offsets):
            report.lost.append(
                f"{name}: the {moved} oldest offsets are renumbered to close the gap"
            )
        report.kept.append(f"{name}: {_format_count(len(each.entries))}")


def _format_count(count: int) -> str:
    return f"{count} message{'s' if count != 1 else ''}"
