"""Observes one run of a test, and injects the failure of one point."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial

from ...common.real_time import monotonic
from ...model.message import Message
from ...model.queues import BaseQueue
from ...model.queues.entry import ExtendedEntry
from ...model.queues.listing import ready_entries
from ...processes.group import Command
from ..faults.case import Case
from ..faults.fault import Fault
from ..faults.reconnects import is_temporary
from ..faults.trigger import Filters, Trigger
from ..kit_broker import TestBroker
from ..patches.origins import HandedOffWork, Origin
from ..processes.supervised import ApplicationProcess
from ..watching import SentError
from ..watching.messages import DeadMessage, MessageView, PublishedMessage, original_of
from .application import Application, RestartLosses
from .control import Control
from .failures import OUTAGE, Event, Jobs, Point
from .first_publishes import FirstPublishes
from .options import Options
from .places import Places
from .publishes import Publishes
from .returning import Missing, Returning
from .traffic import Input, Traffic

type Killable = set[tuple[str, str]]
"""The commands that have recovered from a crash, each with a queue that it consumes from."""


class Variant(Enum):
    """A change to a failure, which shows whether a test fails for the suspected reason."""

    WITHOUT_FLAG = auto()
    """The withheld message does not get the redelivered flag."""
    SILENT_LOSS = auto()
    """The discarded message is confirmed, so its publisher has nothing to report."""
    LOST_ACK = auto()
    """The ack before a crash does not take effect."""


@dataclass(slots=True)
class EndState:
    """The state of the broker when the test function has returned and the recovery is over."""

    consumer_counts: Counter[str] = field(default_factory=Counter)
    missing: list[Missing] = field(default_factory=list)
    backlog: Counter[str] = field(default_factory=Counter)
    parked: Counter[str] = field(default_factory=Counter)
    """The part of `backlog` that consumers hold on purpose, such as tasks with a countdown."""
    outputs: dict[Command, str] = field(default_factory=dict)
    """Each application's output since the fault, or all of it without a fault."""
    test_output: str = ""
    """The output of a test command, or the logs and errors that pytest has captured."""
    exit_statuses: list[int | None] = field(default_factory=list)
    """For each application process, its status if it has exited by itself."""
    exited: list[ApplicationProcess] = field(default_factory=list)
    """The processes that have exited after the fault, and not as they do without it."""
    had_backlog: bool = False
    """Whether the consumers had more messages left than usual when the test function ended."""
    seconds: float = 0.0
    """The duration of the test function; after a fault, since the broker was available again."""
    was_unpublished: bool = False
    """Whether the discarded publish had not been repeated when the test function ended."""
    was_unfinished: bool = False
    """Whether a message was still waiting to be handled again when the test function ended."""
    had_pending_duplicate: bool = False
    """Whether the fault repeats a message, whose copy had not been settled by that time."""
    inspected: set[str] = field(default_factory=set)
    """The places that the test has queried through the kit."""
    errors: list[SentError] = field(default_factory=list)
    rejected: list[DeadMessage] = field(default_factory=list)
    has_delayed_message: bool = False
    has_own_faults: bool = False
    kills_processes: bool = False
    """Whether a process will be killed instead of being stopped gracefully."""


class _AtTarget(Trigger):
    """A trigger that fires at the event which its trial has selected."""

    is_explored = True

    def __init__(self, trial: Trial, point: Point) -> None:
        super().__init__(point.failure.kind, Filters(), remaining=1, text=f"explore({point})")
        self._trial, self._point = trial, point

    @property
    def is_due(self) -> bool:
        return self._trial._counts[self.kind, self._point.place] + 1 >= self._point.number

    def hits(self, case: Case) -> bool:
        if case is self._trial.target:
            self.remaining = 0
        return case is self._trial.target


class Trial:
    """One run of a test: without a fault, with the failure of `point`, or with a `control`.

    Args:
        options: The settings for the test.
        point: The failure to inject.
        reference: The run without a fault, unless this is such a run.
    """

    def __init__(
        self, options: Options, point: Point | None = None, reference: Trial | None = None
    ) -> None:
        self.options, self.point, self.reference = options, point, reference
        self.variant: Variant | None = None
        self.control: Control | None = None
        self.kill_delay: float = 0.0
        """For a failure that interrupts a job, the seconds after the delivery."""
        self.killable: Killable | None = None
        """The processes that need no graceful stop, or `None` if all get one; see `stopping`."""
        self.applications: dict[TestBroker, Application] = {}
        self._undo: list[Callable[[], object]] = []
        self._fault_counts: dict[TestBroker, int] = {}
        self.application: Application | None = None
        """The application on the first broker that it used during the test function."""
        self.is_active = self._has_begun = False
        self.events: list[Event] = []
        self.test_events = 0
        """The number of publishes, deliveries and acks on the test's own connections."""
        self._counts: Counter[tuple[str, str]] = Counter()
        self.places: Places = Places(None if reference is None else reference.places)
        self.publishes, self.traffic = Publishes(self.places), Traffic()
        self._jobs, self.first_publishes = Jobs(), FirstPublishes(())
        self.target: Case | None = None
        """The event at which the failure was injected."""
        self.target_event: Event | None = None
        self.start_time = self.target_time = 0.0
        self.output_sizes: dict[Command, int] = {}
        """The size of each application's output at the fault."""
        self.has_withheld_message = False
        """Whether the message of a delivery that the fault withheld has arrived since."""
        self.temporary_queues: list[BaseQueue] = []
        """The temporary queues that the application consumed from at the fault."""
        self.inputs: dict[Message, str] = {}
        """The deliveries that the client held at the fault, with their places."""
        self.emptied: set[Message] = set()
        """The messages that consumers had not settled when the test emptied the broker."""
        self.handoffs: HandedOffWork | None = None
        self.unrelated: Container[object] = ()
        """The threads and child processes that cannot belong to the application."""
        self.reconnected: set[Origin] = set()
        """The origins of the connections that were opened after the fault."""
        self._has_disrupted = False
        """Whether a restart or an outage has taken effect."""
        self.losses = RestartLosses()
        self.returning: Returning | None = None
        self._earlier_errors: list[SentError] = []
        self.is_finishing = False
        """Whether the test function has ended, and `ending` is waiting with its own timeouts."""
        self.is_interrupted = False
        """Whether the run was ended early, so that nothing is waited for any more."""
        self.end = EndState()

    # -- brokers

    def attach(self, broker: TestBroker) -> Application:
        """Start observing a broker, and prepare the fault."""
        faults = broker.faults

        def watch(case: Case) -> None:
            self._on_event(application, case)

        with faults.lock:
            application = self.applications[broker] = Application(broker, self.options, self.places)
            if self.reference is not None and self.reference.application is not None:
                application.reply_places |= self.reference.application.reply_places
            self._fault_counts[broker] = faults.count
            self._earlier_errors += _errors_of(application)
            faults._watchers.append(watch)
            self._undo.append(lambda: faults._watchers.remove(watch))
            faults._before_emptying = partial(self._note_emptied, application)
            self._undo.append(partial(setattr, faults, "_before_emptying", lambda: None))
            if self.point is not None and not self.starts_with_outage:
                fault = Fault(_AtTarget(self, self.point), faults._tools)
                if self.variant is Variant.SILENT_LOSS:
                    fault.drop_message()
                else:
                    self.point.failure.add_actions(fault, self)
                if self.variant is Variant.LOST_ACK:
                    fault.lose_ack()
                waiting = faults.at[fault.trigger.kind]
                waiting.append(fault)
                self._undo.append(lambda: waiting.remove(fault) if fault in waiting else None)
        return application

    def detach(self) -> None:
        """Stop observing the brokers."""
        self._jobs.close()
        while self._undo:
            self._undo.pop()()
        if (self.target or self.control) and self.application is not None:
            broker = self.application.broker
            broker.faults._when_idle.wait()
            with broker._model.lock:
                self.stop_waiting()
                broker.recorder.is_hidden = None
                broker.faults._forget(self.application.vhost)

    def stop_waiting(self) -> None:
        """End the downtime and the kit's waits for a recovery. Call with the broker's lock held."""
        assert self.application is not None
        faults = self.application.broker.faults
        faults.reconnects.watch, faults.clients.supervisor.restarts_consumers = None, False
        faults.reconnects.clear()
        faults._downtime.end()

    # -- the test function

    def begin(self) -> None:
        """Start counting events, because the fixtures are set up and the test function starts."""
        for broker, before in list(self._fault_counts.items()):
            broker._activity.read_pending()
            self._fault_counts[broker] = min(before, broker.faults.count)  # `empty` resets it
        self.first_publishes = FirstPublishes(self.applications.values())
        self.is_active = self._has_begun = True
        self.start_time = monotonic()

    def deactivate(self) -> None:
        """Stop counting events, because the test function has ended."""
        for broker, before in self._fault_counts.items():
            self.end.has_own_faults |= bool(broker.faults.awaited or broker.faults.count > before)
        self.is_active = False

    def _note_emptied(self, application: Application) -> None:
        if self.is_active and self.reference is not None:
            with application.broker._model.lock:
                self.emptied.update(application.messages_in(self.reference.traffic.consumer_sites))

    def new_errors(self) -> list[SentError]:
        """Return the errors that the broker has sent during this run."""
        sent = [] if self.application is None else _errors_of(self.application)
        return [each for each in sent if each not in self._earlier_errors]

    # -- events; called with the broker's lock held

    def _on_event(self, application: Application, case: Case) -> None:
        is_elsewhere = application.vhost not in {None, case.connection.vhost.name}
        if case.kind == "connect" and self.target is not None:
            self.reconnected.add(application.origin_of(case.connection))
        if case.kind in {"connect", "requeue"}:
            return
        is_own = application.owns(case.connection)
        self.test_events += self.is_active and not is_own and case.kind != "declare"
        if is_elsewhere:
            return
        if case.kind == "declare":
            self._on_declare(application, case)
            return
        assert case.message is not None
        if reply_to := case.message.properties.reply_to:
            application.reply_addresses.add(reply_to)
            if case.kind == "publish":
                self.traffic.caller_site = application.origin_of(case.connection).site
        if self.application is None and self.is_active and is_own:
            self.application = application
        if self.application in {None, application}:
            self._on_message_event(application, case, is_own)

    def _on_declare(self, application: Application, case: Case) -> None:
        vhost = case.connection.vhost
        if not case.queues:
            self.places.of("exchange", case.exchange)
        elif case.queues[0] in vhost.queues:  # direct reply-to has no queue
            renamed = self.returning.renamed_place() if self.returning else None
            self.places.of_queue(vhost.queues[case.queues[0]], renamed)
        if not case.passive and application.is_explored(case.connection):
            kind, name = ("queue", case.queues[0]) if case.queues else ("exchange", case.exchange)
            application.declared.add((vhost.name, kind, name))

    def _on_message_event(self, application: Application, case: Case, is_own: bool) -> None:
        assert case.message is not None
        known = case.connection.vhost.queues
        queues = [known[name] for name in case.queues if name in known]
        place = self.places.of_route(case.exchange, queues)
        addresses = case.exchange, case.routing_key, *case.queues
        if (
            not application.reply_addresses.isdisjoint(addresses)
            and not case.message.properties.reply_to
        ):
            application.reply_places.add(place)
        if case.kind == "publish":
            self._on_publish(case, place, queues, is_own)
        elif case.kind != "ack":
            self._on_delivery(application, case, place, is_own)
        if is_own and (self.is_active or not self._has_begun):
            self._on_own_event(application, case, place, queues)

    def _on_own_event(
        self, application: Application, case: Case, place: str, queues: list[BaseQueue]
    ) -> None:
        application.used.add(case.connection)
        number = self.is_active and self._counts[case.kind, place] + 1
        self._counts[case.kind, place] += self.is_active and case.count
        event = application.describe_event(case, place, number)
        self._note_order(application, case, event)
        if self.control is not None:
            is_consumed = case.kind in {"delivery", "get"} and place == self.control.place
            if is_consumed and not (event.is_spared or self.is_interrupted):
                self.control.discard(application.broker, case)
        elif self.point is None:
            event.stays_queued = not all(map(application.consumes, queues))
            self.events.append(event)
            self._jobs.add(case, event, application.origin_of(case.connection).process)
            self.first_publishes.add(application, case, event)
        elif self.target is None and self._is_target(event, self.point):
            self._on_target(application, case, event)

    def _is_target(self, event: Event, point: Point) -> bool:
        is_similar = (event.kind, event.place) == (point.failure.kind, point.place)
        is_allowed = not (event.is_excluded or event.outlives_test or self.starts_with_outage)
        return is_similar and is_allowed and self._counts[event.kind, event.place] >= point.number

    def _note_order(self, application: Application, case: Case, event: Event) -> None:
        """Detect a consumer that publishes while it holds no unacked delivery."""
        consumer = application.consumer_of(case.connection)
        if case.kind in {"delivery", "get"} and not (event.is_excluded or event.is_rpc):
            self.traffic.add_input(consumer, Input(event.place, event.auto_ack))
        is_output = case.kind == "publish" and self.target is None
        if is_output and not any(application.deliveries_of(consumer)):
            self.traffic.add_output(consumer, event.place)

    def _on_publish(self, case: Case, place: str, queues: list[BaseQueue], is_own: bool) -> None:
        reference = None if self.target is None else self.reference
        places = [self.places.of_queue(each) for each in queues]
        route = self.places.of("exchange", case.exchange), self.places.of_key(case.routing_key)
        self.traffic.add_route(*route, places, reference.traffic if reference else None)
        usual = reference.publishes if reference else None
        is_duplicate = is_own and self.publishes.add(case, place, usual)
        if not is_duplicate:
            self.traffic.entered.update(places)
        elif reference is not None and not self.options.exactly_once:
            # The application must cope with the copy in its own queues, and in its delay queues.
            case.bypassed = frozenset(
                queue.name
                for queue, each in zip(queues, places, strict=True)
                if each not in reference.traffic.consumer_sites
                and queue.settings.dead_letter_exchange is None
                and queue.part.role != "results"  # the copy replaces the first result
            )

    def _on_delivery(self, application: Application, case: Case, place: str, is_own: bool) -> None:
        assert case.entry is not None
        assert case.channel is not None
        message, traffic = original_of(case.entry), self.traffic
        earlier = traffic.add_delivery(place, message, case.channel)
        if not is_own:
            return
        traffic.consumer_sites[place] = application.origin_of(case.connection).site
        target = self.target
        if self.returning is not None and target and case.connection is not target.connection:
            self.returning.served.add(place)
        elif target and target.kind == "ack":  # the ack has made room for it
            self.inputs[message] = place
        if (
            target
            and target.kind == "delivery"
            and earlier is target.channel
            and message is self.target_message
        ):
            self.has_withheld_message = True
        elif self.is_active and (earlier is not None or message in self.publishes.duplicates):
            traffic.add_repeat(place, message, earlier is not None and not earlier.closed)

    def _on_target(self, application: Application, case: Case, event: Event) -> None:
        assert self.reference is not None
        self.target, self.target_event, self.target_time = case, event, monotonic()
        self.output_sizes = {it._command: it._command.size() for it in application.processes()}
        consumed = (each.queue for each in application.consumers())
        self.temporary_queues = list(filter(is_temporary, consumed))
        held = application.deliveries_of(application.consumer_of(case.connection))
        self.inputs = {original_of(each): self.places.find(each.queue) for each in held}
        owner = application.origin_of(case.connection).supervised
        self.handoffs = None if owner is None else owner.handoffs
        end = self.reference.end
        self.returning = Returning(application, end.consumer_counts, end.backlog)
        is_dropped = not (self.variant or self.starts_with_outage)
        if is_dropped and self.point is not None and self.point.failure.disconnects:
            self.returning.dropped.add(case.connection)
        application.broker.recorder.is_hidden = self._is_hidden
        application.broker.faults.clients.supervisor.restarts_consumers = self.options.supervised

    @property
    def starts_with_outage(self) -> bool:
        """Whether the failure precedes its publish, instead of being triggered by it."""
        return self.point is not None and self.point.failure.name == OUTAGE and not self.variant

    @property
    def has_fired(self) -> bool:
        """Whether the failure has taken effect. Its event may occur without that."""
        if self.target is None or self.point is None or self.application is None:
            return False
        if self.starts_with_outage:
            last_refusal = self.application.broker.faults._downtime.last_refusal
            return self._has_disrupted or last_refusal >= self.target_time
        return self._has_disrupted if self.point.failure.is_restart else bool(self.target.actions)

    @property
    def target_message(self) -> Message:
        """The message of the event at which the failure was injected, as it was published."""
        case = self.target
        assert case is not None
        assert case.message is not None
        return case.message if case.entry is None else original_of(case.entry)

    def has_extra_deliveries(self) -> bool:
        """Return whether the fault's queue has had more deliveries than without the fault."""
        assert self.reference is not None
        assert self.point is not None
        key = "delivery", self.point.place
        return self._counts[key] > self.reference._counts[key]

    def has_extra_timer(self) -> bool:
        """Return whether a message was delayed at the end, unlike in the run without the fault."""
        assert self.reference is not None
        return self.end.has_delayed_message and not self.reference.end.has_delayed_message

    def is_unpublished(self) -> bool:
        """Return whether the fault discarded a publish, and the application has not repeated it."""
        assert self.reference is not None
        assert self.point is not None
        stored, expected = (
            it.publishes.counts()[self.point.place] for it in (self, self.reference)
        )
        failure = self.point.failure
        return (failure.name in {"lose-publish", "nack"} or failure.is_outage) and stored < expected

    def is_duplicate(self, view: MessageView) -> bool:
        """Return whether a message is a copy that the fault explains, or its dead letter."""
        assert self.application is not None
        trail = self.application.broker.recorder.find_trail(view.message)
        return (view.message if trail is None else trail.root.message) in self.publishes.duplicates

    def _is_hidden(self, view: MessageView) -> bool:
        if isinstance(view, PublishedMessage) and self.publishes.is_lost(view.message):
            return True
        return not self.options.exactly_once and self.is_duplicate(view)

    def _cut_off(self, delay: float = 0.0) -> None:
        assert self.application is not None
        assert self.target_event is not None
        assert self.returning is not None
        with self.application.broker._model.lock:
            dropped = self.application.cut_off(self.target_event.party, delay)
            self.returning.dropped.update(dropped)
            self._has_disrupted = bool(dropped)

    def _restart(self) -> None:
        application, target = self.application, self.target
        assert application is not None
        with application.broker._model.lock:
            if self.returning is not None:
                self.returning.dropped.update(application.connections())
            self._has_disrupted = True
            is_clean = self.point is None or self.point.is_clean_restart
            self.losses = application.restart(self.publishes.cases, is_clean)
            self.publishes.lost.update(self.losses.messages)
            if (
                self.variant is Variant.WITHOUT_FLAG
                and target is not None
                and target.entry is not None
            ):
                for entry in ready_entries(target.entry.queue):
                    if isinstance(entry, ExtendedEntry):
                        entry.redelivered = False


def _errors_of(application: Application) -> list[SentError]:
    errors = application.broker.recorder.errors
    return [each for vhost in application.vhosts() for each in errors.for_vhost(vhost.name)]
