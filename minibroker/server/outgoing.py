"""What lies in the outbox of the model, one after the other, turned into frames.

Many answers to publishes become few. Source: RabbitMQ documentation, "Publisher Confirms"; AMQP's
`multiple` means all tags up to one, so it may be said only when every lower one is answered (65).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ..events import Blocked, Cancelled, ChannelClosed, Confirmed, Returned, Unblocked
from ..model.commits import Committed
from ..model.queues import Entry
from ..wire.amqp.spec import BasicAck, BasicCancel, BasicNack, BasicReturn, TxCommitOk

if TYPE_CHECKING:
    from ..model.connection import Connection
    from .channels import MethodConnection, ServerChannel


class Confirms:
    """The answers of one channel that were not sent yet. Not thread-safe."""

    __slots__ = ("_answers", "early", "run", "up_to")

    def __init__(self) -> None:
        self.up_to = 0
        """All tags up to here are answered."""
        self.run = 0
        """How many of them are acked but not sent."""
        self.early: set[int] = set()
        """Answered tags behind one that is not."""
        self._answers: list[BasicAck | BasicNack] = []

    def add(self, tag: int, multiple: bool, ok: bool) -> None:
        """A publish, or all up to it that are outstanding, is answered."""
        if ok and tag == self.up_to + 1:
            self.up_to = tag
            self.run += 1
            if self.early:
                self._advance()
        elif multiple and ok:
            self.run += tag - self.up_to
            self._reach(tag)
        elif ok:
            self.early.add(tag)
            self._answers.append(BasicAck(tag))
        else:
            self._refuse(tag, multiple)

    def _refuse(self, tag: int, multiple: bool) -> None:
        self._end_run()
        self._answers.append(BasicNack(tag, multiple, requeue=False))
        if multiple:
            self._reach(tag)
        else:
            self.early.add(tag)
            self._advance()

    def _reach(self, tag: int) -> None:
        self.up_to = max(self.up_to, tag)
        self.early = {early for early in self.early if early > tag}
        self._advance()

    def _advance(self) -> None:
        if self.up_to + 1 in self.early:
            self._end_run()  # those behind it were sent already, each by itself
        while self.up_to + 1 in self.early:
            self.up_to += 1
            self.early.discard(self.up_to)

    def _end_run(self) -> None:
        if self.run:
            self._answers.append(BasicAck(self.up_to, multiple=self.run > 1))
            self.run = 0

    def take(self) -> list[BasicAck | BasicNack]:
        """The answers since the last time."""
        self._end_run()
        answers, self._answers = self._answers, []
        return answers


def drain(connection: MethodConnection, model: Connection) -> None:
    """Append everything in the outbox to the connection's output."""
    outbox, out = model.outbox, connection.out
    deliver, channels = connection.deliveries.deliver, connection.channels
    confirmed: dict[ServerChannel, None] = {}
    while outbox:
        item = outbox.popleft()
        if isinstance(item, Entry):
            try:
                deliver(item, out)
            except (TypeError, ValueError) as error:
                undeliverable(connection, item, error)
        elif type(item) is Confirmed:
            channel = channels.get(item.channel.number)
            if channel is None or channel.model is not item.channel:
                continue
            confirms = channel.confirms
            if item.ok and item.tag == confirms.up_to + 1 and not confirms.early:
                confirms.up_to += 1  # as `add`, without a call for each message
                confirms.run += 1
            else:
                confirms.add(item.tag, item.multiple, item.ok)
            confirmed[channel] = None
        else:
            _EVENTS[type(item)](connection, item)
    for channel in confirmed:
        for answer in channel.confirms.take():
            connection.send(channel.number, answer)


def undeliverable(connection: MethodConnection, entry: Entry, error: Exception) -> None:
    """AMQP cannot carry what was published in process, to a broker without a log: it is dropped.

    Dead-lettering it could bring it back here without end.
    """
    connection.outlet.told("dropped", queue=entry.queue.name, reason=str(error))
    consumer = entry.consumer
    if consumer is not None and not consumer.no_ack:
        consumer.channel.ack(entry.tag)


def _returned(connection: MethodConnection, event: Returned) -> None:
    message = event.message
    method = BasicReturn(event.reply_code, event.reply_text, message.exchange, message.routing_key)
    connection.send_content(event.channel.number, method, message)


def _cancelled(connection: MethodConnection, event: Cancelled) -> None:
    connection.deliveries.forget()
    if "consumer_cancel_notify" in connection.capabilities:
        connection.send(event.channel.number, BasicCancel(event.consumer_tag, nowait=True))


def _channel_closed(connection: MethodConnection, event: ChannelClosed) -> None:
    channel = connection.channels.get(event.channel.number)
    if channel is not None and channel.model is event.channel:
        channel.ended(event.error, 0, 0)


def _committed(connection: MethodConnection, event: Committed) -> None:
    channel = connection.channels.get(event.channel.number)
    if channel is None or channel.model is not event.channel:
        return
    if event.error is None:
        connection.send(channel.number, TxCommitOk())
    else:
        connection.refused(channel, event.error, 90, 20)


def _blocked(connection: MethodConnection, _: Blocked) -> None:
    connection.tell_blocked()


def _unblocked(_: MethodConnection, __: Unblocked) -> None:
    """Told when the connection goes on, for the gate may have another reason to be shut."""


_EVENTS: dict[type, Callable[[MethodConnection, Any], None]] = {
    Blocked: _blocked,
    Cancelled: _cancelled,
    ChannelClosed: _channel_closed,
    Committed: _committed,
    Returned: _returned,
    Unblocked: _unblocked,
}
