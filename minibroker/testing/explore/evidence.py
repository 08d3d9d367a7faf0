"""The result of a run, and the facts about a failed run from which `diagnosis` draws its cause."""

from __future__ import annotations

import re
import traceback
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, NamedTuple

from ...model.message import Message
from ..formatting import truncated_repr
from ..libraries import Role, role_of
from ..waiting.settling import NotSettled
from ..watching.messages import MessageView
from .application import Application
from .failures import CRASH_IN_JOB, Event, Point
from .traffic import Input
from .trial import Trial, Variant

EARLY_ACK = "ack before the work"


class Verdict(Enum):
    """The meaning of a failed run."""

    PROBLEM = auto()
    NOTE = auto()
    """The failure is reported, but the application may be correct."""
    UNDECIDED = auto()
    """The failure proves nothing, so the point counts as skipped."""


class CallerError(Enum):
    """A kind of exception that the application has raised to the test."""

    CONNECTION = auto()
    """A client's report of a lost connection or a nack."""
    OTHER = auto()


class Cause(NamedTuple):
    """A kind of bug, as one run has shown it."""

    name: str
    subject: str
    """The place concerned. Causes with the same name and subject are one finding."""
    text: str
    message: Message | None = None
    """The message whose history shows the bug, if it is not that of the fault."""
    site: str = ""
    """The function that has opened the connection concerned, if it is not that of the fault."""
    verdict: Verdict = Verdict.PROBLEM


@dataclass(slots=True)
class Run:
    """The result of running a test once."""

    trial: Trial
    failures: list[str] = field(default_factory=list)
    """A short description of each phase of the test that failed."""
    raised: BaseException | None = None
    """The exception of the first phase that failed, if any."""
    caller_error: CallerError | None = None
    stacks: str = ""
    """The stacks at the moment when the run was interrupted, if it was."""
    has_timed_out: bool = False
    reports: list[Any] = field(default_factory=list)
    is_command: bool = False
    """Whether the test is another program, whose exceptions and stacks are unknown."""
    output: str = ""
    """The output of that program."""

    @property
    def failed(self) -> bool:
        """Whether the test failed, or a consumer or process that should be running is not."""
        return bool(self.failures or self.trial.end.missing or self.trial.end.exited)


def name_of(message: Message) -> str:
    """Return a short description of a message, by which a developer can recognize it."""
    headers = message.headers
    if "task" in headers and "argsrepr" in headers:
        return f"the task {headers['task']!s}{headers['argsrepr']!s:.60}"
    return f"the message {truncated_repr(MessageView(message).body, 100)}"


def _lines_of(error: BaseException | None) -> list[tuple[str, int]]:
    """Return the lines of user code through which an exception has passed."""
    frames = traceback.walk_tb(None if error is None else error.__traceback__)
    return [(it.f_code.co_filename, line) for it, line in frames if role_of(it) is Role.USER]


def _output_lines(output: str) -> set[str]:
    return set(re.sub(r"\d+\.\d+", "", output).splitlines())  # durations may coincide


class Evidence:
    """A run that has failed after its fault.

    Args:
        run: The run.
        known: The names of the causes that earlier runs of the test have shown.
        rerun: Repeats the run with a variant of its failure.
    """

    def __init__(
        self, run: Run, known: Collection[str], rerun: Callable[[Variant | None], Run]
    ) -> None:
        trial = self.trial = run.trial
        assert trial.reference is not None
        assert trial.application is not None
        assert trial.point is not None
        assert trial.target_event is not None
        self.reference: Trial = trial.reference
        self.application: Application = trial.application
        self.point: Point = trial.point
        self.event: Event = trial.target_event
        self.fault, self.place = self.point.failure.name, self.point.place
        self.name = name_of(trial.target_message)
        self.raised, self.caller_error = run.raised, run.caller_error
        self.has_timed_out, self.is_command = run.has_timed_out, run.is_command
        self._known, self._rerun, self._output = known, rerun, run.output
        self.extra_backlog: Counter[str] = trial.end.backlog - self.reference.end.backlog

    @property
    def is_unpublished(self) -> bool:
        """Whether the fault discarded a publish, and the application did not repeat it."""
        stored, expected = self.trial.publishes.counts(), self.reference.publishes.counts()
        return self.fault in {"lose-publish", "nack"} and stored[self.place] < expected[self.place]

    @property
    def retried(self) -> dict[Message, str]:
        """The redelivered messages that the client may have been handling at the fault."""
        traffic, inputs = self.trial.traffic, self.trial.inputs
        again = traffic.repeated | traffic.requeued
        if not inputs:  # a consumer may publish on a connection of its own
            return again
        return {message: place for message, place in again.items() if message in inputs}

    @property
    def settled_input(self) -> Input | None:
        """The input that a consumer had settled before it made the publish that is missing."""
        return self.trial.traffic.settled_inputs.get(self.place) if self.is_unpublished else None

    @property
    def duplicates(self) -> dict[Message, str]:
        """The messages that the fault has repeated, unless the test was waiting for something."""
        traffic = self.trial.traffic
        is_timeout = isinstance(self.raised, TimeoutError) and not isinstance(
            self.raised, NotSettled
        )
        is_more = traffic.repeats.total() > self.reference.traffic.repeats.total()
        return traffic.repeated if is_more and not is_timeout else {}

    @property
    def is_celery_task(self) -> bool:
        """Whether the message of the fault, or one that its client holds, is a Celery task."""
        return any("task" in it.headers for it in [self.trial.target_message, *self.trial.inputs])

    def passes_without_flag(self) -> bool:
        """Return whether the test passes if the withheld message is not marked as redelivered."""
        again = self._rerun(Variant.WITHOUT_FLAG)
        return again.trial.target is not None and not again.failed

    def is_reported_in_result(self) -> bool:
        """Return whether the test fails elsewhere, or not at all, if the loss is silent."""
        if self.is_command and not (self.has_timed_out or self.trial.inputs):
            # The lines that differ between two runs with the same fault, such as times, are noise.
            runs = self._rerun(None), self._rerun(Variant.SILENT_LOSS)
            repeated, silent = (_output_lines(each.output) for each in runs)
            return not runs[1].failed or not _output_lines(self._output) & repeated <= silent
        if self.has_timed_out or self.raised is None:
            return False
        again = self._rerun(Variant.SILENT_LOSS)
        return again.trial.target is not None and _lines_of(again.raised) != _lines_of(self.raised)

    def is_due_to_early_ack(self) -> bool:
        """Return whether a crash fails the test because of an ack that had taken effect."""
        if self.fault == CRASH_IN_JOB:
            return not self.trial.has_extra_deliveries()
        if self.fault == "crash-before-ack":  # an earlier message may have lost its work
            return self.point.number > 1 and EARLY_ACK in self._known
        if self.fault != "crash-after-ack":
            return False
        # A crash also repeats the other messages that the consumer was working on.
        return not self.duplicates or not self._rerun(Variant.LOST_ACK).failed

    def has_new_error(self, text: str) -> bool:
        """Return whether the broker sent an error with this text more often than usual."""
        own, usual = (
            sum(text in it.text for it in each.end.errors) for each in (self.trial, self.reference)
        )
        return own > usual

    def of_consumer(
        self, name: str, place: str, text: str, message: Message | None = None
    ) -> Cause:
        """Return a cause that is in the consumer of a place."""
        return Cause(
            name, place, text, message, self.reference.traffic.consumer_sites.get(place, "")
        )
