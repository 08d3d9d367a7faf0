"""The failures that exploration injects, and the points in a test at which it injects them."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from ...common.real_time import monotonic
from ...model.queues import Entry
from ..faults.case import Case, Kind
from ..faults.fault import Fault
from ..patches.origins import KIT_THREAD, Party, SupervisedProcess
from ..waiting.activity import matches_any

CRASH_IN_JOB, CRASH_CHILDREN = "crash-in-job", "crash-children"
OUTAGE = "outage"
CONTROL_TRAFFIC = ("*.pidbox", "celeryev", "celeryev.*", "amq.rabbitmq.reply-to*")
CLEAN_RESTART = " It closed the connections with 320, and then refused new ones for a while."
ABRUPT_RESTART = " It dropped the connections, and then refused new ones for a while."
FIRST_CHECK = 0.01
"""Seconds from a delivery to the first check for child processes. The intervals then double."""


def is_control_traffic(name: str) -> bool:
    """Return whether the messages of a queue or an exchange may be lost by design."""
    return matches_any(name, CONTROL_TRAFFIC)


@dataclass(slots=True)
class Event:
    """A publish, delivery or ack of the application."""

    kind: Kind
    place: str
    number: int
    """The position among the events of this kind and place, from 1."""
    site: str = ""
    """The function that has opened the connection."""
    party: Party = ("", False)
    is_excluded: bool = False
    is_control: bool = False
    """Whether the event is excluded because its message may be lost by design."""
    in_fixture: bool = False
    outlives_test: bool = False
    """Whether the connection is older than the run."""
    is_rpc: bool = False
    """Whether the message is a request or a reply."""
    is_follow_up: bool = False
    """Whether this is a retry, dead letter or reply of `Worker`, which takes a nack as final."""
    has_confirms: bool = False
    raises_without_confirms: bool = False
    in_transaction: bool = False
    stays_queued: bool = False
    """Whether a published message enters a queue that the application does not consume."""
    auto_ack: bool = False
    can_crash: bool = False
    """Whether the client is a consumer that the test kit can start again."""
    seconds_from_start: float | None = None
    """For a publish before which an outage can start, the time since that start."""
    follows_start_up: bool = False
    """Whether an outage before this publish would prevent the start of its application instead."""
    job_seconds: float | None = None
    """For a delivery to a process, the time until its ack."""
    has_children: bool = False
    """Whether that process has child processes."""

    @property
    def is_spared(self) -> bool:
        """Whether no fault may be injected at this event."""
        return self.is_excluded or self.in_fixture or self.outlives_test


class Jobs:
    """Measures the jobs of an application's processes, so that a fault can interrupt one.

    It completes the delivery events of a run without a fault. Call with the broker's lock held.
    """

    def __init__(self) -> None:
        self._unacked: dict[Entry, tuple[Event, float]] = {}
        self._first_acks: dict[tuple[SupervisedProcess, str], threading.Event] = {}
        """For each process and place, an event that is set at the first ack."""
        self._with_children: set[tuple[SupervisedProcess, str]] = set()

    def add(self, case: Case, event: Event, process: SupervisedProcess | None) -> None:
        """Record an event on a connection of the application."""
        if process is None or case.entry is None or event.is_excluded:
            return
        key = process, event.place
        if case.kind == "delivery" and not event.auto_ack:
            self._unacked[case.entry] = event, monotonic()
            if key not in self._first_acks:
                self._first_acks[key] = threading.Event()
                threading.Thread(target=self._watch, args=key, name=KIT_THREAD, daemon=True).start()
        elif case.kind == "ack" and case.entry in self._unacked:
            delivery, start = self._unacked.pop(case.entry)
            delivery.job_seconds = monotonic() - start
            if not self._first_acks[key].is_set() and process._may_have_children():
                self._with_children.add(key)
            self._first_acks[key].set()
            delivery.has_children = key in self._with_children

    def _watch(self, process: SupervisedProcess, place: str) -> None:
        """Look for a child process that exists only during the first job."""
        key, interval = (process, place), FIRST_CHECK
        while not (self._first_acks[key].wait(interval) or process.has_ended):
            if process._may_have_children():
                self._with_children.add(key)
                return
            interval *= 2

    def close(self) -> None:
        """End the checks for child processes."""
        for each in list(self._first_acks.values()):
            each.set()


class FailingTrial(Protocol):
    """The members of `Trial` that the actions of a failure use."""

    kill_delay: float

    def _restart(self) -> None: ...

    def _cut_off(self) -> None: ...


class Failure(NamedTuple):
    """A kind of failure that happens in production."""

    name: str
    kind: Kind
    text: str
    """A sentence about the failure, with placeholders for the message and its place."""
    add_actions: Callable[[Fault, FailingTrial], object]
    applies: Callable[[Event], bool] = lambda _: True

    @property
    def is_crash(self) -> bool:
        """Whether the failure kills a consumer."""
        return self.name.startswith("crash")

    @property
    def interrupts_job(self) -> bool:
        """Whether the failure kills processes between a delivery and its ack."""
        return self.is_crash and self.kind == "delivery"

    @property
    def is_restart(self) -> bool:
        """Whether the failure restarts the broker."""
        return self.name.startswith("restart")

    @property
    def is_outage(self) -> bool:
        """Whether the failure makes the broker unreachable for a publisher."""
        return self.name.startswith(OUTAGE)

    @property
    def disconnects(self) -> bool:
        """Whether the failure requires the application to reconnect."""
        return self.name != "nack" and not self.is_crash


FAILURES = (
    Failure(
        "lose-publish",
        "publish",
        "The connection dropped before the broker had stored {message} for {place}.",
        lambda fault, _: fault.lose_publish(),
    ),
    Failure(
        "lose-confirm",
        "publish",
        "The connection dropped after the broker had stored {message} for {place}, but before "
        "its confirm.",
        lambda fault, _: fault.abort(),
        lambda event: event.has_confirms or event.in_transaction,
    ),
    Failure(
        "nack",
        "publish",
        "The broker nacked {message} for {place}.",
        lambda fault, _: fault.nack(),
        lambda event: (
            (event.has_confirms or event.raises_without_confirms) and not event.is_follow_up
        ),
    ),
    Failure(
        OUTAGE,
        "publish",
        "The broker became unreachable for a while before {message} was published to {place}.",
        lambda *_: None,  # no event triggers it; see `outages`
        lambda event: event.seconds_from_start is not None or event.follows_start_up,
    ),
    Failure(
        "outage-in-publish",
        "publish",
        "The broker became unreachable for a while before it had stored {message} for {place}.",
        lambda fault, trial: fault._lose_publish_in(trial._cut_off),
        lambda event: event.has_confirms,
    ),
    Failure(
        "lose-delivery",
        "delivery",
        "The connection dropped while {message} was on its way from {place} to the consumer.",
        lambda fault, _: fault.lose_delivery(),
        lambda event: event.auto_ack,
    ),
    Failure(
        "lose-delivery",
        "get",
        "The connection dropped while {message} was on its way from {place} to the consumer.",
        lambda fault, _: fault.abort(),
        lambda event: event.auto_ack,
    ),
    Failure(
        "lose-ack",
        "ack",
        "The connection dropped before the broker had received the ack of {message} from {place}.",
        lambda fault, _: fault.lose_ack().abort(),
    ),
    Failure(
        "restart-after-publish",
        "publish",
        "The broker restarted after {message} had been published to {place}.",
        lambda fault, trial: fault._restart_with(trial._restart),
        lambda event: event.stays_queued,
    ),
    Failure(
        "restart-before-delivery",
        "delivery",
        "The broker restarted before {message} from {place} had reached the consumer.",
        lambda fault, trial: fault._restart_with(trial._restart),
    ),
    Failure(
        "crash-after-ack",
        "ack",
        "The consumer died just after it had acked {message} from {place}, and was started again.",
        lambda fault, _: fault.crash_consumer(),
    ),
    Failure(
        "crash-before-ack",
        "ack",
        "The consumer died just before it acked {message} from {place}, and was started again.",
        lambda fault, _: fault.lose_ack().crash_consumer(),
    ),
    # Only the application knows when a job starts, but the ack shows when it ends.
    Failure(
        CRASH_IN_JOB,
        "delivery",
        "The consumer died while it was working on {message} from {place}, and was started again.",
        lambda fault, trial: fault._crash_later(trial.kill_delay, only_children=False),
        lambda event: event.job_seconds is not None,
    ),
    Failure(
        CRASH_CHILDREN,
        "delivery",
        "The consumer's child processes were killed while it had {message} from {place}.",
        lambda fault, trial: fault._crash_later(trial.kill_delay, only_children=True),
        lambda event: event.has_children,
    ),
)
"""In the order of exploration. An earlier result can explain a later one."""
FAILURE_NAMES = tuple(dict.fromkeys(each.name for each in FAILURES))


class Point(NamedTuple):
    """A failure at one event.

    Threads interleave differently in each run, so events are counted for each queue separately.
    """

    failure: Failure
    place: str
    number: int
    label: str
    """The form of `place` that is the same in every exploration."""
    job_seconds: float = 0.0

    @property
    def is_clean_restart(self) -> bool:
        """Whether a restart is a shutdown. At the later of similar points, it follows a crash."""
        return self.number == 1

    def describe(self, message: str, place: str) -> str:
        """Return a description of the failure."""
        restart = CLEAN_RESTART if self.is_clean_restart else ABRUPT_RESTART
        text = self.failure.text.format(message=message, place=place)
        return text + restart * self.failure.is_restart

    def __str__(self) -> str:
        return f"{self.failure.name}:{self.label}:{self.number}"
