"""One channel of a client's connection: its methods, and its end.

What most methods do is the model's; those in `HANDLERS` have a part in the server, too: messages,
consumers, and what comes before an answer.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeAlias

from ..errors import ChannelInvalid, CommandInvalid
from ..model.method_table import METHODS, call
from ..wire.amqp import spec
from .outgoing import Confirms

if TYPE_CHECKING:
    from ..errors import AMQPError
    from ..model.channel import Channel
    from ..wire.amqp.spec import MethodRecord
    from .methods import MethodConnection

ABSOLUTE_MAX = 512 << 20
"""Bytes of a body above which nothing of it is read (RabbitMQ documentation, "Limits")."""
QUIET = {60: {80, 90, 120}}
"""Class basic: ack, reject and nack have no answer that deliveries must come before."""
FEW = 4
"""Acks that are as quick one by one."""
Answer: TypeAlias = spec.MethodRecord | None


class ServerChannel:
    """One open channel, or one that the server has closed and the client not yet."""

    __slots__ = ("closing", "confirms", "connection", "content", "model", "number")

    def __init__(self, connection: MethodConnection, number: int, model: Channel) -> None:
        self.connection = connection
        self.number = number
        self.model = model
        self.content: Any = None
        self.closing = False
        """Whether the server sent `channel.close`: everything is ignored until it is answered."""
        self.confirms = Confirms()

    # -- methods

    def method(self, method: MethodRecord, class_id: int, method_id: int) -> None:
        """Do what a method asks for, and answer. Raises AMQPError."""
        connection = self.connection
        if type(method) is spec.ChannelOpen:
            raise ChannelInvalid("second 'channel.open' seen")
        if type(method) is spec.ChannelClose:
            connection.drain()
            connection.drop_channel(self)
            connection.send(self.number, spec.ChannelCloseOk())
            return
        handler = HANDLERS.get(type(method))
        if handler is None and type(method) not in METHODS:
            raise CommandInvalid("unimplemented method")
        if method_id not in QUIET.get(class_id, ()):
            connection.drain()  # what was delivered before comes before the answer
        answer = call(self.model, method) if handler is None else handler(self, method)
        if answer is not None:
            connection.send(self.number, answer)

    def ack_range(self, first: int, last: int) -> None:
        """Ack all deliveries of a range. Raises AMQPError for the first that is unknown."""
        model = self.model
        while first <= last:
            number = min(last - first + 1, model.vhost.most)  # of more the queues hear later
            end = first + number - 1
            # All unacked tags from the lowest on, in order: if so many of them end there, they
            # are those of the range, and settling them at once costs a third.
            run = list(islice(model.unacked, number)) if number > FEW else []
            if len(run) == number and run[0] == first and run[-1] == end:
                model.ack(end, multiple=True)
            else:
                for tag in range(first, end + 1):
                    model.ack(tag)
            first = end + 1

    # -- the end

    def close(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """Close the channel because of an error, and tell the client."""
        connection = self.connection
        connection.drain()
        self.model.close()
        self.ended(error, class_id, method_id)

    def ended(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """The model's channel is closed: tell the client why."""
        self.closing = True
        self.content = None
        self.connection.deliveries.forget()
        self.connection.send(
            self.number, spec.ChannelClose(error.reply_code, error.reply_text, class_id, method_id)
        )


def _consume(channel: ServerChannel, method: spec.BasicConsume) -> Answer:
    tag = channel.model.consume(
        method.queue,
        tag=method.consumer_tag,
        no_ack=method.no_ack,
        exclusive=method.exclusive,
        arguments=method.arguments,
    )
    return None if method.nowait else spec.BasicConsumeOk(tag)


def _cancel(channel: ServerChannel, method: spec.BasicCancel) -> Answer:
    channel.model.cancel(method.consumer_tag)
    channel.connection.deliveries.forget()
    return None if method.nowait else spec.BasicCancelOk(method.consumer_tag)


def _get(channel: ServerChannel, method: spec.BasicGet) -> Answer:
    got = channel.model.get(method.queue, method.no_ack)
    if got is None:
        return spec.BasicGetEmpty()
    entry, message = got.entry, got.entry.message
    answer = spec.BasicGetOk(
        entry.tag, entry.redelivered, message.exchange, message.routing_key, got.message_count
    )
    try:
        channel.connection.send_content(channel.number, answer, message)
    except (TypeError, ValueError) as error:  # as for consumers, see `outgoing`
        channel.connection.outlet.told("dropped", queue=entry.queue.name, reason=str(error))
        if not method.no_ack:
            channel.model.ack(entry.tag)
        return spec.BasicGetEmpty()
    return None


def _ack(channel: ServerChannel, method: spec.BasicAck) -> Answer:
    channel.model.ack(method.delivery_tag, method.multiple)
    return None


def _nack(channel: ServerChannel, method: spec.BasicNack) -> Answer:
    channel.model.nack(method.delivery_tag, method.multiple, method.requeue)
    return None


def _reject(channel: ServerChannel, method: spec.BasicReject) -> Answer:
    channel.model.reject(method.delivery_tag, method.requeue)
    return None


def _tx_commit(channel: ServerChannel, _: spec.TxCommit) -> Answer:
    channel.model.begin_commit(answers=True)
    channel.connection.drain()  # what is returned comes before the answer (66): see `outgoing`
    return None


HANDLERS: dict[type, Callable[[ServerChannel, Any], Answer]] = {
    spec.BasicAck: _ack,
    spec.BasicCancel: _cancel,
    spec.BasicConsume: _consume,
    spec.BasicGet: _get,
    spec.BasicNack: _nack,
    spec.BasicReject: _reject,
    spec.TxCommit: _tx_commit,
}
