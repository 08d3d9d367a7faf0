"""Selects the points of a test, reruns it for each, and collects the distinct findings."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache, partial

from ...processes.group import CAN_FIND_CHILDREN
from . import proof, reasons
from .control import CONTROL
from .diagnosis import diagnose, explain_caller_error, wait_call
from .evidence import Cause, Evidence, Run
from .failures import CRASH_CHILDREN, FAILURES, OUTAGE, Event, Failure, Point
from .findings import Finding, describe
from .reruns import Reruns
from .result import Exploration
from .trial import Killable, Trial
from .verdict import Verdict, decide

CONFIRMATIONS = 2
"""The number of attempts to reproduce a failure before it counts as not reproducible."""
NO_RECOVERY = "no recovery"
NOT_REPLACED = (
    "a connection that outlives the test was never replaced, so this test and later ones now fail "
    "even without a fault: connect again after a lost connection. Until then, set "
    "shared_connections=False. If a circuit breaker has stayed open, reset it in a fixture"
)
INCONCLUSIVE = {Verdict.DELAYED: proof.DELAYED, Verdict.NOT_RESTARTABLE: proof.NOT_RESTARTABLE}


@dataclass(slots=True)
class Knowledge:
    """The results of earlier tests that make the exploration of later ones faster."""

    confirmed: list[Finding] = field(default_factory=list)
    """The findings, which need not be reproduced again."""
    killable: Killable = field(default_factory=set)


class Explorer:
    """Explores one test.

    Args:
        first: The passing run without a fault.
        rerun: Runs the test again with fresh fixtures.
        known: The results of earlier tests. They are extended.
        on_progress: Receives a short description before each rerun.
    """

    def __init__(
        self,
        first: Run,
        rerun: Callable[[Trial], Run],
        known: Knowledge,
        on_progress: Callable[[str], object],
    ) -> None:
        self._options, self._known = first.trial.options, known
        self._result = Exploration()
        self._reruns = Reruns(first, rerun, on_progress, self._result)
        self._prover = proof.Prover(self._reruns, self._result)
        self._variant_run = cache(self._reruns.run)
        self._causes: list[Cause] = []

    def explore(self, only: str | None = None, renews_reference: bool = False) -> Exploration:
        """Rerun the test for the first and the last of similar points, or for the named case.

        With `renews_reference`, the first run had other connections than a rerun has.
        """
        result, is_control = self._result, (only or "").partition(":")[0] == CONTROL
        if not only and self._may_kill():
            self._reruns.killable = self._known.killable
        if (failed := self._reruns.prepare(renews_reference)) is not None:
            self._on_unrepeatable(failed)
        elif only and is_control:
            self._repeat_control(only)
        elif self._explore_points(only) and not (only and result.has_problem):
            self._prover.prove(self._prover.controls())
        result.broken_by = self._reruns.last_fault if self._reruns.is_broken else ""
        result.places = self._reruns.reference.places.labels()
        for each in result.doubts:  # a selected fault says nothing about the other tests
            each.is_note = bool(only) and not is_control
        return result

    def _may_kill(self) -> bool:
        """Return whether the test allows crashes, and ends with a control's graceful stop."""
        crashes = (each.name for each in FAILURES if each.is_crash)
        return not all(map(self._options.excludes_fault, crashes)) and bool(self._prover.controls())

    def _explore_points(self, only: str | None) -> bool:
        """Rerun the test with each failure. Return whether there was any."""
        result = self._result
        groups = self._similar_points()
        for place in sorted(self._unacked_places()):
            if only is None and not self._options.excludes_fault("lose-ack"):
                self._skip_undecided(proof.NO_ACK, place, "")
        if only is not None:
            result.open_cases += (str(point) for group in groups for point in group)
            groups = [[point] for point in self._select(groups, only)]
        for number, group in enumerate(groups, 1):
            self._reruns.position = f"{number}/{len(groups)} "
            ends = list(dict.fromkeys([group[0], group[-1]]))
            result.open_cases += map(str, ends)
            for point in ends:
                self._explore_point(point)
            result.skipped[reasons.SIMILAR] += len(group) - len(ends)
        return bool(groups)

    def _similar_points(self) -> list[list[Point]]:
        groups: dict[tuple[int, str], list[Point]] = {}
        for event in self._reruns.reference.events:
            label = self._reruns.reference.places.label(event.place)
            for number, failure in enumerate(FAILURES):
                if failure.kind != event.kind or not failure.applies(event):
                    continue
                point = Point(failure, event.place, event.number, label, event.job_seconds or 0)
                if reason := self._why_omitted(event, failure):
                    self._result.skipped[reason] += 1
                    self._result.open_cases.append(str(point))
                else:
                    groups.setdefault((number, label), []).append(point)
        return [groups[key] for key in sorted(groups)]

    def _unacked_places(self) -> set[str]:
        reference = self._reruns.reference
        events = [each for each in reference.events if not (each.is_spared or each.auto_ack)]
        delivered = {each.place for each in events if each.kind == "delivery"}
        acked = {each.place for each in events if each.kind == "ack"}
        return (delivered - acked) & set(reference.end.backlog - reference.end.parked)

    def _why_omitted(self, event: Event, failure: Failure) -> str:
        if event.is_excluded or self._options.excludes_fault(failure.name):
            return reasons.CONTROL_TRAFFIC if event.is_control else reasons.EXCLUDED
        if event.in_fixture:
            return reasons.IN_FIXTURE
        if event.outlives_test:
            return reasons.OUTLIVES_TEST
        if failure.name == OUTAGE and event.follows_start_up:
            return reasons.STARTS_IN_TEST
        if failure.name == CRASH_CHILDREN and not CAN_FIND_CHILDREN:
            return reasons.NO_CHILDREN
        return reasons.CANNOT_CRASH if failure.is_crash and not event.can_crash else ""

    def _select(self, groups: list[list[Point]], case: str) -> list[Point]:
        """Return the named point. A name may be constant within a process, but not across them."""
        points = [point for group in groups for point in group]
        if found := [each for each in points if str(each) == case]:
            return found[:1]
        fault, number = case.partition(":")[0], case.rpartition(":")[2]
        found = [it for it in points if (it.failure.name, str(it.number)) == (fault, number)]
        self._result.notice = f"it has no case {case!r}"
        return found

    def _explore_point(self, point: Point) -> None:
        """Rerun the test with one failure."""
        run = None if self._reruns.is_broken else self._reruns.run(point)
        if run is None or not run.trial.has_fired:
            if self._reruns.is_broken:
                self._skip_undecided(proof.BROKEN, point.place, str(point))
            else:
                self._result.skipped[reasons.NOT_REACHED] += 1
            return
        if run.failed:
            self._on_failure(point, run)
        else:
            self._on_pass(point, run.trial)
        if not self._reruns.recover():
            self._record(run, describe(run, Cause(NO_RECOVERY, point.place, NOT_REPLACED)))

    def _on_pass(self, point: Point, trial: Trial) -> None:
        survivors = {} if trial.handoffs is None else trial.handoffs.survivors
        survivor = next((text for it, text in survivors.items() if it not in trial.unrelated), "")
        if survivor and point.failure.name == "crash-after-ack":
            self._result.skipped[reasons.SURVIVED_CRASH.format(survivor)] += 1
        elif point.failure.interrupts_job and not trial.has_extra_deliveries():
            self._result.skipped[reasons.MISSED_JOB] += 1
        else:
            self._result.explored += 1
            if trial.end.was_unfinished or trial.end.had_pending_duplicate:
                doubt = proof.DELAYED if trial.has_extra_timer() else proof.BEFORE_REDELIVERY
                self._prover.doubt(doubt, point.place, str(point))
            else:
                self._prover.decided[point] = True

    def _on_failure(self, point: Point, run: Run) -> None:
        evidence = self._evidence(run)
        skip = partial(self._skip_undecided, place=point.place, case=str(point))
        verdict = decide(facts := evidence.facts())
        if verdict in INCONCLUSIVE:
            skip(INCONCLUSIVE[verdict])
            return
        causes = diagnose(evidence) if verdict is Verdict.PROBLEM else []
        if verdict is Verdict.REPORTED:
            causes.append(explain_caller_error(evidence))
        is_note = verdict is Verdict.REPORTED and self._options.allow_publish_errors
        findings = [describe(run, each, is_note) for each in causes]  # a rerun clears the history
        is_final = not self._reruns.recover()
        if is_final and not facts.has_silent_loss:
            findings = []  # the missing recovery explains the failure
        is_confirmed = (
            is_final or self._is_certain(evidence, findings) or self._recurs(point, verdict)
        )
        if self._reruns.is_broken and not (is_final or facts.has_silent_loss or facts.is_down):
            skip(proof.BROKEN)  # the verdict rests on reruns that the state has spoiled
        elif not (is_confirmed or self._reruns.is_broken):
            skip(proof.NOT_REPRODUCED)
        elif verdict is Verdict.TOO_EARLY and run.trial.end.was_unpublished:
            skip(proof.LATE_PUBLISH, wait=wait_call(evidence))
        elif verdict is Verdict.TOO_EARLY:
            skip(proof.TOO_EARLY)
        else:
            self._prover.decided[point] = False
            self._result.explored += 1
            self._causes += causes
            for each in findings:
                self._record(run, each)

    def _evidence(self, run: Run) -> Evidence:
        return Evidence(run, self._causes, partial(self._variant_run, run.trial.point))

    def _is_certain(self, evidence: Evidence, findings: list[Finding]) -> bool:
        """Return whether a failure is not a matter of chance, so that it need not be reproduced."""
        end = evidence.trial.end
        if end.exited or any(each.error for each in end.missing) or evidence.looping:
            return True
        return bool(findings) and any(map(findings[0].has_same_cause, self._known.confirmed))

    def _recurs(self, point: Point, verdict: Verdict) -> bool:
        runs = (self._reruns.run(point) for _ in range(CONFIRMATIONS))
        failed = (each for each in runs if each.failed and each.trial.has_fired)
        verdicts = (decide(self._evidence(each).facts()) for each in failed)
        return any(each in {verdict, Verdict.PROBLEM, Verdict.TOO_EARLY} for each in verdicts)

    def _skip_undecided(self, doubt: proof.Doubt, place: str, case: str, wait: str = "") -> None:
        reason = self._prover.doubt(doubt, place, case, wait)
        self._result.skipped[reasons.UNDECIDED.format(reason)] += 1

    def _record(self, run: Run, finding: Finding) -> None:
        result = self._result
        if result.add(finding):
            self._known.confirmed.append(finding)
            if not any(each is run for each in result.failed_runs):
                result.failed_runs.append(run)

    def _repeat_control(self, only: str) -> None:
        controls = self._prover.controls()
        if named := {place: case for place, case in controls.items() if case == only}:
            controls = named
        else:
            self._result.notice = f"it has no case {only!r}"
        self._prover.prove(controls)
        self._result.explored = len(controls)

    def _on_unrepeatable(self, failed: Run) -> None:
        result = self._result
        result.obstacle = reasons.NOT_REPEATABLE
        result.detail = "\n".join([*failed.failures, failed.stacks.text]).strip()
        cases = {group[0].place: str(group[0]) for group in reversed(self._similar_points())}
        for place, case in (cases | self._prover.controls()).items():
            self._prover.doubt(proof.UNREPEATABLE, place, case)
