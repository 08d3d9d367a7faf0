"""Whether a log is whole: every byte that means something is looked at, and every entry looked up.

A log of which this finds nothing to say is one that a broker opens. Changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from threading import RLock

from ...errors import LogDamaged
from ...model.broker_model import BrokerModel
from ..commit.committer import Committer
from ..commit.options import DurabilityOptions
from ..journal import checkpoint
from ..journal.log_clock import LogClock
from ..journal.opening import open_storage
from ..journal.restore import restore
from ..segments.filesystem import FileSystem
from ..segments.space import Reserve
from .consistency import mend
from .entries import name_of_place, stored_entries
from .salvage import SalvagedLog, salvage
from .scanner import Problem


@dataclass(slots=True)
class Report:
    """What was found in a directory."""

    problems: list[Problem]
    """What is damaged; nothing in a log that is whole."""
    segments: int
    size: int
    """Bytes of the segments."""
    records: int
    queues: int
    messages: int
    """Entries in queues, and messages that exchanges hold."""
    checkpoint: str | None
    """The file of the newest checkpoint."""
    torn: tuple[str, int] | None
    """File and offset of a write that was never finished, which is no damage."""
    left_over: list[str]
    """Files that are not needed any more, which is none either."""

    def summary(self) -> Iterator[str]:
        """What was found, besides damage, in lines."""
        yield f"segments: {self.segments}, bytes: {self.size}, records: {self.records}"
        yield f"queues: {self.queues}, messages: {self.messages}"
        yield f"newest checkpoint: {self.checkpoint or 'none'}"
        if self.torn is not None:
            name, offset = self.torn
            yield (
                f"torn end: {name}, offset {offset}: as a write leaves it that was never finished; "
                "a broker cuts it off"
            )
        if self.left_over:
            yield f"left over, not needed: {', '.join(sorted(self.left_over))}"


def check(files: FileSystem) -> Report:
    """Look at a directory that nobody has open. Raises LogVersionUnknown and OSError."""
    names = checkpoint.find(files)
    found = salvage(files, names[0] if names else None)
    recovery = found.scanner.recovery
    report = Report(
        problems=found.problems,
        segments=len(recovery.segments),
        size=sum(segment.size for segment in recovery.segments),
        records=found.records,
        queues=len(found.state.queues),
        messages=0,
        checkpoint=found.checkpoint,
        torn=recovery.torn,
        left_over=[*recovery.superfluous, *names[1:]],
    )
    if not found.problems:
        # Of what is lost everything else that refers to it would be reported, too.
        where = found.checkpoint or "log"
        report.problems += [Problem(where, 0, what) for what in mend(found.state)]
    _look_up(found, report)
    refused = _why_refused(files)
    if refused is not None and refused[:2] not in {problem[:2] for problem in report.problems}:
        report.problems.insert(0, refused)
    return report


def _look_up(found: SalvagedLog, report: Report) -> None:
    """Whether the log has the message of each entry."""
    known = {(problem.file, problem.offset) for problem in report.problems}
    with closing(found.scanner.log()) as log:
        for number in found.state.places:
            for entry in stored_entries(found.state, number, log):
                report.messages += 1
                if entry.problem is not None and entry.problem[:2] not in known:
                    what = f"{entry.problem.what} ({name_of_place(found.state, number)})"
                    report.problems.append(entry.problem._replace(what=what))


def _why_refused(files: FileSystem) -> Problem | None:
    """What a broker would say that refuses to open these files; None: it would open them.

    Raises LogVersionUnknown and OSError.
    """
    try:
        storage = open_storage(files, bytes(16), to_write=False)
        with closing(storage.log):
            clock = LogClock(storage, BrokerModel(lambda: 0, str))
            committer = Committer(storage, clock, RLock(), Reserve(files, 0), DurabilityOptions())
            restore(storage.state, committer.journal)
    except LogDamaged as error:
        return Problem.of(error)
    return None
