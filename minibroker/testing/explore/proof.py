"""Finds the queues about which the tests of a whole run prove nothing.

Each test lists the faults that it has decided in each queue, and its *doubts*: the faults that it
was unable to decide. A queue is unproven if no other test has decided one of those.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from .control import Control, control_case
from .failures import Point
from .findings import UNPROVEN, Finding, subject_of
from .reruns import Reruns
from .result import Exploration


class Doubt(NamedTuple):
    """A reason why a test cannot decide a case, and the remedy for each kind of test."""

    text: str
    in_pytest: str
    for_command: str = ""
    """The remedy for a test command, if it differs."""


SETTLE_CALL, SETTLE_REQUEST = "broker.settle()", "POST $MINIBROKER_TEST_CONTROL_URL/settle"
FRESH_FIXTURES = "keep the application's state in function-scoped fixtures"
RESET = "pass --reset COMMAND to clear the application's files and database before each run"
OR_EXCLUDE = "If the messages do not matter, list the queue in exclude_queues"

BLIND = Doubt(
    "it also passes if every message of the queue is discarded",
    f"assert the effect of a message in one test, and {FRESH_FIXTURES}. {OR_EXCLUDE}",
    f"{RESET}, and assert the effect of a message. {OR_EXCLUDE}",
)
NO_ACK = Doubt(
    "it ended before the consumer's ack, so a lost ack and a crash could not be tried",
    f"call {SETTLE_CALL} before the assertions",
    f"send {SETTLE_REQUEST} before the assertions",
)
BEFORE_REDELIVERY = NO_ACK._replace(
    text="it ended before the redelivery, so it could not notice a duplicate"
)
TOO_EARLY = NO_ACK._replace(text="it failed before the application had recovered from the fault")
LATE_PUBLISH = Doubt(
    "it failed before the application had published the message again",
    "call {wait} before the other assertions",
    "wait longer for the outcome",
)
DELAYED = Doubt(
    "it ended while the application was delaying a message after the fault",
    f"advance the clock past that delay, and call {SETTLE_CALL} before the assertions",
    "wait longer than that delay before the assertions",
)
NOT_RESTARTABLE = Doubt(
    "its consumer could not be started again",
    "run the consumer with broker_consumer, as a function that can be called a second time",
)
NOT_REPRODUCED = Doubt(
    "it failed once with the fault, but not again", "look for a race in the test or its handlers"
)
UNREPEATABLE = Doubt("it fails a second run without a fault", FRESH_FIXTURES, RESET)
BROKEN = Doubt(
    "it fails even without a fault since {culprit}, which has left state behind, such as an open "
    "circuit breaker or a closed connection",
    "reset that state in a function-scoped fixture, and fix any other findings",
    f"{RESET}, and fix any other findings",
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

    def doubt(self, doubt: Doubt, place: str, case: str, wait: str = "") -> str:
        """Record the finding that counts unless another test decides a case. Return its reason."""
        reason = doubt.text.format(culprit=self._reruns.last_fault)
        advice = (self._reruns.is_command and doubt.for_command) or doubt.in_pytest
        text = f"The test cannot decide this, because {reason}."
        found = Finding(
            UNPROVEN, self._subject(place), "", False, case, text, advice.format(wait=wait)
        )
        self._result.doubts.append(found)
        return reason

    def _subject(self, place: str) -> str:
        reference = self._reruns.reference
        first_site = next(each.site for each in reference.events if each.place == place)
        return subject_of(reference, place, reference.traffic.consumer_sites.get(place, first_site))


def proof_key(subject: str, case: str) -> str:
    """Return the key that the cases of one fault in one queue have in all tests.

    The case is empty if the test has ended before an ack.
    """
    return f"{case.partition(':')[0] or 'lose-ack'}:{subject}"


def proven_in(records: Mapping[str, Mapping[str, Any]]) -> set[str]:
    """Return the keys of the cases that any test has decided."""
    return {key for record in records.values() for key in record["proven"]}


def add_unproven(records: Mapping[str, Mapping[str, Any]]) -> list[Finding]:
    """Add the remaining doubts to the findings, by test, queue and reason, and return them."""
    proven = proven_in(records)
    found: list[Finding] = []
    for record in records.values():
        distinct: dict[tuple[str, str], dict[str, Any]] = {}
        for each in record["doubts"]:
            if proof_key(each["subject"], each["case"]) not in proven:
                first = distinct.setdefault((each["subject"], each["fault"]), each)
                first["other_cases"] += [each["case"]] * (first is not each)
        record["findings"].extend(distinct.values())
        found += (Finding(**each) for each in distinct.values())
    return found
