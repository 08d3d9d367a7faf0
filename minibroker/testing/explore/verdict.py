"""The rule that decides what a failed rerun means. `diagnosis` only explains the result.

The table in docs/reference/test-kit-limits.md states the same rule.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto


class Verdict(Enum):
    """The meaning of a rerun that fails reproducibly."""

    PROBLEM = auto()
    REPORTED = auto()
    """The application reported the fault to its caller, which is only a note by default."""
    TOO_EARLY = auto()
    """The test did not wait for the recovery, so another test must decide this fault."""
    DELAYED = auto()
    """The point is undecided, because the outcome depends on a timer."""
    NOT_RESTARTABLE = auto()
    """The point is undecided, because the test kit cannot complete the fault."""


@dataclass(slots=True, kw_only=True)
class Facts:
    """The observations about a failed rerun on which its verdict depends."""

    cannot_restart: bool = False
    """A consumer is missing only because the test kit could not start it again."""
    is_down: bool = False
    """A consumer, a process or a required queue is missing, or a consumer keeps failing."""
    has_timed_out: bool = False
    has_silent_loss: bool = False
    has_rpc_error: bool = False
    """The fault hit a request or a reply, and the call raised an exception to the test."""
    has_connection_error: bool = False
    """A client's exception for the fault reached the test."""
    finished_after_test: bool = False
    awaits_timer: bool = False
    noticed_failed_publish: Callable[[], bool] = bool
    """Returns whether the test fails differently than for a silent loss. This costs a rerun."""


def decide(facts: Facts) -> Verdict:
    """Return the verdict for a failed rerun. It is a problem unless an exception applies."""
    if facts.cannot_restart:
        return Verdict.NOT_RESTARTABLE
    if facts.has_rpc_error and not (facts.is_down or facts.has_timed_out):
        return Verdict.REPORTED
    if facts.is_down or facts.has_silent_loss:
        return Verdict.PROBLEM
    if not facts.has_timed_out:
        if facts.has_connection_error or facts.noticed_failed_publish():
            return Verdict.REPORTED
        if facts.finished_after_test:
            return Verdict.TOO_EARLY
    return Verdict.DELAYED if facts.awaits_timer else Verdict.PROBLEM
