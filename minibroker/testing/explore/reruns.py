"""Runs one test again: without a fault, with a fault, or as a control."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from ...common.real_time import monotonic
from .control import Control
from .evidence import Run
from .failures import Point
from .result import Exploration
from .trial import Killable, Trial, Variant

RECOVERY_RUNS = 2
"""A pool may notice a closed connection only through one failed use, so it gets a second run."""
KILL_MOMENTS = (0.5, 0.8, 0.3)
"""The fractions of a job's usual time at which to kill it, until one attempt hits the job."""


class Reruns:
    """The reruns of one test, which it counts in `result`. `Explorer` describes the arguments."""

    def __init__(
        self,
        first: Run,
        rerun: Callable[[Trial], Run],
        on_progress: Callable[[str], object],
        result: Exploration,
    ) -> None:
        self.reference, self.is_command = first.trial, first.is_command
        self._rerun, self._on_progress, self._result = rerun, on_progress, result
        self.position = ""
        """The start of a progress line, such as "2/7 "."""
        self.is_broken = False
        """Whether the test now fails without a fault, so that no rerun can show anything."""
        self.last_fault = "an earlier run"
        """The case of the latest rerun whose fault has fired."""
        self._needs_recovery, self._has_recovered = False, True
        self.killable: Killable | None = None
        """The value of `Trial.killable` for all reruns except the controls."""

    def prepare(self, renews_reference: bool) -> Run | None:
        """Repeat the test without a fault, to learn what differs. Return the run if it fails."""
        if renews_reference:
            if (renewed := self.run(None)).failed:
                return renewed
            self.reference = renewed.trial
        reference = self.reference
        if all(each.is_spared for each in reference.events):
            return None
        second = self.run(None)
        reference.places.find_generated(second.trial.places)
        if second.failed:
            return second
        jobs = {
            (it.place, it.number): it.job_seconds for it in second.trial.events if it.job_seconds
        }
        for each in reference.events:  # a busy machine may have slowed one of the runs down
            if each.job_seconds:
                each.job_seconds = min(each.job_seconds, jobs.get((each.place, each.number)) or inf)
        # A consumer that was just stopping at the end of one run is not a permanent one.
        counts, again = reference.end.consumer_counts, second.trial.end.consumer_counts
        for place in counts.keys() - again.keys():
            if not (reference.places.is_generated(place) and again.keys() - counts.keys()):
                del counts[place]
        return None

    def run(self, point: Point | None, variant: Variant | None = None) -> Run:
        """Rerun the test with the failure of a point, or without one for `None`.

        If it fails before the fault, an earlier one may have left state behind. That state may
        also have expired in the meantime, as in a circuit breaker.
        """
        run = self._run_point(point, variant)
        if point is None or run.trial.has_fired or not run.failed or self.is_broken:
            return run
        self.is_broken = self.run(None).failed
        return run if self.is_broken else self._run_point(point, variant)

    def _run_point(self, point: Point | None, variant: Variant | None) -> Run:
        if point is None or not point.failure.interrupts_job:
            return self._run_once(point, variant, 0)
        *earlier, last = (moment * point.job_seconds for moment in KILL_MOMENTS)
        for delay in earlier:
            run = self._run_once(point, variant, delay)
            if run.failed or not run.trial.has_fired or run.trial.has_extra_deliveries():
                return run
        return self._run_once(point, variant, last)

    def _run_once(self, point: Point | None, variant: Variant | None, delay: float) -> Run:
        self.recover()
        trial = Trial(self.reference.options, point, None if point is None else self.reference)
        trial.variant, trial.kill_delay = variant, delay
        trial.killable = self.killable
        run = self._run_trial(trial, f"{self.position}{point}" if point else "without a fault")
        if run.has_failed_in_teardown and trial.end.kills_processes:
            self.killable = None  # a fixture may rely on the graceful stop
            return self._run_once(point, variant, delay)
        return run

    def recover(self) -> bool:
        """Let a pool replace a connection that a fault has closed. Return whether it has.

        Otherwise the closed connection would fail the next rerun, or the next test.
        """
        if self._needs_recovery:
            self._needs_recovery = False
            self.is_broken = all(self.run(None).failed for _ in range(RECOVERY_RUNS))
            self._has_recovered = not self.is_broken
        return self._has_recovered

    def _may_have_hit_pool(self, trial: Trial) -> bool:
        application, usual = trial.application, self.reference.application
        if application is None or usual is None or trial.returning is None:
            return False
        dropped = trial.returning.dropped
        if any(each.closed for each in (application.used | dropped) & application.older):
            return True
        # A pool that has discarded its connection in an earlier run has opened one in this run.
        has_pool = any(map(usual.is_explored, usual.used & usual.older))
        return has_pool and any(application.origin_of(it).supervised is None for it in dropped)

    def run_control(self, control: Control, case: str) -> Run:
        """Rerun the test without the messages of one queue."""
        trial = Trial(self.reference.options, None, self.reference)
        trial.control = control
        return self._run_trial(trial, case)

    def _run_trial(self, trial: Trial, description: str) -> Run:
        result, began = self._result, monotonic()
        self._on_progress(description)
        run = self._rerun(trial)
        self._needs_recovery = self._may_have_hit_pool(trial)
        if trial.has_fired and not self.is_broken:
            self.last_fault = str(trial.point)
        result.reruns += 1
        result.seconds += monotonic() - began
        result.reconnect_seconds += 0 if trial.returning is None else trial.returning.watch.waited
        return run
