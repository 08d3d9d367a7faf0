"""Selects the points of a test, reruns it for each, and collects the distinct findings."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ...common.real_time import monotonic
from ..waiting.settling import NotSettled
from .diagnosis import CALLER_ERROR, NO_RECONNECT, Cause, Evidence, describe_fault, diagnose
from .failures import FAILURES, Event, Failure, Point
from .trial import Trial

CONFIRMATIONS = 2
"""The number of attempts to reproduce a failure before it counts as not reproducible."""
KEEP_CONNECTIONS = ("nack", "crash-before-ack", "crash-after-ack")
"""The failures that do not require the application to reconnect."""

SIMILAR = "similar to an explored point"
EXCLUDED = "excluded"
IN_FIXTURE = "the event occurs in a fixture, and faults apply only in the test function"
CANNOT_CRASH = "only a consumer that broker_consumer runs can be crashed"
NOT_REACHED = "the event did not occur in the rerun"
AFTER_NO_RECONNECT = "a consumer does not reconnect"
DID_NOT_WAIT = (
    "the test failed before the application had recovered, so it may not wait long enough"
)
DELAYED = (
    "the application delayed a message after the fault, and the test did not advance the clock"
)
NOT_RESTARTABLE = "the consumer's function cannot be called a second time"
NOT_REPRODUCED = "the test failed once, but not again"
NOT_REPEATABLE = (
    "it fails when it runs a second time without a fault, so its fixtures or the application keep "
    "state between runs"
)


@dataclass(slots=True)
class Run:
    """The result of running a test once."""

    trial: Trial
    failures: list[str] = field(default_factory=list)
    """A short description of each phase of the test that failed."""
    raised: BaseException | None = None
    """The exception that ended the test function, if any."""
    reports: list[Any] = field(default_factory=list)

    @property
    def failed(self) -> bool:
        """Whether the test failed, or a consumer that should still be running is not."""
        recovery, baseline = self.trial.recovery, self.trial.baseline
        if self.failures or recovery is None or baseline is None:
            return bool(self.failures)
        return not baseline.end.consumed.isdisjoint(recovery.missing)


@dataclass(slots=True)
class Finding:
    """A bug, with the run that has shown it."""

    cause: Cause
    point: Point
    fault: str
    """One sentence about the injected failure."""
    run: Run
    other_points: list[Point] = field(default_factory=list)


@dataclass(slots=True)
class Exploration:
    """The result of exploring one test."""

    explored: int = 0
    reruns: int = 0
    skipped: Counter[str] = field(default_factory=Counter)
    """The number of points that were skipped, by reason."""
    undecided: list[tuple[Point, str]] = field(default_factory=list)
    """The skipped points at which the test failed, each with the reason why that proves nothing."""
    findings: list[Finding] = field(default_factory=list)
    obstacle: str = ""
    """The reason why the test was not explored, if it was not."""
    seconds: float = 0.0
    reconnect_seconds: float = 0.0
    """The part of `seconds` that was spent waiting for consumers which did return."""


class Explorer:
    """Explores one test.

    Args:
        baseline: The passing run without a fault.
        rerun: Runs the test again with fresh fixtures.
    """

    def __init__(self, baseline: Trial, rerun: Callable[[Trial], Run]) -> None:
        self._baseline = baseline
        self._options = baseline.options
        self._rerun = rerun
        self._is_repeatable = False
        self._result = Exploration()

    def explore(self, only: str | None = None) -> Exploration:
        """Rerun the test for the first and the last of similar points, or for the named point."""
        result = self._result
        groups = self._similar_points()
        if only is not None:
            groups = [[point] for group in groups for point in group if str(point) == only][:1]
        for group in groups:
            ends = list(dict.fromkeys([group[0], group[-1]]))
            while ends and not result.obstacle and not self._explore_point(ends.pop(0)):
                pass
            result.skipped[SIMILAR] += max(len(group) - 2, 0) + len(ends)
        if result.obstacle:
            return Exploration(reruns=result.reruns, obstacle=result.obstacle)
        result.skipped = +result.skipped
        return result

    def _similar_points(self) -> list[list[Point]]:
        groups: dict[tuple[int, str], list[Point]] = {}
        for event in self._baseline.events:
            for number, failure in enumerate(FAILURES):
                if failure.kind != event.kind or not failure.applies(event):
                    continue
                if reason := self._why_omitted(event, failure):
                    self._result.skipped[reason] += 1
                else:
                    point = Point(failure, event.place, event.number)
                    groups.setdefault((number, event.place), []).append(point)
        return [groups[key] for key in sorted(groups)]

    def _why_omitted(self, event: Event, failure: Failure) -> str:
        if event.is_excluded or self._options.excludes_fault(failure.name):
            return EXCLUDED
        if event.in_fixture:
            return IN_FIXTURE
        return CANNOT_CRASH if failure.is_crash and not event.can_crash else ""

    def _run(self, point: Point | None) -> Run:
        result, began = self._result, monotonic()
        run = self._rerun(Trial(self._options, point, self._baseline))
        result.reruns += 1
        result.seconds += monotonic() - began
        result.reconnect_seconds += 0 if run.trial.recovery is None else run.trial.recovery.waited
        return run

    def _explore_point(self, point: Point) -> bool:
        """Rerun the test with one failure. Return whether that has shown a bug."""
        result = self._result
        if NO_RECONNECT in self._known() and point.failure.name not in KEEP_CONNECTIONS:
            result.skipped[AFTER_NO_RECONNECT] += 1  # each would wait for the whole timeout
            return False
        run = self._run(point)
        if run.failed and not self._check_repeatable():
            return False
        if run.trial.target is None:
            result.skipped[NOT_REACHED] += 1
            return False
        cause = self._cause_of(run)
        if cause is None:
            result.explored += 1
            return False
        reason = self._why_undecided(run, cause) or self._record(point, run, cause)
        if reason:
            result.skipped[reason] += 1
            result.undecided.append((point, reason))
        else:
            result.explored += 1
        return not reason

    def _known(self) -> set[str]:
        return {each.cause.name for each in self._result.findings}

    def _check_repeatable(self) -> bool:
        if not self._is_repeatable and self._run(None).failed:
            self._result.obstacle = NOT_REPEATABLE
            return False
        self._is_repeatable = True
        return True

    def _cause_of(self, run: Run) -> Cause | None:
        """Return the likely cause if a run has failed, unless the options allow that failure."""
        if not run.failed or run.trial.target is None:
            return None
        cause = diagnose(Evidence(run.trial, self._baseline, run.raised, self._known()))
        return None if cause.name == CALLER_ERROR and self._options.allow_publish_errors else cause

    def _why_undecided(self, run: Run, cause: Cause) -> str:
        """Return why the test may have failed although the application is correct, or ""."""
        trial = run.trial
        assert trial.point is not None
        if cause.name == NO_RECONNECT:
            return NOT_RESTARTABLE if trial.point.failure.is_crash else ""
        if cause.name == CALLER_ERROR or trial.losses.topology or trial.losses.messages:
            return ""
        has_timed_out = isinstance(run.raised, TimeoutError) and not isinstance(
            run.raised, NotSettled
        )
        is_early = trial.end.was_recovering or (has_timed_out and trial.end.has_work_left)
        if is_early and cause.name != "no confirms":
            return DID_NOT_WAIT
        is_delayed = trial.end.has_delayed_message and not self._baseline.end.has_delayed_message
        return DELAYED if is_delayed else ""

    def _record(self, point: Point, run: Run, cause: Cause) -> str:
        """Add a finding if it is known or can be reproduced. Otherwise return the reason."""
        for finding in self._result.findings:
            if finding.cause[:2] == cause[:2]:
                finding.other_points.append(point)
                return ""
        if not any(self._cause_of(self._run(point)) for _ in range(CONFIRMATIONS)):
            return NOT_REPRODUCED
        self._result.findings.append(Finding(cause, point, describe_fault(run.trial), run))
        return ""
