"""The methods on one channel.

The model implements most of them. Acks and the methods in `HANDLERS` also need server-side work:
sending messages, tracking consumers, or ordering output before a reply.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from ...errors import (
    AMQPError,
    ChannelInvalid,
    CommandInvalid,
    DiscardCounter,
)
from ...model.access import AnswerPending
from ...model.channel import Channel
from ...model.limits import check_size
from ...model.message_size import properties_size
from ...model.method_table import METHODS, NotWritten, call
from ...wire.amqp import spec
from ...wire.amqp.spec import MethodRecord
from ...wire.properties import Properties
from ..confirms import Confirms
from ..incomplete import UNCOUNTED_BYTES

if TYPE_CHECKING:
    from .methods import MethodConnection

SMALL_PROPERTIES = 4096
DECODED_FACTOR = 32
"""Small properties count as this multiple of their encoded size, which avoids measuring them."""
BULK_ACK_THRESHOLD = 4
"""Up to this many acks are as fast one at a time as with `multiple`."""


class ServerChannel:
    """A channel that is open, or that the server has closed and is awaiting `close-ok` for."""

    __slots__ = (
        "closing", "confirms", "connection", "content", "counted", "error_records", "model",
        "number",
    )  # fmt: skip

    def __init__(self, connection: MethodConnection, number: int, model: Channel) -> None:
        self.connection = connection
        self.number = number
        self.model = model
        model.defers_publishes = True
        self.content: Any = None
        """The publish that has not fully arrived, if any."""
        self.counted = 0
        """The bytes that `content` adds to the connection's incomplete messages."""
        self.closing = False
        """Whether the server has sent `channel.close`. Frames are ignored until the
        reply arrives.
        """
        self.error_records: tuple[DiscardCounter, ...] = ()
        """The records of the client's error that has closed the channel."""
        self.confirms = Confirms()

    def method(self, method: MethodRecord) -> None:
        """Execute a method and send its reply. Raises `AMQPError`."""
        kind = type(method)
        if isinstance(method, spec.BasicAck):
            self.model.ack(method.delivery_tag, method.multiple)
        elif isinstance(method, spec.BasicNack):
            self.model.nack(method.delivery_tag, method.multiple, method.requeue)
        elif isinstance(method, spec.BasicReject):
            self.model.reject(method.delivery_tag, method.requeue)
        elif kind is spec.ChannelOpen:
            raise ChannelInvalid("second 'channel.open' seen")
        elif kind in HANDLERS or kind in METHODS:
            self.connection.drain()  # earlier deliveries must precede the reply
            answer = HANDLERS[kind](self, method) if kind in HANDLERS else self._call(method)
            if answer is not None:
                self.connection.send(self.number, answer)
        else:
            raise CommandInvalid("unimplemented method")

    def _call(self, method: MethodRecord) -> MethodRecord | None:
        try:
            return call(self.model, method)
        except NotWritten as error:
            if not self.connection.can_withhold_output:
                raise
            self.connection.awaits_receipt = True
            return error.reply

    def check_body_size(self, exchange: str, key: str, properties: Properties, size: int) -> None:
        """Raise `PreconditionFailed` if a body that the server has not stored is too large."""
        try:
            check_size(size, self.model.max_message_size, self.model.vhost.profile)
        except AMQPError as error:
            self.model._report_refusal(error, exchange, key, properties, size)
            raise

    def count_content(self, exchange: str, key: str, properties: Properties, size: int) -> None:
        """Count a message whose body of `size` bytes is still to come. Raises `AccessRefused`."""
        if size > UNCOUNTED_BYTES:  # a user who may not publish must not raise the alarm either
            try:
                self.model.connection.access.check("write", "exchange", exchange)
            except AMQPError as error:
                self.model._report_refusal(error, exchange, key, properties, size)
                raise
            except AnswerPending as pending:
                count = partial(self.count_content, exchange, key, properties, size)
                pending.retry = lambda _: self.closing or count()
                self.connection.publish_after(self, pending)
                return
        encoded = len(properties.encoded or b"")
        is_small = encoded <= SMALL_PROPERTIES
        self.counted = size + (
            DECODED_FACTOR * encoded if is_small else properties_size(properties)
        )
        self.connection.incomplete.add(self.counted)

    def count_discarded(self) -> None:
        """Count a publish that is ignored because the channel is closing."""
        for record in self.error_records:
            record.discarded += 1

    def end_content(self) -> None:
        """Forget the incomplete publish, because it is now complete or the channel is closing."""
        self.content = None
        self.connection.incomplete.remove(self.counted)
        self.counted = 0

    @property
    def may_finish(self) -> bool:
        """Whether the rest of the current body is exempt from flow control; see `incomplete`."""
        return bool(self.counted and self.connection.incomplete.reserved)

    def ack_range(self, first: int, last: int) -> None:
        """Ack the delivery tags from `first` to `last`.

        Raises `AMQPError` at the first unknown tag.
        """
        model = self.model
        if first == last:
            model.ack(first)
            return
        while first <= last:
            # beyond one batch, queues are updated later
            number = min(last - first + 1, model.vhost.work_batch_size)
            end = first + number - 1
            # Unacked tags are in ascending order. If the lowest `number` of them are exactly this
            # range, one `multiple` ack settles them at a third of the cost.
            run = list(islice(model._unacked, number)) if number > BULK_ACK_THRESHOLD else []
            if len(run) == number and run[0] == first and run[-1] == end:
                model.ack(end, multiple=True)
            else:
                for tag in range(first, end + 1):
                    model.ack(tag)
            first = end + 1

    def send_close(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """Send `channel.close` with the error, after the model channel has been closed."""
        self.closing = True
        self.end_content()
        self.connection.deliveries.clear_cache()
        self.connection.send(
            self.number, spec.ChannelClose(error.reply_code, error.reply_text, class_id, method_id)
        )


def _consume(channel: ServerChannel, method: spec.BasicConsume) -> MethodRecord | None:
    tag = channel.model.consume(
        method.queue,
        tag=method.consumer_tag,
        no_ack=method.no_ack,
        exclusive=method.exclusive,
        arguments=method.arguments,
    )
    return None if method.nowait else spec.BasicConsumeOk(tag)


def _cancel(channel: ServerChannel, method: spec.BasicCancel) -> MethodRecord | None:
    channel.model.cancel(method.consumer_tag)
    channel.connection.deliveries.clear_cache()
    return None if method.nowait else spec.BasicCancelOk(method.consumer_tag)


def _get(channel: ServerChannel, method: spec.BasicGet) -> MethodRecord | None:
    got = channel.model.get(method.queue, method.no_ack)
    if got is None:
        return spec.BasicGetEmpty()
    entry, message = got.entry, got.entry.message
    answer = spec.BasicGetOk(
        entry.tag, entry.redelivered, message.exchange, message.routing_key, got.message_count
    )
    try:
        channel.connection.send_content(channel.number, answer, message)
    except (TypeError, ValueError) as error:  # cannot be encoded; see `undeliverable`
        channel.connection.owner.log("dropped", queue=entry.queue.name, reason=str(error))
        if not method.no_ack:
            channel.model.ack(entry.tag)
        return spec.BasicGetEmpty()
    return None


def _close(channel: ServerChannel, _: spec.ChannelClose) -> None:
    del channel.connection.channels[channel.number]
    channel.model.close()
    channel.connection.deliveries.clear_cache()
    channel.connection.send_channel_close_ok(channel.number)


def _flow(channel: ServerChannel, method: spec.ChannelFlow) -> MethodRecord | None:
    channel.connection.awaits_receipt = True
    return call(channel.model, method)


def _tx_commit(channel: ServerChannel, _: spec.TxCommit) -> None:
    channel.model._begin_commit(send_event=True)
    channel.connection.drain()  # returns precede commit-ok (66); see `_forward_event`


def _job_request(channel: ServerChannel, method: spec.JobsRequest) -> None:
    connection = channel.connection

    def respond(outcome: list[MethodRecord] | AMQPError) -> None:
        if isinstance(outcome, AMQPError):
            connection.handle_error(channel, outcome, *spec.LAYOUTS[type(method)][:2])
            return
        for reply in outcome:
            connection.send(channel.number, reply)

    connection.job_requests.submit(channel.model, method, respond)


HANDLERS: dict[type, Callable[[ServerChannel, Any], MethodRecord | None]] = {
    spec.BasicCancel: _cancel,
    spec.BasicConsume: _consume,
    spec.BasicGet: _get,
    spec.ChannelClose: _close,
    spec.ChannelFlow: _flow,
    spec.JobsRequest: _job_request,
    spec.TxCommit: _tx_commit,
}
