"""Observes one run of a test, and injects the failure of one point."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from ...model.message import Message
from ...model.queues import BaseQueue
from ..faults.case import Case
from ..faults.fault import Fault
from ..faults.lost_consumers import is_temporary
from ..faults.trigger import Filters, Trigger
from ..kit_broker import TestBroker
from ..reports import has_pending_deadline
from ..watching.messages import DeadMessage, MessageView, PublishedMessage, original_of
from .application import Application, RestartLosses
from .deliveries import Deliveries
from .failures import Event, Point, place_of, place_of_publish
from .options import Options
from .publishes import Publishes
from .recovery import ConsumerRecovery

POLL_INTERVAL = 0.005


@dataclass(slots=True)
class EndState:
    """The state of the broker when the test function has returned."""

    consumed: set[str] = field(default_factory=set)
    consumer_counts: Counter[str] = field(default_factory=Counter)
    has_unknown_tag: bool = False
    """Whether the broker has closed a channel because of an unknown delivery tag."""
    with_messages: set[str] = field(default_factory=set)
    rejected: list[DeadMessage] = field(default_factory=list)
    has_delayed_message: bool = False
    was_recovering: bool = False
    """Whether the test function ended before the application had recovered from the fault."""
    has_work_left: bool = False
    """Whether the application had not finished a message that it had received."""
    has_own_faults: bool = False


class _AtTarget(Trigger):
    """A trigger that fires at the event which its trial has selected."""

    def __init__(self, trial: Trial, point: Point) -> None:
        super().__init__(point.failure.kind, Filters(), remaining=1, text=f"explore({point})")
        self._trial = trial

    def hits(self, case: Case) -> bool:
        if case is self._trial.target:
            self.remaining = 0
        return case is self._trial.target


class Trial:
    """One run of a test: without a fault, or with the failure of `point`.

    Args:
        options: The settings for the test.
        point: The failure to inject.
        baseline: The run without a fault, if `point` is given.
    """

    def __init__(
        self, options: Options, point: Point | None = None, baseline: Trial | None = None
    ) -> None:
        self.options, self.point, self.baseline = options, point, baseline
        self._applications: dict[TestBroker, Application] = {}
        self._undo: list[Callable[[], object]] = []
        self._fault_counts: dict[TestBroker, int] = {}
        self.application: Application | None = None
        """The application on the first broker that it used during the test function."""
        self._is_active = self._has_begun = False
        self.events: list[Event] = []
        self.test_events = 0
        """The number of publishes, deliveries and acks on the test's own connections."""
        self._counts: Counter[tuple[str, str]] = Counter()
        self.publishes = Publishes()
        self.deliveries = Deliveries()
        self.target: Case | None = None
        """The event at which the failure was injected."""
        self.target_event: Event | None = None
        self.temporary_queues: list[BaseQueue] = []
        """The temporary queues that the application consumed from at the fault."""
        self.losses = RestartLosses()
        self.recovery: ConsumerRecovery | None = None
        self.end = EndState()

    # -- brokers

    def attach(self, broker: TestBroker) -> None:
        """Start observing a broker, and prepare the fault."""
        application = self._applications[broker] = Application(broker, self.options)
        faults = broker.faults
        self._fault_counts[broker] = faults.count

        def watch(case: Case) -> None:
            self._on_event(application, case)

        with faults.lock:
            faults._watchers.append(watch)
            self._undo.append(lambda: faults._watchers.remove(watch))
            if self.point is not None:
                fault = Fault(_AtTarget(self, self.point), faults)
                self.point.failure.add_actions(fault, self._restart)
                waiting = faults.at[fault.trigger.kind]
                waiting.append(fault)
                self._undo.append(lambda: waiting.remove(fault) if fault in waiting else None)

    def restrict(self, broker: TestBroker, vhost: str) -> None:
        """Explore only one virtual host of a broker that other tests share."""
        self._applications[broker].vhost = vhost

    def detach(self) -> None:
        """Stop observing the brokers."""
        while self._undo:
            self._undo.pop()()
        if self.target is not None and self.application is not None:
            broker = self.application.broker
            broker.settler.recovery = broker.recorder.is_hidden = None
            broker.faults._forget(self.application.vhost)

    @property
    def brokers(self) -> list[TestBroker]:
        """The observed brokers."""
        return list(self._applications)

    # -- the test function

    def begin(self) -> None:
        """Start counting events, because the fixtures are set up and the test function starts."""
        for broker in self.brokers:
            broker.settler.read_pending()
        self._is_active = self._has_begun = True

    def finish(self, pause: Callable[[float], object] = time.sleep) -> None:
        """Wait until the fault and the recovery are over, and record the state of the broker."""
        for broker in self.brokers:
            broker.settler.read_pending()
            own = broker.faults.awaited or broker.faults.count > self._fault_counts[broker]
            self.end.has_own_faults |= bool(own)
        self._is_active = False
        if (application := self.application) is None or application.broker.closed:
            return
        broker, recovery = application.broker, self.recovery
        if recovery is not None:
            self.end.was_recovering = broker.settler._is_recovering()
            recovery.forget_stopped()
            while broker.settler._is_recovering():
                pause(POLL_INTERVAL)
        with broker._model.lock:
            broker.faults._restarts_consumers = False
            vhosts = application.vhosts()
            self.end.consumed = set(application.consumed())
            self.end.consumer_counts = application.consumer_counts()
            sent = (each for one in vhosts for each in broker.recorder.errors.for_vhost(one.name))
            self.end.has_unknown_tag = any("unknown delivery tag" in each.text for each in sent)
            self.end.with_messages = application.with_ready_messages()
            held = any(application.owns(each.connection) for each in broker.settler.held())
            self.end.has_work_left = held or bool(self.end.with_messages & self.deliveries.places)
            deaths = [each for vhost in vhosts for each in broker.recorder.dead_letters(vhost.name)]
            self.end.rejected = [
                each
                for each in deaths
                if each.reason == "rejected" and not each.by_worker and not self._is_duplicate(each)
            ]
            self.end.has_delayed_message = any(map(has_pending_deadline, vhosts))

    # -- events; called with the broker's lock held

    def _on_event(self, application: Application, case: Case) -> None:
        if case.kind in {"connect", "requeue"}:
            return
        if case.message is not None and (reply_to := case.message.properties.reply_to):
            application.reply_queues.add(reply_to)
        if not application.owns(case.connection):
            self.test_events += self._is_active and case.kind != "declare"
        elif case.kind == "declare":
            kind, name = ("queue", case.queues[0]) if case.queues else ("exchange", case.exchange)
            if not case.passive:
                application.declared.add((case.connection.vhost.name, kind, name))
        else:
            if self.application is None and self._is_active:
                self.application = application
            if self.application in {None, application}:
                self._on_message_event(application, case)

    def _on_message_event(self, application: Application, case: Case) -> None:
        known = case.connection.vhost.queues
        queues = [known[name] for name in case.queues if name in known]
        place = place_of_publish(case.exchange, queues)
        if case.kind == "publish":
            self._on_publish(case, place, queues)
        elif case.kind != "ack":
            self._on_delivery(case, place)
        if not self._is_active:
            if self.point is None and not self._has_begun:
                self.events.append(_describe(application, self.options, case, place, 0))
            return
        earlier = self._counts[case.kind, place]
        self._counts[case.kind, place] += case.count
        event = _describe(application, self.options, case, place, earlier + 1)
        if self.point is None:
            self.deliveries.note_order(application, case, event)
            event.stays_queued = not all(map(application.consumes, queues))
            self.events.append(event)
        elif (
            self.target is None
            and not event.is_excluded
            and self._is_target(case, place, self.point)
        ):
            self._on_target(application, case, event)

    def _is_target(self, case: Case, place: str, point: Point) -> bool:
        is_similar = (case.kind, place) == (point.failure.kind, point.place)
        return is_similar and self._counts[case.kind, place] >= point.number

    def _on_publish(self, case: Case, place: str, queues: list[BaseQueue]) -> None:
        baseline = None if self.target is None else self.baseline
        is_duplicate = self.publishes.add(
            case, place, None if baseline is None else baseline.publishes
        )
        if is_duplicate and baseline is not None and not self.options.exactly_once:
            # The application must cope with the copy in its own queues, and in its delay queues.
            case.bypassed = frozenset(
                queue.name
                for queue in queues
                if place_of(queue) not in baseline.deliveries.places
                and queue.settings.dead_letter_exchange is None
            )

    def _on_delivery(self, case: Case, place: str) -> None:
        assert case.entry is not None
        message = original_of(case.entry)
        is_known = self.deliveries.add(place, message)
        if self.target is None or self.recovery is None or self.baseline is None:
            return
        if self.target.kind == "delivery" and message is self.target_message:
            self.deliveries.has_withheld_message = True
        elif is_known or message in self.publishes.duplicates:
            self.deliveries.repeated[message] = case.queues[0]
        self.recovery.expect_current_consumers()
        has_returned = case.connection is not self.target.connection
        if has_returned and place in self.baseline.end.with_messages:
            self.recovery.forget_stopped([place])  # the test will stop it with work left

    def _on_target(self, application: Application, case: Case, event: Event) -> None:
        assert self.baseline is not None
        self.target, self.target_event = case, event
        self.temporary_queues = list(filter(is_temporary, application.consumed_queues()))
        broker, timeout = application.broker, self.options.reconnect_timeout
        self.recovery = ConsumerRecovery(application, self.baseline.end.consumed, timeout)
        broker.settler.recovery = self.recovery
        broker.recorder.is_hidden = self._is_hidden
        broker.faults._restarts_consumers = self.options.supervised

    @property
    def target_message(self) -> Message:
        """The message of the event at which the failure was injected, as it was published."""
        case = self.target
        assert case is not None
        assert case.message is not None
        return case.message if case.entry is None else original_of(case.entry)

    def _is_duplicate(self, view: MessageView) -> bool:
        """Return whether a message is a copy that the fault explains, or its dead letter."""
        assert self.application is not None
        trail = self.application.broker.recorder.find_trail(view.message)
        return (view.message if trail is None else trail.root.message) in self.publishes.duplicates

    def _is_hidden(self, view: MessageView) -> bool:
        if isinstance(view, PublishedMessage) and self.publishes.is_lost(view.message):
            return True
        return not self.options.exactly_once and self._is_duplicate(view)

    def _restart(self) -> None:
        assert self.application is not None
        with self.application.broker._model.lock:
            if self.recovery is not None:
                self.recovery.expect_current_consumers()
            self.losses = self.application.restart(self.publishes.cases)
            self.publishes.lost.update(self.losses.messages)


def _describe(
    application: Application, options: Options, case: Case, place: str, number: int
) -> Event:
    channel, entry = case.channel, case.entry
    assert channel is not None
    assert case.message is not None
    names = case.queues or (case.exchange,)
    is_excluded = application.is_excluded(case.connection) or all(
        map(options.excludes_queue, names)
    )
    return Event(
        case.kind,
        place,
        number,
        is_excluded=is_excluded,
        in_fixture=not number,
        is_follow_up="x-original-queue" in case.message.headers or place.startswith("rpc-reply-"),
        has_confirms=channel._confirm_mode,
        in_transaction=channel._transaction is not None,
        auto_ack=entry is not None and channel._unacked.get(entry.tag) is not entry,
        can_crash=application.broker.faults._owner_of(case.connection) is not None,
    )
