"""The conditions under which a broker stores a job or its outcome.

The broker checks the condition and stores the message in one step. If the condition is not met, it
drops the message and confirms it. It removes the header in either case.
"""

from __future__ import annotations

import re
from typing import NamedTuple, Self

from .requests import UNIQUE_SCOPES

OUTCOME = "outcome"
"""Unless a run has been cancelled, store its result, retry or dead letter, and ack the run."""
OUTPUT = "output"
"""The same without the ack. If no runner is named, the message is always stored."""
RESCHEDULE = "reschedule"
"""Replace a schedule's next run, if that is still delayed and has the due time `subject`."""
_KINDS = "|".join((*UNIQUE_SCOPES, OUTCOME, OUTPUT, RESCHEDULE))
_HEADER = re.compile(rf"({_KINDS}) (-?[0-9]{{1,19}}) (\S*) (.+)", re.DOTALL)


class Condition(NamedTuple):
    """The value of the `CONDITION` header.

    A message that is stored replaces the result with the same ID. A unique job also replaces the
    failed jobs with its ID.
    """

    kind: str
    """`OUTCOME`, `OUTPUT`, `RESCHEDULE`, or the scope of a unique job."""
    queue: str
    """The work queue."""
    subject: str = ""
    """The name of the run's channel (see `RUNNER_PREFIX`), or a due time."""
    number: int = 0
    """The run's delivery tag."""

    @classmethod
    def parse(cls, header: object) -> Self | None:
        """Return the condition in a header, or `None` if that is an application's own value."""
        found = _HEADER.fullmatch(header) if isinstance(header, str) else None
        return None if found is None else cls(found[1], found[4], found[3], int(found[2]))

    def __str__(self) -> str:
        return f"{self.kind} {self.number} {self.subject} {self.queue}"
