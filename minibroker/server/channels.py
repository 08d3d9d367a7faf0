"""Channels, and the methods of AMQP 0-9-1 on them: answers and errors.

`amqp` and `native` add the bytes. What most methods do is the model's; acks and those in `HANDLERS`
have a part in the server, too: messages, consumers, and what comes before an answer.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Any

from ..errors import AMQPError, ChannelException, ChannelInvalid, CommandInvalid, NotAllowed
from ..events import Blocked, Cancelled, ChannelClosed, Confirmed, Returned
from ..model.channel import Channel
from ..model.commits import Committed
from ..model.message import Message
from ..model.method_table import METHODS, call
from ..model.queues import Entry
from ..wire.amqp import spec
from ..wire.amqp.frames import method_frame
from ..wire.amqp.spec import MethodRecord
from ..wire.properties import Properties
from .confirms import Confirms
from .protocol import CLOSING, OPEN, ServerConnection
from .sasl import LoginRefused

if TYPE_CHECKING:
    from .amqp.deliveries import Deliveries
    from .native.deliveries import NativeDeliveries

OPEN_CHANNEL, CLOSE, CLOSE_OK = (20, 10), (20, 40), (20, 41)
CLOSING_IDS = {(10, 50), (10, 51)}
REMEMBERED = 1000
"""Encodings of one kind that a connection remembers at one time."""
SHORT = 256
"""Bytes of encoded properties up to which they are worth remembering."""
ABSOLUTE_MAX = 512 << 20
"""Bytes of a body above which nothing of it is read (RabbitMQ documentation, "Limits")."""
FEW = 4
"""Acks that are as quick one by one."""


class PropertiesMemo:
    """Decodes the properties of one connection's publishes, those that repeat only once."""

    __slots__ = ("_decode", "known")

    def __init__(self, decode: Callable[[bytes], Properties]) -> None:
        self._decode = decode
        self.known: dict[bytes, Properties] = {}

    def get(self, data: bytes) -> Properties:
        """The properties of bytes. Raises what decoding raises."""
        found = self.known.get(data)
        if found is not None and found.checked:
            return found
        properties = self._decode(data)
        if len(data) <= SHORT:
            # The first message has taken its headers along. These stay here, to be copied.
            properties.reused = found is not None
            if len(self.known) >= REMEMBERED:
                self.known.clear()
            self.known[data] = properties
        return properties


class MethodConnection(ServerConnection):
    """A connection whose client asks by methods. Thread-safe as far as the broker's lock goes."""

    deliveries: Deliveries | NativeDeliveries
    """What turns messages into frames."""

    def begin(self) -> None:
        """Start without channels, and with AMQP 0-9-1's encoding of methods."""
        self.capabilities: frozenset[str] = frozenset()
        """What the client says that it understands."""
        self.channels: dict[int, Any] = {}
        """`ServerChannel`s, of the kind that the protocol makes."""
        self.method_frame = method_frame
        """How a method is encoded: AMQP 0-8 has its own way."""

    # -- what a protocol says

    def handshake_method(self, method: MethodRecord) -> bool:
        """A method for the connection, while it is not open; whether it may come."""
        return False

    @abstractmethod
    def new_channel(self, number: int, model: Channel) -> ServerChannel:
        """The server's side of a channel."""

    # -- in

    def dispatch(
        self, number: int, ids: tuple[int, int], decode: Callable[[], MethodRecord]
    ) -> None:
        """A method came, of these ids; `decode` makes it, or raises AMQPError."""
        if self.state is CLOSING and ids not in CLOSING_IDS:
            return
        channel = self.channels.get(number)
        if channel is not None and channel.model.closed:
            self.drain()  # the broker may have closed it just now
        if channel is not None and channel.closing:
            self._close_method(channel, ids)
            return
        try:
            if channel is not None and channel.content is not None:
                ids = (60, 40)
                raise channel.content.unexpected()
            method = decode()
            if channel is not None:
                channel.method(method)
            elif number == 0:
                self._connection_method(method)
            else:
                self._open_channel(number, method)
        except AMQPError as error:
            self.refused(channel, error, *ids)

    def refused(
        self, channel: ServerChannel | None, error: AMQPError, class_id: int, method_id: int
    ) -> None:
        """A method was refused: its channel ends, or the connection."""
        if channel is not None and channel.model.closed:
            self.drain()
            if channel.closing:
                return  # the broker closed it just now: what comes for it is ignored (22)
        if channel is not None and isinstance(error, ChannelException):
            self.outlet.told(
                "channel closed", channel=channel.number, reason=error.log_text, user=self.user
            )
            self.drain()
            channel.model.close()
            channel.ended(error, class_id, method_id)
        else:
            self.fail(error, class_id, method_id)

    # -- methods of the connection, and of channels that are not open

    def _connection_method(self, method: MethodRecord) -> None:
        if isinstance(method, spec.ConnectionClose):
            self.close_model()
            self.send(0, spec.ConnectionCloseOk())
            self.part("closed by the client")
        elif self.state is CLOSING:
            self.hang_up("")  # connection.close-ok
        elif self.state is OPEN and isinstance(method, spec.ConnectionUpdateSecret):
            assert self.model is not None
            self.broker.refresh(self.model)
            self.send(0, spec.ConnectionUpdateSecretOk())
        elif not self.handshake_method(method):
            raise ChannelInvalid(f"unexpected method in connection state {self.state.value}")

    def _open_channel(self, number: int, method: MethodRecord) -> None:
        if self.model is None or self.state is not OPEN:
            raise ChannelInvalid(f"unexpected method in connection state {self.state.value}")
        if not isinstance(method, spec.ChannelOpen):
            raise ChannelInvalid("expected 'channel.open'")
        if len(self.channels) >= self.channel_max:
            self.fail(
                NotAllowed(
                    f"number of channels opened ({len(self.channels)}) has reached the negotiated "
                    f"channel_max ({self.channel_max})"
                )
            )
            return
        self.channels[number] = self.new_channel(number, self.model.channel(number))
        self.send(number, spec.ChannelOpenOk())

    def _close_method(self, channel: ServerChannel, ids: tuple[int, int]) -> None:
        if ids == CLOSE_OK:
            del self.channels[channel.number]
        elif ids == CLOSE:  # both close: the answer to ours is still to come
            self.send(channel.number, spec.ChannelCloseOk())
        elif ids == OPEN_CHANNEL:
            self.fail(ChannelInvalid("second 'channel.open' seen"), *ids)

    def logs_in(self, mechanism: str, response: bytes) -> bool:
        """Whether it may. A refusal is said to who understands it, silence for the others (10)."""
        try:
            self.log_in(mechanism, response)
        except LoginRefused as error:
            if "authentication_failure_close" in self.capabilities:
                self.fail(error)
            else:
                self.state = CLOSING
                self.wait_for(self.settings.refusal_delay, "")
            return False
        return True

    # -- out

    def send(self, number: int, method: MethodRecord) -> None:
        """A method for the client."""
        frame = self.method_frame(number, method)
        self.weight += len(frame)
        self.out.append(frame)

    def send_content(self, number: int, method: MethodRecord, message: Message) -> None:
        """A method with a message for the client."""
        self.deliveries.content(number, method, message, self.out)
        self.weight += len(message.body)

    def drain(self) -> None:
        """Turn what lies in the outbox into frames, one after the other."""
        if self.model is None or not self.model.outbox:
            return
        outbox, out, deliver = self.model.outbox, self.out, self.deliveries.deliver
        channels = self.channels
        confirmed: dict[ServerChannel, None] = {}
        while outbox:
            item = outbox.popleft()
            if isinstance(item, Entry):
                try:
                    deliver(item, out)
                except (TypeError, ValueError) as error:
                    self.undeliverable(item, error)
            elif type(item) is not Confirmed:
                self._tell(item)
            elif (channel := channels.get(item.channel.number)) and channel.model is item.channel:
                confirms = channel.confirms
                if item.ok and item.tag == confirms.up_to + 1 and not confirms.early:
                    confirms.up_to += 1  # as `add`, without a call for each message
                    confirms.run += 1
                else:
                    confirms.add(item.tag, item.multiple, item.ok)
                confirmed[channel] = None
        for channel in confirmed:
            for answer in channel.confirms.take():
                self.send(channel.number, answer)

    def undeliverable(self, entry: Entry, error: Exception) -> None:
        """AMQP cannot carry what was published in process, without a log: it is dropped.

        Dead-lettering it could bring it back here without end.
        """
        self.outlet.told("dropped", queue=entry.queue.name, reason=str(error))
        consumer = entry.consumer
        if consumer is not None and not consumer.no_ack:
            consumer.channel.ack(entry.tag)

    def _tell(self, event: object) -> None:
        """Pass an event on. Not `Unblocked`: the gate may have another reason to be shut."""
        if isinstance(event, Returned):
            message = event.message
            route = message.exchange, message.routing_key
            method = spec.BasicReturn(event.reply_code, event.reply_text, *route)
            self.send_content(event.channel.number, method, message)
        elif isinstance(event, Cancelled):
            self.deliveries.forget()
            if "consumer_cancel_notify" in self.capabilities:
                self.send(event.channel.number, spec.BasicCancel(event.consumer_tag, nowait=True))
        elif isinstance(event, Blocked):
            self.tell_blocked()
        elif isinstance(event, ChannelClosed | Committed):
            channel = self.channels.get(event.channel.number)
            if channel is None or channel.model is not event.channel:
                return
            if isinstance(event, ChannelClosed):
                channel.ended(event.error, 0, 0)
            elif event.error is None:
                self.send(channel.number, spec.TxCommitOk())
            else:
                self.refused(channel, event.error, 90, 20)

    def say_blocked(self, words: str) -> bool:
        """Send `connection.blocked`, if the client says that it understands that."""
        if "connection.blocked" not in self.capabilities:
            return False
        self.send(0, spec.ConnectionBlocked(words))
        return True

    def say_unblocked(self) -> None:
        """Send `connection.unblocked`."""
        self.send(0, spec.ConnectionUnblocked())

    def say_closing(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """Send `connection.close`."""
        self.send(0, spec.ConnectionClose(error.reply_code, error.reply_text, class_id, method_id))

    def close_model(self) -> None:
        """Leave the broker, and forget the channels."""
        super().close_model()
        self.channels.clear()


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

    def method(self, method: MethodRecord) -> None:
        """Do what a method asks for, and answer. Raises AMQPError."""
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
            self.connection.drain()  # what was delivered before comes before the answer
            answer = HANDLERS[kind](self, method) if kind in HANDLERS else call(self.model, method)
            if answer is not None:
                self.connection.send(self.number, answer)
        else:
            raise CommandInvalid("unimplemented method")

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

    def ended(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """The model's channel is closed: tell the client why."""
        self.closing = True
        self.content = None
        self.connection.deliveries.forget()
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
    channel.connection.deliveries.forget()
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
    except (TypeError, ValueError) as error:  # as for consumers
        channel.connection.outlet.told("dropped", queue=entry.queue.name, reason=str(error))
        if not method.no_ack:
            channel.model.ack(entry.tag)
        return spec.BasicGetEmpty()
    return None


def _close(channel: ServerChannel, _: spec.ChannelClose) -> MethodRecord:
    del channel.connection.channels[channel.number]
    channel.model.close()
    channel.connection.deliveries.forget()
    return spec.ChannelCloseOk()


def _tx_commit(channel: ServerChannel, _: spec.TxCommit) -> None:
    channel.model.begin_commit(answers=True)
    channel.connection.drain()  # what is returned comes before the answer (66): see `_tell`


HANDLERS: dict[type, Callable[[ServerChannel, Any], MethodRecord | None]] = {
    spec.BasicCancel: _cancel,
    spec.BasicConsume: _consume,
    spec.BasicGet: _get,
    spec.ChannelClose: _close,
    spec.TxCommit: _tx_commit,
}
