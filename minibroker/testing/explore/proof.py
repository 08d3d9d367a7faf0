"""Finds the queues about which the tests of a whole run prove nothing.

Each test lists the faults that it has decided in each queue, and its *doubts*: the faults that it
was unable to decide. A queue is unproven if no other test has decided one of those.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from .control import Control, control_case
from .failures import Point
from .findings import UNDECIDED, UNPROVEN, Finding, subject_of
from .reruns import Reruns
from .result import Exploration


class Doubt(NamedTuple):
    """A reason why a test cannot decide a case, and the remedy for each kind of test."""

    text: str
    in_pytest: str
    for_command: str


SETTLE_CALL, SETTLE_REQUEST = "broker.settle()", "POST $MINIBROKER_TEST_CONTROL_URL/settle"
FRESH_FIXTURES = "keep the application's state in function-scoped fixtures"
RESET = "pass --reset COMMAND to clear the application's files and database before each run"
IN_TESTS = "The tests are the cause, not the application"
OR_EXCLUDE = "If the messages do not matter, list the queue in exclude_queues"

BLIND = Doubt(
    f"{IN_TESTS}: they also pass if every message of this queue is discarded.",
    f"assert the effect of a message in one test, and {FRESH_FIXTURES}. {OR_EXCLUDE}",
    f"{RESET}, and assert the effect of a message. {OR_EXCLUDE}",
)
TOO_EARLY = Doubt(
    f"{IN_TESTS}: they failed before it had recovered from the fault.",
    f"call {SETTLE_CALL} before the assertions, or wait longer",
    f"wait longer before the assertions, for example with {SETTLE_REQUEST}",
)
UNREPEATABLE = Doubt(f"{IN_TESTS}: they fail a second run without a fault.", FRESH_FIXTURES, RESET)
BROKEN = Doubt(
    "After an earlier fault, the tests fail even without one.",
    f"fix the other findings, and {FRESH_FIXTURES}",
    f"fix the other findings, and {RESET}",
)


class Prover:
    """Runs the controls of one test, and records its proofs and doubts in `result`."""

    def __init__(self, reruns: Reruns, result: Exploration) -> None:
        self._reruns, self._result = reruns, result
        self.decided: dict[Point, bool] = {}
        """The points that count as a proof, and whether each is known to be free of problems."""

    def controls(self) -> dict[str, str]:
        """Return the case of each place that the application consumes, except for reply queues."""
        reference = self._reruns.reference
        assert reference.application is not None
        return {
            each.place: control_case(reference.places.label(each.place))
            for each in reference.events
            if each.kind in {"delivery", "get"} and not each.is_spared
            if each.place not in reference.application.reply_places
        }

    def prove(self, controls: dict[str, str]) -> None:
        """Run the controls, and count the test's results unless it is blind to their queue."""
        result = self._result
        noticed = [each for each in controls.items() if self._notices_loss(*each)]
        decided = [(it.place, str(it)) for it in self.decided]
        passed = {str(it) for it, has_passed in self.decided.items() if has_passed}
        for place, case in [*noticed, *decided]:
            if (subject := self._subject(place)) not in result.blind_to:
                result.proven.append(proof_key(subject, case))
                if case in passed:
                    result.open_cases.remove(case)
        result.open_cases += controls.values()

    def _notices_loss(self, place: str, case: str) -> bool:
        if self._reruns.is_broken:
            self.doubt(BROKEN, place, case)
            return False
        run = self._reruns.run_control(control := Control(place), case)
        if run.failed or run.has_timed_out:
            if not control.discarded:
                self.doubt(BROKEN, place, case)
            return bool(control.discarded)
        self._result.blind_to.append(self._subject(place))
        self.doubt(BLIND, place, case)
        return False

    def doubt(self, doubt: Doubt, place: str, case: str) -> None:
        """Record the finding that is reported unless another test decides a case."""
        advice = doubt.for_command if self._reruns.is_command else doubt.in_pytest
        found = Finding(UNPROVEN, self._subject(place), "", False, case, doubt.text, advice)
        self._result.doubts.append(found)

    def leave_undecided(self, reason: str, place: str, case: str) -> None:
        """Record a case at which the test's result proves nothing, and fail it if required."""
        self._result.undecided.append((case, reason))
        if not self._reruns.reference.options.allow_undecided:
            settle = SETTLE_REQUEST if self._reruns.is_command else SETTLE_CALL
            why, _, advice = reason.format(settle).partition(": ")
            subject = self._subject(place)
            self._result.add(Finding(UNDECIDED, subject, "", False, case, f"{why}.", advice))

    def _subject(self, place: str) -> str:
        reference = self._reruns.reference
        first_site = next(each.site for each in reference.events if each.place == place)
        return subject_of(reference, place, reference.traffic.consumer_sites.get(place, first_site))


def proof_key(subject: str, case: str) -> str:
    """Return the key that the cases of one fault in one queue have in all tests."""
    return f"{case.partition(':')[0]}:{subject}"


def proven_in(records: Mapping[str, Mapping[str, Any]]) -> set[str]:
    """Return the keys of the cases that any test has decided."""
    return {key for record in records.values() for key in record["proven"]}


def add_unproven(records: Mapping[str, Mapping[str, Any]]) -> list[Finding]:
    """Add the remaining doubts to the findings, one for each test and queue, and return them."""
    proven = proven_in(records)
    found: list[Finding] = []
    for record in records.values():
        by_subject: dict[str, dict[str, Any]] = {}
        for each in record["doubts"]:
            if proof_key(each["subject"], each["case"]) not in proven:
                by_subject.setdefault(each["subject"], each)
        record["findings"].extend(by_subject.values())
        found += (Finding(**each) for each in by_subject.values())
    return found
