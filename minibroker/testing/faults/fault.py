"""A fault: a trigger and the actions that run when it fires."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from ...clock import Duration, parse_duration
from ...common.advice import caller_location
from ...errors import AMQPError, ChannelException, ConnectionException, ConnectionForced
from ...model.broker_model import BrokerModel
from ...model.connection import Connection
from ..watching.client_errors import ERROR_CLASSES
from .case import CRASHED, DEFAULT_REPLY_TEXT, KINDS, Action, Case, ConfirmOutcome, Kind
from .faulty_socket import ClientSockets, abort_connection
from .reconnects import Reconnects
from .trigger import Trigger
from .when_idle import WhenIdleFaults

ERRORS_BY_SCOPE = {
    what: {each.reply_code: each for each in ERROR_CLASSES if issubclass(each, base)}
    for what, base in (("connection", ConnectionException), ("channel", ChannelException))
}
"""The exception classes that close a "connection" or a "channel", by reply code."""


@dataclass(slots=True, eq=False)
class StandingFault:
    """A fault without a trigger, from `Faults.block` or `Faults.refuse_logins`. Thread-safe."""

    _unused_text: str
    _tools: FaultTools
    line: tuple[str, int]
    """The file name and line number where the fault was created."""

    def optional(self) -> None:
        """Allow the fault to affect no client, which otherwise fails the test."""
        with self._tools.model.lock:
            self._tools.awaited.pop(self, None)


@dataclass(slots=True, eq=False)
class LoginRefusal(StandingFault):
    """A pending `Faults.refuse_logins` request."""

    user: object
    """The filter for the user name."""
    remaining: int | None
    """The number of logins still to reject, or `None` for all."""


class BrokerCalls(NamedTuple):
    """The operations that faults invoke, and that higher layers implement."""

    kill_nowait: Callable[[bool], None]
    restart: Callable[[], None]
    patch_acks: Callable[[], None]


@dataclass(slots=True, eq=False)
class FaultTools:
    """The objects through which the faults of one broker act. Use them with its lock held."""

    model: BrokerModel
    calls: BrokerCalls
    clients: ClientSockets
    reconnects: Reconnects
    when_idle: WhenIdleFaults
    block: Callable[[Duration], None]
    awaited: dict[Fault | StandingFault, None]
    caller: int | None = None
    """The value of `Faults.caller`."""

    def drop_connections(self, connections: Iterable[Connection], text: str) -> None:
        """Abort connections, and expect their consumers to return."""
        for each in self.model.stop_deliveries(list(connections)):
            self.reconnects.add(each.channels)
            abort_connection(each, text)


def check_kill(model: BrokerModel, keep: bool) -> None:
    """Raise ValueError for `keep=False` on a broker with a data directory."""
    if model.journal is not None and not keep:
        raise ValueError(
            "kill(keep=False) is not supported with a data directory (data=...): close the "
            "broker and create a new one with an empty directory"
        )


def error_for_code(scope: str, code: int, text: str = "") -> AMQPError:
    """Return the error that closes a "connection" or "channel" (`scope`) with a reply code.

    Raises:
        ValueError: The code does not close that scope.
    """
    classes = ERRORS_BY_SCOPE[scope]
    if code in classes:
        return classes[code](text or DEFAULT_REPLY_TEXT)
    known = ", ".join(f"{each} {classes[each].reply_name}" for each in sorted(classes))
    for other, kinds in ERRORS_BY_SCOPE.items():
        if code in kinds:
            raise ValueError(
                f"{code} {kinds[code].reply_name} closes a {other}, not a {scope}: use "
                f"close_{other}({code}), or one of {known}"
            )
    raise ValueError(f"{code!r} is not a reply code that closes a {scope}; use one of {known}")


def _lose_confirm(case: Case) -> None:
    """Suppress the confirm, unless another action has already decided its outcome."""
    case.confirm_outcome = case.confirm_outcome or ConfirmOutcome.LOST


def _drop(case: Case) -> None:
    case.dropped = True


def _lose_publish(case: Case) -> None:
    case.dropped, case.confirm_outcome = True, ConfirmOutcome.LOST


def _withhold_delivery(case: Case) -> None:
    case.dropped = case.dropped or case.kind == "delivery"


LOSE_PUBLISH = Action("lose_publish()", _lose_publish)
"""The action for the publishes that follow a lost one on its connection."""


def _closing_action(text: str, after_event: Callable[[Case], None]) -> Action:
    """Return an action that closes a channel or connection before a confirm can be sent."""
    return Action(text, _lose_confirm, after_event, closes=True)


def _confirm_action(text: str, before_event: Callable[[Case], None]) -> Action:
    """Return an action that only applies to channels in confirm mode."""
    return Action(
        text,
        before_event,
        applies=lambda case: case.channel is not None and case.channel._confirm_mode,
        precondition="publisher confirms to be enabled on the channel",
    )


CONNECTION_KINDS: tuple[Kind, ...] = ("publish", "delivery", "ack", "get", "declare", "connect")
"""The kinds of event at which a connection can be closed."""
CHANNEL_KINDS = CONNECTION_KINDS[:-1]


class Fault:
    """A trigger together with the actions that run when it fires. Thread-safe.

    Create one with `Faults.after`, `Faults.on` or `Faults.randomly`. Every method returns the
    fault, so calls can be chained: `faults.after(publish=3).lose_confirm().abort()`. If an action
    does not apply to the trigger's kind of event, its method raises `ValueError` and adds nothing.

    When a fault closes a connection or channel at a publish, it does so before the confirm is sent.
    The message is in its queues, but the publisher does not learn that. At a delivery, the
    consumer's handler receives the message first, and its ack is lost.

    Args:
        trigger: Selects the events at which the fault fires.
        tools: The objects that the fault's actions use.
    """

    def __init__(self, trigger: Trigger, tools: FaultTools) -> None:
        self.trigger = trigger
        self.actions: list[Action] = []
        self.line = caller_location()
        """The file name and line number where the fault was created."""
        self.raised = ""
        """The `repr` of an exception from a `call` callback that could not reach the test."""
        self._tools = tools

    def times(self, count: int) -> Fault:
        """Fire a fixed number of times, and then no more.

        With `after(publish=3)`, `times(2)` fires at the third and fourth publish.

        Args:
            count: The number of times to fire.

        Returns:
            This fault.

        Raises:
            ValueError: `count` is less than 1.
        """
        if count < 1:
            raise ValueError(f"times({count}): the count must be at least 1")
        with self._tools.model.lock:
            self.trigger.remaining = count
            self.trigger.every = self.trigger.every or 1
        return self

    def optional(self) -> Fault:
        """Allow the fault never to fire, which otherwise fails the test.

        Returns:
            This fault.
        """
        with self._tools.model.lock:
            self._tools.awaited.pop(self, None)
        return self

    # -- connection and broker failures

    def close_connection(self, code: int = ConnectionForced.reply_code, text: str = "") -> Fault:
        """Close the client's connection with an error.

        Args:
            code: The AMQP reply code. The default is 320 CONNECTION_FORCED.
            text: The reply text that the client receives.

        Returns:
            This fault.

        Raises:
            ValueError: `code` is not a connection error, or the trigger is a requeue.
        """
        error_for_code("connection", code, text)

        def after_event(case: Case) -> None:
            self._tools.reconnects.add(case.connection.channels)
            case.error = error_for_code("connection", code, text)

        return self._add_action(
            _closing_action(f"close_connection({code})", after_event), CONNECTION_KINDS
        )

    def close_channel(self, code: int, text: str = "") -> Fault:
        """Close the client's channel with an error.

        Args:
            code: The AMQP reply code, such as 406.
            text: The reply text that the client receives.

        Returns:
            This fault.

        Raises:
            ValueError: `code` is not a channel error, or the trigger is a requeue or a connect.
        """
        error_for_code("channel", code, text)

        def after_event(case: Case) -> None:
            self._tools.reconnects.add(filter(None, [case.channel]))
            case.error = case.error or error_for_code("channel", code, text)

        return self._add_action(
            _closing_action(f"close_channel({code})", after_event), CHANNEL_KINDS
        )

    def abort(self) -> Fault:
        """Drop the client's socket without a close handshake.

        An in-process connection is closed with an error instead.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is a requeue.
        """

        def after_event(case: Case) -> None:
            self._tools.reconnects.add(case.connection.channels)
            abort_connection(case.connection)
            case.error = ConnectionForced(DEFAULT_REPLY_TEXT)

        return self._add_action(_closing_action("abort()", after_event), CONNECTION_KINDS)

    def half_open(self) -> Fault:
        """Stop reading from and writing to the client's socket, but leave it open.

        Data that was already written still arrives. If the connection uses heartbeats, the broker
        misses them once its clock advances.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is a requeue. Also raised when the fault fires on an in-process
                connection, which has no socket.
        """

        def after_event(case: Case) -> None:
            self._tools.clients.freeze(case.connection)
            self._tools.reconnects.add(case.connection.channels)

        return self._add_action(Action("half_open()", after=after_event), CONNECTION_KINDS)

    def kill(self, keep: bool = True) -> Fault:
        """Kill the broker, like `TestBroker.kill`. Call `TestBroker.restart` to start it again.

        If the broker has a data directory, non-durable state remains visible until the restart.

        Args:
            keep: Whether durable state survives.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is a requeue, or `keep` is false and the broker has a data
                directory.
        """
        check_kill(self._tools.model, keep)

        def after_event(case: Case) -> None:
            self._tools.calls.kill_nowait(keep)
            case.error = ConnectionForced(DEFAULT_REPLY_TEXT)

        text = "kill()" if keep else "kill(keep=False)"
        return self._add_action(_closing_action(text, after_event), CONNECTION_KINDS)

    def restart(self) -> Fault:
        """Restart the broker, like `TestBroker.restart`, once the clients are idle.

        A publisher first receives its confirm. A delivery is not sent, so its message is still in
        the broker at the restart, unless the consumer uses auto-ack.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is a requeue.
        """
        return self._restart_with(self._tools.calls.restart)

    def _restart_with(self, restart: Callable[[], None]) -> Fault:
        action = Action("restart()", _withhold_delivery, later=lambda _: restart())
        return self._add_action(action, CONNECTION_KINDS)

    def _lose_publish_in(self, outage: Callable[[], None]) -> Fault:
        """Discard a publish, and start an outage before the publisher can connect again."""
        action = Action("outage()", later=lambda _: outage())
        return self._add_action(action, ("publish",)).lose_publish()

    def crash_consumer(self) -> Fault:
        """Crash a consumer of `broker_consumer` or `broker_process` at its ack, and restart it.

        The ack takes effect; add `lose_ack()` for a crash just before the ack. A process receives
        SIGKILL, with all of its children. In a thread, the code after the ack call does not run:
        the function is ended by a subclass of `SystemExit`, or cancelled if it is a coroutine, and
        `stop` is not called.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is not an ack.
        """
        self._tools.calls.patch_acks()
        action = Action(
            "crash_consumer()",
            after=self._crash,
            applies=lambda case: self._tools.clients.owner_of(case.connection) is not None,
            precondition="a consumer that broker_consumer or broker.consumers() runs",
        )
        return self._add_action(action, ("ack",))

    def _crash(self, case: Case) -> None:
        model, owner_of = self._tools.model, self._tools.clients.owner_of
        with model.lock:
            if (owner := owner_of(case.connection)) is not None:
                owner.crash()
                own = (each for each in model.connections() if owner_of(each) is owner)
                self._tools.drop_connections(own, CRASHED)

    def _crash_later(self, delay: float, only_children: bool) -> Fault:
        """Kill a consumer's processes, some seconds after a delivery to it."""

        def kill_children(case: Case) -> None:
            if (process := self._tools.clients.origins[case.connection].process) is not None:
                process._kill_children()

        text, later = (
            ("crash_children()", kill_children) if only_children else ("crash()", self._crash)
        )
        return self._add_action(Action(text, later=later, delay=delay), ("delivery",))

    def block(self, duration: Duration) -> Fault:
        """Block all publishers for a time; see `Faults.block`.

        Args:
            duration: How long to block on the broker's clock, such as `"5s"`.

        Returns:
            This fault.

        Raises:
            ValueError: `duration` is invalid.
        """
        parse_duration(duration)
        action = Action(f"block({duration!r})", after=lambda _: self._tools.block(duration))
        return self._add_action(action, KINDS)

    # -- publishes

    def nack(self) -> Fault:
        """Discard the published message, and nack it if its publisher receives confirms.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is not a publish.
        """

        def before_event(case: Case) -> None:
            case.dropped, case.confirm_outcome = True, ConfirmOutcome.NACKED

        return self._add_action(Action("nack()", before_event), ("publish",))

    def drop_message(self) -> Fault:
        """Discard the published message, but confirm it anyway.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is not a publish.
        """
        return self._add_action(Action("drop_message()", _drop), ("publish",))

    def lose_publish(self) -> Fault:
        """Discard the published message without a confirm, and then drop the connection.

        The connection is dropped once the clients are idle. Until then, its acks still take effect,
        and its other publishes are lost too. A transaction is rolled back at once, and an
        in-process `Connection` with default settings raises at once.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is not a publish.
        """

        def after_event(case: Case) -> None:
            is_commit = case.channel is not None and case.channel._transaction is not None
            if is_commit or case.raises_without_confirms:
                self._drop_connection(case)
                case.error = ConnectionForced(DEFAULT_REPLY_TEXT)

        action = Action("lose_publish()", _lose_publish, after_event, later=self._drop_connection)
        return self._add_action(action, ("publish",))

    def _drop_connection(self, case: Case) -> None:
        with self._tools.model.lock:
            self._tools.drop_connections([case.connection], DEFAULT_REPLY_TEXT)

    def lose_confirm(self) -> Fault:
        """Enqueue the published message, but never confirm it.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is not a publish.
        """

        def before_event(case: Case) -> None:
            case.confirm_outcome = ConfirmOutcome.LOST

        return self._add_action(_confirm_action("lose_confirm()", before_event), ("publish",))

    def delay_confirm(self, duration: Duration | None = None) -> Fault:
        """Enqueue the published message, but delay its confirm.

        Args:
            duration: The delay on the broker's clock, such as `"5s"`. `None` holds the confirm
                until `Faults.release` is called.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is not a publish, or `duration` is invalid.
        """
        delay = None if duration is None else parse_duration(duration)

        def before_event(case: Case) -> None:
            case.confirm_outcome, case.delay = ConfirmOutcome.DELAYED, delay

        shown = "" if duration is None else repr(duration)
        return self._add_action(
            _confirm_action(f"delay_confirm({shown})", before_event), ("publish",)
        )

    # -- deliveries

    def deliver_twice(self) -> Fault:
        """Duplicate the message.

        At a publish, the message is enqueued twice, as if the publisher had retried unnecessarily.
        At a delivery, the message is redelivered after it has been acked, as if the ack had been
        lost. An auto-ack delivery is put into its queue again.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is neither a publish nor a delivery.
        """

        def before_event(case: Case) -> None:
            case.duplicate = True

        # A duplicate is not duplicated again.
        action = Action("deliver_twice()", before_event, applies=lambda case: not case.is_duplicate)
        return self._add_action(action, ("publish", "delivery"))

    def lose_delivery(self) -> Fault:
        """Drop the connection while the delivery is on its way to the consumer.

        The message is redelivered, unless the consumer uses auto-ack.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is not a delivery.
        """
        action = Action("lose_delivery()", _drop, later=self._drop_connection)
        return self._add_action(action, ("delivery",))

    def lose_ack(self) -> Fault:
        """Ignore the ack, so that the delivery stays unacked until its channel closes.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is not an ack.
        """
        return self._add_action(Action("lose_ack()", _drop), ("ack",))

    def out_of_order(self, seed: int = 0) -> Fault:
        """Change the order of requeued messages.

        Messages that are requeued together are shuffled. A single message is placed behind the next
        ready message.

        Args:
            seed: The seed for shuffling.

        Returns:
            This fault.

        Raises:
            ValueError: The trigger is not a requeue, or the broker has a data directory.
        """
        if self._tools.model.journal is not None:
            raise ValueError(
                "out_of_order() is not supported with a data directory (data=...), because "
                "storage identifies each message by its position in the queue: use an "
                "in-memory broker"
            )
        generator = random.Random(seed)

        def before_event(case: Case) -> None:
            case.shuffle = lambda count: _shuffled_order(count, generator)

        return self._add_action(Action("out_of_order()", before_event), ("requeue",))

    # -- callbacks

    def call(self, function: Callable[[Case], object]) -> Fault:
        """Call a function each time the fault fires.

        The function runs with the broker's lock held, possibly in a server thread, so it must not
        block. If it raises in a server thread, the test fails.

        Args:
            function: Receives a `Case` with the attributes `kind`, `connection`, `message` and
                `queues`.

        Returns:
            This fault.
        """

        def after_event(case: Case) -> None:
            before, self._tools.caller = self._tools.caller, threading.get_ident()
            try:
                function(case)
            except Exception as error:
                if not (isinstance(error, AMQPError) or case.connection._is_local):
                    self.raised = repr(error)  # the server would only log it
                    self._tools.awaited[self] = None
                raise
            finally:
                self._tools.caller = before

        name = getattr(function, "__name__", repr(function))
        return self._add_action(Action(f"call({name})", after=after_event), KINDS)

    def _add_action(self, action: Action, kinds: tuple[Kind, ...]) -> Fault:
        kind = self.trigger.kind
        if kind not in kinds:
            raise ValueError(
                f"{action.text} does not apply to {kind} events, only to: {', '.join(kinds)}"
            )
        if action.later is not None:
            self._tools.when_idle.prepare()
        with self._tools.model.lock:
            self.actions.append(action)
        return self

    def __str__(self) -> str:
        return ".".join(["faults", self.trigger.text, *(action.text for action in self.actions)])

    def __repr__(self) -> str:
        actions = ".".join(action.text for action in self.actions) or "no actions"
        return f"<Fault at {self.trigger.kind} {self.trigger.first}: {actions}>"


def _shuffled_order(count: int, generator: random.Random) -> list[int]:
    """Return a permutation of `range(count)` that is not the identity, if one exists."""
    usual = list(range(count))
    order = usual.copy()
    while count > 1 and order == usual:
        generator.shuffle(order)
    return order
