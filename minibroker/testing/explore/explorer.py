"""Selects the points of a test, reruns it for each, and collects the distinct findings."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial

from ...processes.group import CAN_FIND_CHILDREN
from . import proof
from .control import CONTROL
from .diagnosis import diagnose, explain_caller_error
from .evidence import Cause, Evidence, Run
from .failures import CRASH_CHILDREN, FAILURES, Event, Failure, Point
from .findings import Finding, describe
from .reruns import Reruns
from .result import Exploration
from .trial import Trial
from .verdict import Verdict, decide

CONFIRMATIONS = 2
"""The number of attempts to reproduce a failure before it counts as not reproducible."""

SIMILAR = "similar to an explored point"
EXCLUDED = "excluded"
CONTROL_TRAFFIC = (
    "excluded, because Celery's control messages and direct replies may be lost by design"
)
IN_FIXTURE = "the event occurs in a fixture or at start-up, and faults apply only during the test"
OUTLIVES_TEST = (
    "the connection outlives the test, and may be the test's own or is spared by an option; to "
    "explore it, set shared_connections=True"
)
NO_RECOVERY = (
    "a connection that outlives the test was never replaced, so this test and later ones now fail "
    "even without a fault: connect again after a lost connection. Until then, set "
    "shared_connections=False"
)
CANNOT_CRASH = "only a consumer that broker_consumer runs can be crashed, or one of broker_process"
NO_CHILDREN = "on Windows, child processes cannot be killed separately"
MISSED_JOB = (
    "no message was delivered again after the kill, so it may have missed the job: let the job "
    "take longer, such as 0.2 seconds"
)
SURVIVED_CRASH = "the crash could not end the work of {}"
NO_ACK = (
    "the test ended before the consumer's ack, so a lost ack and a crash were not explored: call "
    "settle before the assertions"
)
NOT_REACHED = "the event did not occur in the rerun, or the fault did not take effect"
UNDECIDED = {
    Verdict.TOO_EARLY: (
        "the test failed before the application had recovered, so it does not wait long enough"
    ),
    Verdict.DELAYED: (
        "the test failed while the application was delaying a message after the fault, so it may "
        "not advance the clock far enough"
    ),
    Verdict.NOT_RESTARTABLE: (
        "the consumer could not be started again: run it with broker_consumer, as a function that "
        "can be called a second time"
    ),
}
NOT_REPRODUCED = "the test failed once, but not again"
BROKEN_BY_FAULT = "an earlier fault has left state behind that fails the test"
OWN_FAULTS = "it injects faults of its own"
ALL_SKIPPED = "all of its points were skipped"
NOT_REPEATABLE = (
    "it fails when it runs a second time without a fault, so its fixtures or the application keep "
    "state between runs"
)


class Explorer:
    """Explores one test.

    Args:
        first: The passing run without a fault.
        rerun: Runs the test again with fresh fixtures.
        confirmed: The findings of earlier tests, which need not be reproduced. It is extended.
        on_progress: Receives a short description before each rerun.
    """

    def __init__(
        self,
        first: Run,
        rerun: Callable[[Trial], Run],
        confirmed: list[Finding],
        on_progress: Callable[[str], object],
    ) -> None:
        self._options, self._confirmed = first.trial.options, confirmed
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
        if (failed := self._reruns.prepare(renews_reference)) is not None:
            self._on_unrepeatable(failed)
        elif only and is_control:
            self._repeat_control(only)
        elif self._explore_points(only) and not (only and result.has_problem):
            self._prover.prove(self._prover.controls())
        result.skipped = +result.skipped
        result.places = self._reruns.reference.places.labels()
        for each in result.doubts:  # a selected fault says nothing about the other tests
            each.is_note = bool(only) and not is_control
        return result

    def _explore_points(self, only: str | None) -> bool:
        """Rerun the test with each failure. Return whether there was any."""
        result = self._result
        groups = self._similar_points()
        result.skipped[NO_ACK] += len(self._unacked_places())
        if only is not None:
            result.open_cases += (str(point) for group in groups for point in group)
            groups = [[point] for point in self._select(groups, only)]
        for number, group in enumerate(groups, 1):
            self._reruns.position = f"{number}/{len(groups)} "
            ends = list(dict.fromkeys([group[0], group[-1]]))
            result.open_cases += map(str, ends)
            for point in ends:
                self._explore_point(point)
            result.skipped[SIMILAR] += len(group) - len(ends)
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
            return CONTROL_TRAFFIC if event.is_control else EXCLUDED
        if event.in_fixture:
            return IN_FIXTURE
        if event.outlives_test:
            return OUTLIVES_TEST
        if failure.name == CRASH_CHILDREN and not CAN_FIND_CHILDREN:
            return NO_CHILDREN
        return CANNOT_CRASH if failure.is_crash and not event.can_crash else ""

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
        if self._reruns.is_broken:
            self._result.skipped[BROKEN_BY_FAULT] += 1
            self._prover.doubt(proof.BROKEN, point.place, str(point))
            return
        run = self._reruns.run(point)
        if not run.trial.has_fired:
            self._reruns.is_broken = run.failed and self._reruns.run(None).failed
            self._result.skipped[NOT_REACHED] += 1
            return
        if run.failed:
            self._on_failure(point, run)
        else:
            self._on_pass(point, run.trial)
        if not self._reruns.recover():
            self._record(run, describe(run, Cause("no recovery", point.place, NO_RECOVERY)))

    def _on_pass(self, point: Point, trial: Trial) -> None:
        survivors = {} if trial.handoffs is None else trial.handoffs.survivors
        survivor = next((text for it, text in survivors.items() if it not in trial.unrelated), "")
        if survivor and point.failure.name == "crash-after-ack":
            self._result.skipped[SURVIVED_CRASH.format(survivor)] += 1
        elif point.failure.interrupts_job and not trial.has_extra_deliveries():
            self._result.skipped[MISSED_JOB] += 1
        else:
            self._result.explored += 1
            self._result.unfinished += trial.end.was_unfinished
            if not trial.end.was_unfinished:
                self._prover.decided[point] = True

    def _on_failure(self, point: Point, run: Run) -> None:
        evidence = self._evidence(run)
        verdict = decide(facts := evidence.facts())
        if verdict in {Verdict.DELAYED, Verdict.NOT_RESTARTABLE}:
            self._skip_failed(point, UNDECIDED[verdict])
            return
        causes = diagnose(evidence) if verdict is Verdict.PROBLEM else []
        if verdict is Verdict.REPORTED:
            causes.append(explain_caller_error(evidence))
        is_note = verdict is Verdict.REPORTED and self._options.allow_publish_errors
        findings = [describe(run, each, is_note) for each in causes]  # a rerun clears the history
        is_final = not self._reruns.recover()
        if is_final and not facts.has_silent_loss:
            findings = []  # the missing recovery explains the failure
        if not (is_final or self._is_certain(evidence, findings) or self._recurs(point, verdict)):
            self._skip_failed(point, NOT_REPRODUCED)
        elif verdict is Verdict.TOO_EARLY:
            self._skip_failed(point, UNDECIDED[verdict])
            self._prover.doubt(proof.TOO_EARLY, point.place, str(point))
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
        return bool(findings) and any(map(findings[0].has_same_cause, self._confirmed))

    def _recurs(self, point: Point, verdict: Verdict) -> bool:
        runs = (self._reruns.run(point) for _ in range(CONFIRMATIONS))
        failed = (each for each in runs if each.failed and each.trial.has_fired)
        verdicts = (decide(self._evidence(each).facts()) for each in failed)
        return any(each in {verdict, Verdict.PROBLEM, Verdict.TOO_EARLY} for each in verdicts)

    def _skip_failed(self, point: Point, reason: str) -> None:
        self._result.skipped[reason] += 1
        self._result.undecided.append((str(point), reason))

    def _record(self, run: Run, finding: Finding) -> None:
        result = self._result
        for known in result.findings:
            if (known.cause, known.subject) == (finding.cause, finding.subject):
                known.other_cases.append(finding.case)
                return
        self._confirmed.append(finding)
        result.findings.append(finding)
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
        result.obstacle = NOT_REPEATABLE
        result.detail = "\n".join([*failed.failures, failed.stacks]).strip()
        cases = {group[0].place: str(group[0]) for group in reversed(self._similar_points())}
        for place, case in (cases | self._prover.controls()).items():
            self._prover.doubt(proof.UNREPEATABLE, place, case)
