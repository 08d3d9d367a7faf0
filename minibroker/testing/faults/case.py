"""A single event that can trigger faults, such as a publish, and the actions applied to it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Literal, cast, get_args

from ...errors import AMQPError, ChannelException
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.message import Message
from ...model.naming import (
    describe_channel,
    describe_connection,
    describe_consumer,
    describe_exchange,
    describe_queues,
)
from ...model.queues import Entry
from ..watching import RecordingObserver

type Kind = Literal["publish", "delivery", "ack", "get", "declare", "requeue", "connect"]
"""The kinds of event that can trigger a fault.

- publish: A message is routed.
- delivery: A message is delivered to a consumer.
- ack: A consumer acks one or several deliveries.
- get: A `basic.get` returns a message.
- declare: A queue or exchange is declared.
- requeue: Messages are requeued.
- connect: A connection is opened.
"""
KINDS: tuple[Kind, ...] = get_args(Kind.__value__)
DEFAULT_REPLY_TEXT = "an injected fault"
"""The reply text that clients receive unless the test specifies another."""
CRASHED = "the consumer was crashed by an injected fault"


class ConfirmOutcome(Enum):
    """The effect of a fault on a publisher confirm."""

    LOST = auto()
    NACKED = auto()
    DELAYED = auto()


@dataclass(slots=True, eq=False)
class Action:
    """One effect of a fault, with hooks that run before and after the triggering event."""

    text: str
    """The call that added the action, such as `close_connection(320)`."""
    before: Callable[[Case], None] | None = None
    after: Callable[[Case], None] | None = None
    applies: Callable[[Case], bool] = lambda _: True
    """Returns whether the action has any effect on a given event."""
    precondition: str = ""
    """A description of the condition that `applies` checks, for the report of an unused fault."""
    closes: bool = False
    """Whether the action closes the client's channel or connection."""
    later: Callable[[Case], None] | None = None
    """A hook that runs without the broker's lock once the clients are idle; see `when_idle`."""
    delay: float | None = None
    """Seconds of real time after which `later` runs instead, even if the clients are busy."""

    @property
    def name(self) -> str:
        """The action's name, without arguments."""
        return self.text.partition("(")[0]


@dataclass(slots=True, eq=False)
class Case:
    """An event that can trigger faults, such as one publish.

    The `before` hooks of its actions set the fields from `dropped` onward (except `is_duplicate`)
    to change the outcome.
    """

    kind: Kind
    connection: Connection
    channel: Channel | None = None
    exchange: str = ""
    routing_key: str = ""
    queues: tuple[str, ...] = ()
    message: Message | None = None
    entry: Entry | None = None
    count: int = 1
    """The number of deliveries that an ack settles."""
    passive: bool = False
    """Whether a declaration only checks that its queue or exchange exists."""
    actions: list[Action] = field(default_factory=list)
    """The actions of all triggered faults, in the order in which they were added."""
    dropped: bool = False
    """Whether the event is suppressed: a publish reaches no queue, a delivery is not sent, or an
    ack is ignored.
    """
    bypassed: frozenset[str] = frozenset()
    """The queues that a published message does not enter, although it is routed to them."""
    is_duplicate: bool = False
    """Whether this delivery is itself a duplicate that `deliver_twice()` created."""
    duplicate: bool = False
    confirm_outcome: ConfirmOutcome | None = None
    """The effect on the publisher confirm. `None` sends it normally."""
    delay: int | None = None
    """The confirm's delay in milliseconds. `None` holds it until it is released."""
    shuffle: Callable[[int], list[int]] | None = None
    """Given a number of requeued messages, returns their new order."""
    error: AMQPError | None = None
    """The error with which to close the client's channel or connection."""

    @property
    def is_lost(self) -> bool:
        """Whether a publish is discarded without a reply."""
        return self.dropped and self.confirm_outcome is ConfirmOutcome.LOST

    @property
    def raises_without_confirms(self) -> bool:
        """Whether this is an in-process publish whose failure raises without confirm mode."""
        return self.channel is not None and self.channel._on_refused is not None

    def prepare(self) -> Case:
        """Run the `before` hooks of the actions, which decide the outcome of the event."""
        for action in self.actions:
            if action.before is not None:
                action.before(self)
        return self

    def finish(self, in_client_call: bool = False) -> None:
        """Run the `after` hooks of the actions, then raise any error that they set.

        A delivery has no client call to raise the error from, unless `in_client_call` is set, so in
        that case the channel or connection is closed directly.
        """
        for action in self.actions:
            if action.after is not None:
                action.after(self)
        error, self.error = self.error, None
        if error is None:
            return
        cast("RecordingObserver", self.connection.vhost.observer).recorder.errors.injected.add(
            error
        )
        if self.kind != "delivery" or in_client_call:
            raise error
        if self.channel is not None and isinstance(error, ChannelException):
            if not self.channel.closed:
                self.channel._close_with_error(error)
        else:
            self.connection.close(error)

    def __str__(self) -> str:
        connection = describe_connection(self.connection)
        by = connection if self.channel is None else describe_channel(self.channel)
        queues = describe_queues(self.queues)
        if self.kind == "publish":
            route = f"{describe_exchange(self.exchange)} with routing key {self.routing_key!r}"
            return f"publish to {route} by {by}"
        if self.kind == "delivery" and self.entry is not None and self.entry.consumer is not None:
            return f"delivery from {queues} to {describe_consumer(self.entry.consumer)}"
        if self.kind == "connect":
            return f"opening of {connection}"
        if self.kind == "declare":
            return f"declaration of {queues or describe_exchange(self.exchange)} by {by}"
        return f"{self.kind} on {queues} by {by}"
