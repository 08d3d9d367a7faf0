"""One event that faults can hit, such as a publish, and what they do to it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Literal, TypeAlias, cast, get_args

from ...errors import AMQPError, ChannelException
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.message import Message
from ...model.naming import (
    exchange_name,
    name_of_channel,
    name_of_connection,
    name_of_consumer,
    queue_names,
)
from ...model.queues import Entry
from ..watching import RecordingWatcher

Kind: TypeAlias = Literal["publish", "delivery", "ack", "get", "declare", "requeue", "connect"]
"""A message that was routed; one that a consumer is handed; an ack of a consumer, whether it is for
one or for many; a `basic.get` that found something; a queue or exchange that was declared; messages
that go back to a queue; a connection that is opened."""
KINDS: tuple[Kind, ...] = get_args(Kind)
TEXT = "a fault of the test"
"""What clients are told where a test does not say anything else."""


class ConfirmOutcome(Enum):
    """What becomes of a confirm."""

    LOST = auto()
    NACKED = auto()
    DELAYED = auto()


@dataclass(slots=True, eq=False)
class Action:
    """Something that a fault does: before the thing that it is at happens, or afterwards."""

    text: str
    """As it was asked for, such as `close_connection(320)`."""
    early: Callable[[Case], None] | None = None
    late: Callable[[Case], None] | None = None
    applies: Callable[[Case], bool] = lambda _: True
    """Whether there is anything to do."""
    needs: str = ""
    """What there has to be for that, in words."""

    @property
    def what(self) -> str:
        """Its name alone."""
        return self.text.partition("(")[0]


@dataclass(slots=True, eq=False)
class Case:
    """One thing that happens. `early` actions set the fields below `repeated`."""

    kind: Kind
    connection: Connection
    channel: Channel | None = None
    exchange: str = ""
    routing_key: str = ""
    queues: tuple[str, ...] = ()
    message: Message | None = None
    entry: Entry | None = None
    actions: list[Action] = field(default_factory=list)
    """Of all the faults that hit it, in the order in which they were asked for."""
    dropped: bool = False
    """Whether it does not happen: a publish that reaches no queue, an ack that nobody reads."""
    repeated: bool = False
    """Whether a delivery is there because the one before was to be delivered twice."""
    twice: bool = False
    fate: ConfirmOutcome | None = None
    """What becomes of the confirm of a publish; None: it is written."""
    delay: int | None = None
    """Milliseconds by which the confirm is late; None: until it is released."""
    shuffle: Callable[[int], list[int]] | None = None
    """In which order so many messages go back."""
    error: AMQPError | None = None
    """What whoever speaks for the client closes the channel or the connection with."""

    def prepare(self) -> Case:
        """Let actions say what becomes of the thing that is about to happen."""
        for action in self.actions:
            if action.early is not None:
                action.early(self)
        return self

    def finish(self) -> None:
        """It has happened: carry out the rest. Raises the error that closes channel or connection.

        While a delivery is taken there is nobody to raise it to: the broker itself closes.
        """
        for action in self.actions:
            if action.late is not None:
                action.late(self)
        error, self.error = self.error, None
        if error is None:
            return
        cast("RecordingWatcher", self.connection.vhost.watcher).recorder.errors.by_test.add(error)
        if self.kind != "delivery":
            raise error
        if self.channel is not None and isinstance(error, ChannelException):
            if not self.channel.closed:
                self.channel.end(error)
        else:
            self.connection.close(error)

    def __str__(self) -> str:
        connection = name_of_connection(self.connection)
        by = connection if self.channel is None else name_of_channel(self.channel)
        queues = queue_names(self.queues)
        if self.kind == "publish":
            route = f"{exchange_name(self.exchange)} with routing key {self.routing_key!r}"
            return f"publish to {route} by {by}"
        if self.kind == "delivery" and self.entry is not None and self.entry.consumer is not None:
            return f"delivery from {queues} to {name_of_consumer(self.entry.consumer)}"
        if self.kind == "connect":
            return f"connect of {connection}"
        if self.kind == "declare":
            return f"declare of {queues or exchange_name(self.exchange)} by {by}"
        return f"{self.kind} of {queues} by {by}"
