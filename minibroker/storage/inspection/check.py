"""Read-only integrity check of a log: verifies every meaningful byte and looks up every entry.

A broker can open any log in which this check finds no problems.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from threading import RLock

from ...errors import LogCorrupt
from ...model.broker_model import BrokerModel
from ..commit.committer import Committer
from ..commit.options import DurabilityOptions
from ..journal import checkpoint
from ..journal.log_clock import LogClock
from ..journal.opening import open_storage
from ..journal.restore import inconsistency_as_corruption, restore
from ..segments.filesystem import FileSystem
from .consistency import make_consistent
from .entries import describe_store, stored_entries
from .salvage import SalvagedLog, salvage
from .scanner import Problem


@dataclass(slots=True)
class CheckReport:
    """The result of checking a data directory."""

    problems: list[Problem]
    """The corruption that was found. Empty if the log is intact."""
    segments: int
    size: int
    """The total size of the segments, in bytes."""
    records: int
    queues: int
    messages: int
    """The number of queue entries, plus the messages held by delayed exchanges."""
    checkpoint: str | None
    """The file name of the newest checkpoint."""
    torn: tuple[str, int] | None
    """The file and offset of a torn write. A torn write is not corruption."""
    obsolete_files: list[str]
    """Files that are no longer needed. These are not corruption either."""

    def summary(self) -> Iterator[str]:
        """Yield the lines of a summary of the log, excluding `problems`."""
        yield f"segments: {self.segments}, bytes: {self.size}, records: {self.records}"
        yield f"queues: {self.queues}, messages: {self.messages}"
        yield f"newest checkpoint: {self.checkpoint or 'none'}"
        if self.torn is not None:
            name, offset = self.torn
            yield (
                f"torn write: {name}, offset {offset}: the last write was not completed; the "
                "broker will truncate it"
            )
        if self.obsolete_files:
            yield f"obsolete files: {', '.join(sorted(self.obsolete_files))}"


@inconsistency_as_corruption()
def check(files: FileSystem) -> CheckReport:
    """Check the integrity of a data directory that no broker has open.

    Raises:
        LogCorrupt: The records are too inconsistent to be checked.
        LogVersionUnknown: The log has a newer format.
        OSError: A file cannot be read.
    """
    names = checkpoint.find(files)
    found = salvage(files, names[0] if names else None)
    recovery = found.scanner.recovery
    report = CheckReport(
        problems=found.problems,
        segments=len(recovery.segments),
        size=sum(segment.size for segment in recovery.segments),
        records=found.records,
        queues=len(found.state.queues),
        messages=0,
        checkpoint=found.checkpoint,
        torn=recovery.torn,
        obsolete_files=[*recovery.obsolete_files, *names[1:]],
    )
    if not found.problems:
        # Skipped after corruption, because every reference to a lost record would be reported, too.
        where = found.checkpoint or "log"
        report.problems += [Problem(where, 0, reason) for reason in make_consistent(found.state)]
    _check_entries(found, report)
    open_problem = _try_open(files)
    if open_problem is not None and open_problem[:2] not in {
        problem[:2] for problem in report.problems
    }:
        report.problems.insert(0, open_problem)
    return report


def _check_entries(found: SalvagedLog, report: CheckReport) -> None:
    """Count the entries, and report each one whose message cannot be read from the log."""
    known = {(problem.file, problem.offset) for problem in report.problems}
    with closing(found.scanner.log()) as log:
        for number in found.state.stores:
            for entry in stored_entries(found.state, number, log):
                report.messages += 1
                if entry.problem is not None and entry.problem[:2] not in known:
                    reason = f"{entry.problem.reason} ({describe_store(found.state, number)})"
                    report.problems.append(entry.problem._replace(reason=reason))


def _try_open(files: FileSystem) -> Problem | None:
    """Open the log read-only as a broker would, and return the problem that prevents it, if any.

    Raises:
        LogVersionUnknown: The log has a newer format.
        OSError: A file cannot be read.
    """
    try:
        storage = open_storage(files, bytes(16), writable=False)
        with closing(storage.log):
            clock = LogClock(storage, BrokerModel(lambda: 0, str))
            committer = Committer(storage, clock, RLock(), DurabilityOptions())
            restore(storage.state, committer.journal)
    except LogCorrupt as error:
        return Problem.from_error(error)
    return None
