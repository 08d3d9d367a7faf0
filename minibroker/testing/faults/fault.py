"""A fault: a trigger and what is done when it is hit."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from ...clock import Duration, parse_duration
from ...common.advice import line_of_caller
from ...errors import AMQPError, ChannelException, ConnectionException, ConnectionForced
from ..watching.client_errors import KINDS_OF_ERRORS
from .case import KINDS, TEXT, Action, Case, ConfirmOutcome, Kind
from .faulty_socket import cut
from .kill import check_kill, die
from .trigger import Trigger

if TYPE_CHECKING:
    from .faults import Faults


ERRORS = {
    what: {each.reply_code: each for each in KINDS_OF_ERRORS if issubclass(each, base)}
    for what, base in (("connection", ConnectionException), ("channel", ChannelException))
}
"""Those that close each of the two, by their reply codes."""


def error_of(what: str, code: int, text: str = "") -> AMQPError:
    """The error that closes a "connection" or a "channel" with this code. Raises ValueError for any
    other one.
    """
    these = ERRORS[what]
    if code in these:
        return these[code](text or TEXT)
    known = ", ".join(f"{each} {these[each].reply_name}" for each in sorted(these))
    for other, kinds in ERRORS.items():
        if code in kinds:
            raise ValueError(
                f"{code} {kinds[code].reply_name} closes a {other}, not a {what}: use "
                f"close_{other}({code}), or one of {known}"
            )
    raise ValueError(f"{code!r} is no reply code that closes a {what}; those are {known}")


def _lose_confirm(case: Case) -> None:
    """A publisher whose channel ends gets no confirm, unless another fault has decided that."""
    case.fate = case.fate or ConfirmOutcome.LOST


def _drop(case: Case) -> None:
    case.dropped = True


def _on_confirm(text: str, early: Callable[[Case], None]) -> Action:
    """An action that does nothing to a publisher who does not wait for confirms."""
    return Action(
        text,
        early,
        applies=lambda case: case.channel is not None and case.channel.confirms,
        needs="its publisher to turn confirms on",
    )


ANY: tuple[Kind, ...] = ("publish", "delivery", "ack", "get", "declare", "connect")
"""What can be answered with the end of a connection."""
ON_A_CHANNEL = ANY[:-1]


class Fault:
    """What happens when its trigger is hit. Thread-safe.

    Each of its methods adds something to do and returns the fault, so that they can be chained:
    `faults.after(publish=3).lose_confirm().abort()`. All raise ValueError for what cannot be at
    such a trigger, and then nothing was added.

    A connection or a channel that is closed at a publish is closed before its confirm: the message
    is in its queues, and its publisher is not told.
    """

    def __init__(self, trigger: Trigger, faults: Faults) -> None:
        self.trigger = trigger
        self.actions: list[Action] = []
        self.line = line_of_caller()
        """Where it was asked for."""
        self.raised = ""
        """What a function of `call` has raised where no test hears of it."""
        self._faults = faults

    def times(self, count: int) -> Fault:
        """Hit so many, one after the other from the first one on, and then none any more."""
        if count < 1:
            raise ValueError(f"times({count}): a fault happens at least once")
        with self._faults.guard:
            self.trigger.left = count
            self.trigger.every = self.trigger.every or 1
        return self

    def optional(self) -> Fault:
        """It is as well if this never happens: a test whose fault does not happen gets a warning
        else, and fails where the kit is strict.
        """
        with self._faults.guard:
            self._faults.awaited.pop(self, None)
        return self

    # -- the end of something

    def close_connection(self, code: int = ConnectionForced.reply_code, text: str = "") -> Fault:
        """Close the connection with a reply code such as 320; `text` is what its client is told."""
        error_of("connection", code, text)

        def late(case: Case) -> None:
            case.error = error_of("connection", code, text)

        return self._do(Action(f"close_connection({code})", _lose_confirm, late), ANY)

    def close_channel(self, code: int, text: str = "") -> Fault:
        """Close the channel with a reply code such as 406; `text` is what its client is told."""
        error_of("channel", code, text)

        def late(case: Case) -> None:
            case.error = case.error or error_of("channel", code, text)

        return self._do(Action(f"close_channel({code})", _lose_confirm, late), ON_A_CHANNEL)

    def abort(self) -> Fault:
        """Cut the socket without a goodbye; a connection within this process is lost as well."""

        def late(case: Case) -> None:
            cut(case.connection)
            case.error = ConnectionForced(TEXT)

        return self._do(Action("abort()", _lose_confirm, late), ANY)

    def half_open(self) -> Fault:
        """From now on nothing is read from the socket and nothing is written to it, but it stays
        open. What it had taken still arrives. With the clock moved on the broker misses heartbeats,
        where its client has some.

        Raises ValueError, when it is hit, for a connection without a socket.
        """
        freeze = self._faults.clients.freeze
        return self._do(Action("half_open()", late=lambda case: freeze(case.connection)), ANY)

    def kill(self, keep: bool = True) -> Fault:
        """Kill the broker, as `TestBroker.kill` does; the test starts it again with `restart`.

        With a log, what is not durable is there until then.
        """
        check_kill(self._faults.broker, keep)

        def late(case: Case) -> None:
            die(self._faults.broker, keep)
            case.error = ConnectionForced(TEXT)

        text = "kill()" if keep else "kill(keep=False)"
        return self._do(Action(text, _lose_confirm, late), ANY)

    def block(self, duration: Duration) -> Fault:
        """Let publishers wait for so long, by the broker's clock; see `Faults.block`."""
        parse_duration(duration)
        action = Action(f"block({duration!r})", late=lambda _: self._faults.block(duration))
        return self._do(action, KINDS)

    # -- publishes

    def nack(self) -> Fault:
        """Put the message into no queue, and nack it where its publisher wants confirms."""

        def early(case: Case) -> None:
            case.dropped, case.fate = True, ConfirmOutcome.NACKED

        return self._do(Action("nack()", early), ("publish",))

    def drop_message(self) -> Fault:
        """Put the message into no queue, and confirm it all the same."""
        return self._do(Action("drop_message()", _drop), ("publish",))

    def lose_confirm(self) -> Fault:
        """Put the message into its queues, and never confirm it."""

        def early(case: Case) -> None:
            case.fate = ConfirmOutcome.LOST

        return self._do(_on_confirm("lose_confirm()", early), ("publish",))

    def delay_confirm(self, duration: Duration | None = None) -> Fault:
        """Confirm the message so much later, by the broker's clock; None: at `Faults.release`."""
        delay = None if duration is None else parse_duration(duration)

        def early(case: Case) -> None:
            case.fate, case.delay = ConfirmOutcome.DELAYED, delay

        shown = "" if duration is None else repr(duration)
        return self._do(_on_confirm(f"delay_confirm({shown})", early), ("publish",))

    # -- deliveries

    def deliver_twice(self) -> Fault:
        """At a publish: put the message into its queues twice, as a publisher does that tries again
        without need. At a delivery: let it come once more, redelivered, when it is acked, as if the
        ack had been lost; one that need not be acked goes into its queue again.
        """

        def early(case: Case) -> None:
            case.twice = True

        # There is no third time.
        action = Action("deliver_twice()", early, applies=lambda case: not case.repeated)
        return self._do(action, ("publish", "delivery"))

    def lose_ack(self) -> Fault:
        """Do not read the ack: the delivery stays unacked until its channel ends."""
        return self._do(Action("lose_ack()", _drop), ("ack",))

    def out_of_order(self, seed: int = 0) -> Fault:
        """Let messages that go back come again in another order: several in one that `seed` says,
        a single one behind the next that is ready.

        Raises ValueError for a broker with a log.
        """
        if self._faults.broker.model.journal is not None:
            raise ValueError(
                "out_of_order() is not possible with a log (data=...), which knows each message by "
                "its place in the queue: use a broker in memory"
            )
        generator = random.Random(seed)

        def early(case: Case) -> None:
            case.shuffle = lambda count: _another_order(count, generator)

        return self._do(Action("out_of_order()", early), ("requeue",))

    # -- anything

    def call(self, function: Callable[[Case], object]) -> Fault:
        """Call a function with what was hit. It runs under the broker's lock, maybe in the thread
        of a server: it must not wait for anything.
        """

        def late(case: Case) -> None:
            before, self._faults.caller = self._faults.caller, threading.get_ident()
            try:
                function(case)
            except Exception as error:
                if not (isinstance(error, AMQPError) or case.connection.is_local):
                    self.raised = repr(error)  # a server only logs it
                    self._faults.awaited[self] = None
                raise
            finally:
                self._faults.caller = before

        name = getattr(function, "__name__", repr(function))
        return self._do(Action(f"call({name})", late=late), KINDS)

    def _do(self, action: Action, kinds: tuple[Kind, ...]) -> Fault:
        kind = self.trigger.kind
        if kind not in kinds:
            raise ValueError(f"{action.text} cannot be at a {kind}, only at a {' or '.join(kinds)}")
        with self._faults.guard:
            self.actions.append(action)
        return self

    def __str__(self) -> str:
        return ".".join(["faults", self.trigger.text, *(action.text for action in self.actions)])

    def __repr__(self) -> str:
        actions = ".".join(action.text for action in self.actions) or "nothing yet"
        return f"<Fault at {self.trigger.kind} {self.trigger.first}: {actions}>"


def _another_order(count: int, generator: random.Random) -> list[int]:
    """The numbers below `count` in an order that is not the usual one, if there is another."""
    usual = list(range(count))
    order = usual.copy()
    while count > 1 and order == usual:
        generator.shuffle(order)
    return order
