"""Channels, and the methods of AMQP 0-9-1 on them: answers and errors.

`amqp` and `native` add the bytes. What most methods do is the model's; those in `HANDLERS` have a
part in the server, too: messages, consumers, and what comes before an answer.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeAlias

from ..errors import AMQPError, ChannelException, ChannelInvalid, CommandInvalid, NotAllowed
from ..model.method_table import METHODS, call
from ..wire.amqp import spec
from ..wire.amqp.constants import HEARTBEAT_FRAME
from ..wire.amqp.frames import method_frame
from .outgoing import Confirms, drain
from .protocol import CLOSING, OPEN, ServerConnection

if TYPE_CHECKING:
    from ..model.channel import Channel
    from ..model.message import Message
    from ..wire.amqp.spec import MethodRecord
    from ..wire.properties import Properties
    from .amqp.deliveries import Deliveries
    from .native.deliveries import NativeDeliveries
    from .sasl import LoginRefused

OPEN_CHANNEL, CLOSE, CLOSE_OK = (20, 10), (20, 40), (20, 41)
CLOSING_IDS = {(10, 50), (10, 51)}
REMEMBERED = 1000
"""Encodings of one kind that a connection remembers at one time."""
SHORT = 256
"""Bytes of encoded properties up to which they are worth remembering."""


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

    @abstractmethod
    def handshake_method(self, method: MethodRecord) -> bool:
        """A method for the connection, while it is not open; whether it may come."""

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
                raise channel.content.unexpected_method()
            method = decode()
            if channel is not None:
                channel.method(method, *ids)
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
            channel.close(error, class_id, method_id)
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

    def drop_channel(self, channel: ServerChannel) -> None:
        """The client closes a channel."""
        del self.channels[channel.number]
        channel.model.close()
        self.deliveries.forget()

    def refuse_login(self, error: LoginRefused) -> None:
        """The login is refused: said to those who understand it, silence for the others (10)."""
        self.outlet.told("login refused", user=error.user, reason=error.reason)
        if "authentication_failure_close" in self.capabilities:
            self.fail(error)
        else:
            self.state = CLOSING
            self.wait_for(self.settings.refusal_delay, "")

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
        """Turn what lies in the outbox into frames."""
        if self.model is not None and self.model.outbox:
            drain(self, self.model)

    def beat(self) -> None:
        """Send a heartbeat frame."""
        self.out.append(HEARTBEAT_FRAME)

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
