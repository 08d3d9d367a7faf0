"""The result of a run, and the facts about a failed run for `verdict` and `diagnosis`."""

from __future__ import annotations

import re
import traceback
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, NamedTuple

from ...model.message import Message
from ...model.queues import BaseQueue
from ..formatting import truncated_repr
from ..libraries import Role, role_of
from ..settling.settler import NotSettled
from ..watching.messages import DeadMessage, MessageView
from .application import Application, Lost
from .ending import looping_message
from .failures import CRASH_CHILDREN, CRASH_IN_JOB, Event, Point
from .returning import Missing
from .traffic import Input
from .trial import Trial, Variant
from .verdict import Facts

EARLY_ACK = "ack before the work"
REPORT_TIMEOUT = 1.5
"""The extra seconds in which a test fails if its publisher has reported an error to it."""
ASGI_ARGUMENTS = frozenset({"scope", "receive", "send"})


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


class Stacks(NamedTuple):
    """The stacks of the threads and tasks that run the code of the test or the application."""

    text: str = ""
    innermost: tuple[str, ...] = ()
    """For each stack, one line about the innermost frame of that code."""


@dataclass(slots=True)
class Run:
    """The result of running a test once."""

    trial: Trial
    failures: list[str] = field(default_factory=list)
    """A short description of each phase of the test that failed."""
    raised: BaseException | None = None
    """The exception of the first phase that failed, if any."""
    caller_error: CallerError | None = None
    stacks: Stacks = field(default_factory=Stacks)
    """The stacks at the moment when the run was interrupted, if it was."""
    has_timed_out: bool = False
    has_failed_in_teardown: bool = False
    """Whether the first failure has occurred after the test function."""
    reports: list[Any] = field(default_factory=list)
    is_command: bool = False
    """Whether the test is another program, whose exceptions and stacks are unknown."""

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


def _output_lines(trial: Trial) -> set[str]:
    output = trial.end.test_output
    return set(re.sub(r"\d+\.\d+", "", output).splitlines())  # durations may coincide


class Evidence:
    """A run that has failed after its fault.

    Args:
        run: The run.
        known: The causes that earlier runs of the test have shown.
        rerun: Repeats the run with a variant of its failure.
    """

    def __init__(
        self, run: Run, known: Collection[Cause], rerun: Callable[[Variant | None], Run]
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
        self.known, self._rerun = known, rerun
        self.extra_backlog: Counter[str] = trial.end.backlog - self.reference.end.backlog
        self.is_unpublished = trial.is_unpublished()

    # -- the facts for the verdict

    def facts(self) -> Facts:
        """Return the observations that decide whether the failure is a problem."""
        end, failure = self.trial.end, self.point.failure
        is_only_missing = bool(end.missing) and not (end.exited or self.missing_topology)
        has_published_late = end.was_unpublished and not self.is_unpublished
        has_caught_up = self._consumed.isdisjoint(self.extra_backlog)
        return Facts(
            cannot_restart=is_only_missing and all(map(self._cannot_restart, end.missing)),
            is_down=any([end.missing, end.exited, self.missing_topology, self.looping]),
            has_timed_out=self.has_timed_out,
            has_silent_loss=self._has_silent_loss(),
            has_rpc_error=self.event.is_rpc and self.caller_error is not None,
            has_connection_error=(
                self.caller_error is CallerError.CONNECTION and not failure.is_crash
            ),
            finished_after_test=(end.had_backlog or has_published_late) and has_caught_up,
            awaits_timer=self._awaits_timer(),
            noticed_failed_publish=self._noticed_failed_publish,
        )

    @property
    def _consumed(self) -> set[str]:
        return set(self.reference.traffic.consumer_sites)

    def _cannot_restart(self, missing: Missing) -> bool:
        origin = self.application.origin_of(missing.consumer.channel.connection)
        if self.point.failure.is_crash:
            return origin.process is None
        has_exited = missing.error is not None
        return self.trial.options.supervised and has_exited and origin.supervised is None

    def _awaits_timer(self) -> bool:
        """Return whether a message is delayed, and no other is waiting for a consumer."""
        has_timer = self.trial.has_extra_timer()
        parked = self.trial.end.parked - self.reference.end.parked
        return bool(has_timer or parked) and self._consumed.isdisjoint(self.extra_backlog - parked)

    def _noticed_failed_publish(self) -> bool:
        """Return whether a publisher reported a missing confirm in its result, as with HTTP 503."""
        is_unconfirmed = self.is_unpublished or self.fault == "lose-confirm"
        is_repeated = self.duplicates or self.trial.publishes.duplicates
        if not is_unconfirmed or is_repeated or self.trial.inputs:
            return False
        if self.is_unpublished and not self.is_command and self._has_waited_in_vain():
            return False
        silent = self._rerun(Variant.SILENT_LOSS)
        if not silent.trial.has_fired:
            return False
        if not self.is_command:
            return _lines_of(silent.raised) != _lines_of(self.raised)
        # The lines that differ between two runs with the same fault, such as times, are noise.
        stable = _output_lines(self.trial) & _output_lines(self._rerun(None).trial)
        return not silent.failed or not stable <= _output_lines(silent.trial)

    def _has_waited_in_vain(self) -> bool:
        """Return whether the test fails only after a long wait, as for a spool to be emptied."""
        limit = self.reference.end.seconds + REPORT_TIMEOUT
        # The second run rules out a stall of the machine.
        return self.trial.end.seconds > limit and self._rerun(None).trial.end.seconds > limit

    @property
    def missing_topology(self) -> Lost | None:
        """A queue or an exchange that a client did not find after the restart."""
        lost = self.trial.losses.topology
        return next((it for it in lost if self.has_new_error(f"no {it.kind} '{it.name}'")), None)

    @property
    def looping(self) -> Message | None:
        """An unfinished message at which a consumer has lost its channel again and again."""
        trial = self.trial
        message = looping_message(trial, 2) if self.has_timed_out else looping_message(trial)
        return message if message and self.extra_backlog[trial.traffic.repeated[message]] else None

    # -- lost messages

    def _has_silent_loss(self) -> bool:
        losses = self.trial.losses
        lost = [it.place for it in losses.topology if it.had_messages or self.missed_queues(it)]
        return bool(
            self.needed_places.intersection([*lost, *losses.messages.values()])
            or self.is_lost_without_confirms
            or self.event.auto_ack
            or (self.settled_input is not None and self.settled_input.auto_ack)
            or self.rejected
            or self.lost_temporary_queue
            or self.is_lost_with_child
            or self.has_discarded_work()
        )

    @property
    def needed_places(self) -> set[str]:
        """The places whose messages a client or the test reads in the reference run."""
        read = {*+self.reference.traffic.sent, *self.reference.end.inspected}
        return read | {exchange for exchange, queue in self.trial.traffic.missed if queue in read}

    def missed_queues(self, lost: Lost) -> list[str]:
        """Return the queues that a message did not reach, because of a lost queue or exchange."""
        return [it[1] for it in self.trial.traffic.missed if it[lost.kind == "queue"] == lost.place]

    @property
    def is_lost_without_confirms(self) -> bool:
        """Whether the fault discarded a publish whose publisher had no way to notice that."""
        event = self.event
        is_answered = event.has_confirms or event.raises_without_confirms or event.in_transaction
        return self.is_unpublished and not (is_answered or self.trial.starts_with_outage)

    @property
    def rejected(self) -> DeadMessage | None:
        """A message that a consumer rejected because of the fault, and not as a duplicate."""
        rejected = self.trial.end.rejected
        if len(rejected) <= len(self.reference.end.rejected):
            return None
        return None if rejected[-1].message in self.trial.traffic.repeated else rejected[-1]

    @property
    def lost_temporary_queue(self) -> BaseQueue | None:
        """An exclusive or auto-delete queue whose deletion has lost a message."""
        trial, traffic = self.trial, self.trial.traffic
        for queue in trial.temporary_queues:
            place = trial.places.of_queue(queue)
            is_withheld = self.event.kind == "delivery" and self.place == place
            unsent = traffic.entered[place] - traffic.sent[place] - trial.end.backlog[place]
            unsent -= self.is_unpublished and self.place == place
            # The messages that the client held cannot be redelivered.
            unsent += any(
                it == place for m, it in trial.inputs.items() if m is not trial.target_message
            )
            has_lost = is_withheld or unsent > 0 or any(it[1] == place for it in traffic.missed)
            if has_lost and queue.deleted and not trial.options.excludes_queue(queue.name):
                return queue
        return None

    @property
    def is_lost_with_child(self) -> bool:
        """Whether a job was settled although its child process had been killed."""
        is_kept = self.trial.has_extra_deliveries() or self.extra_backlog[self.place]
        return self.fault == CRASH_CHILDREN and not is_kept

    def has_discarded_work(self) -> bool:
        """Return whether a crash ended the thread or task of a message that was already acked."""
        handoffs = self.trial.handoffs
        return bool(handoffs and handoffs.discarded) and self.is_due_to_early_ack()

    # -- further evidence for the diagnosis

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
        missing = self.reference.publishes.counts() - self.trial.publishes.counts()
        is_missing = self.is_unpublished or (self.fault == "lose-confirm" and self.place in missing)
        return self.trial.traffic.settled_inputs.get(self.place) if is_missing else None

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
    def is_disconnected(self) -> bool:
        """Whether a part of the application has lost a connection, and has not opened another."""
        trial, origin_of = self.trial, self.application.origin_of
        lost = map(origin_of, trial.returning.dropped if trial.returning else ())
        return not {each.party for each in lost} <= {each.party for each in trial.reconnected}

    @property
    def has_refused_first_connection(self) -> bool:
        """Whether an outage has started before the application had any connection."""
        returning = self.trial.returning
        return self.trial.starts_with_outage and returning is not None and not returning.dropped

    @property
    def is_from_asgi(self) -> bool:
        """Whether the test's exception has passed through an ASGI application."""
        frames = traceback.walk_tb(None if self.raised is None else self.raised.__traceback__)
        return any(ASGI_ARGUMENTS.issubset(each.f_code.co_varnames) for each, _ in frames)

    @property
    def is_celery_task(self) -> bool:
        """Whether the message of the fault, or one that its client holds, is a Celery task."""
        return any("task" in it.headers for it in [self.trial.target_message, *self.trial.inputs])

    def passes_without_flag(self) -> bool:
        """Return whether the test passes if the withheld message is not marked as redelivered."""
        again = self._rerun(Variant.WITHOUT_FLAG)
        return again.trial.has_fired and not again.failed

    def is_due_to_early_ack(self) -> bool:
        """Return whether a crash fails the test because of an ack that had taken effect."""
        is_known = any((it.name, it.subject) == (EARLY_ACK, self.place) for it in self.known)
        if self.fault == CRASH_IN_JOB or (self.fault == CRASH_CHILDREN and is_known):
            return not self.trial.has_extra_deliveries()
        if self.fault == "crash-before-ack":  # an earlier message may have lost its work
            return self.point.number > 1 and is_known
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
