"""Every error that the client raises on purpose.

Names follow Kombu where Kombu has one, and the AMQP reply codes otherwise. The class of a reply
code carries the same name as the broker's own, so that code moved from one to the other reads the
same; they are different classes, because a client talks to brokers of other makes, too. What
py-amqp calls otherwise has that name as well. Source of the codes: AMQP 0-9-1 section 1.2
(constants) and RabbitMQ's extensions.
"""

from __future__ import annotations

import builtins
import sys
from functools import cache
from types import TracebackType
from typing import Any, NoReturn

from minibroker.common import advice
from minibroker.wire.amqp import spec

__all__ = [
    "AMQPError",
    "AMQPNotImplementedError",
    "AccessRefused",
    "BatchPublishError",
    "BufferFull",
    "ChannelError",
    "ChannelException",
    "ChannelInvalid",
    "ChannelLimitExceeded",
    "ChannelNotOpen",
    "CommandInvalid",
    "CompressionNotInstalled",
    "ConnectionError",
    "ConnectionException",
    "ConnectionForced",
    "ConnectionLimitExceeded",
    "ConnectionLost",
    "ContentDisallowed",
    "ContentTooLarge",
    "DecodeError",
    "DecompressedTooLarge",
    "EncodeError",
    "FrameError",
    "FrameInvalid",
    "FrameSyntaxError",
    "HttpError",
    "InconsistencyError",
    "InternalError",
    "InvalidCommand",
    "InvalidPath",
    "IrrecoverableChannelError",
    "IrrecoverableConnectionError",
    "KombuError",
    "LeaseLost",
    "LimitExceeded",
    "MessageNacked",
    "MessageReturned",
    "MessageStateError",
    "MiniBrokerClientError",
    "NoConsumers",
    "NoRoute",
    "NotAllowed",
    "NotBoundError",
    "NotFound",
    "NotImplementedByBroker",
    "NotSupported",
    "OperationalError",
    "PreconditionFailed",
    "PublisherBlocked",
    "PublisherRefused",
    "RecoverableChannelError",
    "RecoverableConnectionError",
    "ResourceError",
    "ResourceLocked",
    "SerializationError",
    "SerializerNotInstalled",
    "SyntaxInvalid",
    "UnexpectedFrame",
    "VersionMismatch",
    "error_for_code",
    "reraise",
]


UsageWarning = advice.UsageWarning
"""What a program says has no effect, or is refused by other brokers. No error, and so not listed
above.
"""


TimeoutError = builtins.TimeoutError  # noqa: A001 -- Kombu's name
"""Python's own, and so not listed above: nothing came, or was done, in time."""


class _ReplyCode:
    """`reply_code` by py-amqp's other name for it, of a class and of an error."""

    def __get__(
        self, error: MiniBrokerClientError | None, owner: type[MiniBrokerClientError]
    ) -> int:
        return owner.reply_code if error is None else error.reply_code


class MiniBrokerClientError(Exception):
    """Everything that the client raises on purpose.

    `code` and `reply_code` are the AMQP reply code, 0 for what has none.
    """

    reply_code: int = 0
    code = _ReplyCode()


class KombuError(MiniBrokerClientError):
    """What is not said by the broker: Kombu's base of all such errors."""


class OperationalError(KombuError):
    """The broker could not be reached, or was lost, and retrying did not help.

    `__cause__` is the transport's own error.
    """


class NotBoundError(KombuError):
    """An exchange, queue or consumer was asked to do what needs a channel, and has none."""


class VersionMismatch(KombuError):
    """A library or server has a version that does not do. For programs that raise it themselves."""


class BatchPublishError(KombuError):
    """Some messages of many may have been published. For programs that raise it themselves."""


class HttpError(KombuError):
    """An answer of HTTP that is an error. For programs that raise it themselves."""

    def __init__(self, code: int, message: str | None = None, response: object = None) -> None:
        super().__init__(code, message, response)
        self.reply_code = code
        self.message = message
        self.response = response

    def __str__(self) -> str:
        return f"HTTP {self.code}: {self.message}"


class MessageStateError(KombuError):
    """The message is settled already: it was acked, rejected or requeued before."""


class LeaseLost(MessageStateError):
    """The delivery is not this consumer's any more: it is handed out again.

    Its connection was lost, an error closed its channel, or its lease ended before it was settled.
    It cannot be settled any more, and does not have to be. The code is that of an unknown tag.
    """

    reply_code = 406

    @classmethod
    def of(cls, tag: int) -> LeaseLost:
        """Of a delivery whose connection was lost, or whose channel was closed by an error."""
        return cls(
            f"the connection of delivery {tag} was lost since, or an error closed its channel: "
            "it comes again"
        )

    @classmethod
    def expired(cls, tag: int) -> LeaseLost:
        """Of a delivery whose lease has ended."""
        return cls(f"the lease of delivery {tag} has ended: it comes again, or is another's by now")


class LimitExceeded(KombuError):
    """A pool has handed out all it may."""


class ConnectionLimitExceeded(LimitExceeded):
    """All connections of a pool are in use."""


class ChannelLimitExceeded(LimitExceeded):
    """All channels of a pool are in use, or the connection has no channel number left."""


# --- values and codecs ---------------------------------------------------------------------------


class SerializationError(KombuError):
    """A body could not be turned into bytes, or back."""


class EncodeError(SerializationError):
    """The value cannot be encoded or compressed. `__cause__` is the codec's own error, if any."""


class DecodeError(SerializationError):
    """The bytes cannot be decoded or decompressed. `__cause__` is the codec's own error, if any."""


class DecompressedTooLarge(DecodeError):
    """A compressed body would grow over the size limit; it was not decompressed any further."""


class SerializerNotInstalled(SerializationError):
    """No serializer of that name or content type is registered, or its package is missing."""


class CompressionNotInstalled(SerializationError):
    """No compression of that name or content type is registered, or its package is missing."""


class ContentDisallowed(SerializerNotInstalled):
    """The consumer does not accept this content type. The body was not looked at."""


# --- publishing ----------------------------------------------------------------------------------


class MessageNacked(MiniBrokerClientError):
    """The broker answered a published message with a negative confirm: it did not take it.

    `delivery_tag` is the publish sequence number on its channel (0: not known).
    """

    def __init__(self, text: str = "the broker refused the message", delivery_tag: int = 0) -> None:
        super().__init__(text)
        self.delivery_tag = delivery_tag


class BufferFull(KombuError):
    """The buffer for publishes has no room: the broker is away, or slow. Nothing was kept."""


class PublisherBlocked(KombuError):
    """The broker takes no messages at present (`connection.blocked`); nothing was published."""


class PublisherRefused(PublisherBlocked):
    """It will take none until somebody does something: the text says why. Nobody waits for that."""


# --- AMQP reply codes ----------------------------------------------------------------------------


class AMQPError(MiniBrokerClientError):
    """An error of a channel or connection, most often with an AMQP reply code.

    `reply_code` is the class's own code, or the one that the broker sent when no class is known for
    it, or 0 when no broker sent anything. `reply_text` is the broker's text as it came, as is
    `message`. `method` is the AMQP method that failed, such as `queue.declare`, or "" when it is
    not known; `method_name` is py-amqp's form of it, and `method_sig` its two numbers.
    """

    message: object

    def __init__(
        self,
        reply_text: str = "",
        method: str | tuple[int, int] = "",
        method_name: str = "",
        reply_code: int = 0,
    ) -> None:
        """The first two are enough; py-amqp's order and names. A method may be two numbers."""
        if isinstance(method, tuple):
            method = method_name or (spec.method_name(*method) if method in spec.BY_ID else "")
        super().__init__(reply_text, method)
        self.message = self.reply_text = reply_text
        self.method = method or method_name
        if reply_code:
            self.reply_code = reply_code

    @property
    def method_name(self) -> str:
        """The same as py-amqp writes it: `Queue.declare`."""
        return self.method[:1].upper() + self.method[1:].replace("-", "_")

    @property
    def method_sig(self) -> tuple[int, int] | None:
        """The numbers of the method's class and of the method; None if it is not known."""
        return next((ids for ids in spec.BY_ID if spec.method_name(*ids) == self.method), None)

    def __str__(self) -> str:
        text = f"({self.reply_code}) {self.reply_text}" if self.reply_code else self.reply_text
        return f"{self.method}: {text}" if self.method else text


class ChannelException(AMQPError):
    """A soft error: the channel that caused it is closed, its connection lives on."""


ChannelError = ChannelException
"""Kombu's name for `ChannelException`. Not reply code 504, which is `ChannelInvalid`."""


class RecoverableChannelError(ChannelException):
    """A channel error that may go away by itself: `ensure` tries again on a new channel."""


class IrrecoverableChannelError(ChannelException):
    """A channel error that trying again does not cure."""


class ConnectionException(AMQPError):
    """A hard error: the connection is closed."""


ConnectionError = ConnectionException  # noqa: A001 -- Kombu's name
"""Kombu's name for `ConnectionException`. Not Python's `ConnectionError`."""


class RecoverableConnectionError(ConnectionException):
    """The connection is gone, and a new one may do better: `ensure` reconnects."""


class IrrecoverableConnectionError(ConnectionException):
    """The connection is gone, and a new one would end in the same way."""


class ConnectionLost(RecoverableConnectionError):
    """The connection broke, or was closed at this end, without a reply code."""


class InconsistencyError(ConnectionException):
    """What is there contradicts itself, such as two nodes of one name at a mailbox."""


class ContentTooLarge(ChannelException):
    """311: the content is larger than the broker takes."""

    reply_code = 311


class NoRoute(ChannelException):
    """312: a mandatory message that no queue takes."""

    reply_code = 312


class MessageReturned(NoRoute):
    """A mandatory message came back because no queue took it. The channel stays open.

    `message` is what came back, as the transport hands it out. `reply_code` is 312 from RabbitMQ
    when no queue is bound for the routing key.
    """

    def __init__(
        self,
        message: object,
        reply_code: int = 312,
        reply_text: str = "NO_ROUTE",
        exchange: str = "",
        routing_key: str = "",
    ) -> None:
        super().__init__(reply_text, "basic.return")
        self.args = message, reply_code, reply_text, exchange, routing_key
        self.message = message
        self.reply_code = reply_code
        self.exchange = exchange
        self.routing_key = routing_key

    def __str__(self) -> str:
        where = f"exchange {self.exchange!r} with routing key {self.routing_key!r}"
        return f"({self.reply_code}) {self.reply_text}: message returned by {where}"


class NoConsumers(RecoverableChannelError):
    """313: an immediate message that no consumer takes (RabbitMQ never sends it)."""

    reply_code = 313


class AccessRefused(IrrecoverableChannelError):
    """403: reserved names, exclusive consumers, internal exchanges, missing permissions.

    The broker also closes a connection with this code when it does not know user and password.
    """

    reply_code = 403


class NotFound(IrrecoverableChannelError):
    """404: no such queue, exchange or virtual host."""

    reply_code = 404


class ResourceLocked(RecoverableChannelError):
    """405: the queue is exclusive to another connection."""

    reply_code = 405


class PreconditionFailed(IrrecoverableChannelError):
    """406: inequivalent or invalid arguments, unknown delivery tags, limits that are reached."""

    reply_code = 406


class ConnectionForced(RecoverableConnectionError):
    """320: an operator, or the broker's end, closed the connection."""

    reply_code = 320


class InvalidPath(IrrecoverableConnectionError):
    """402: an unknown virtual host (RabbitMQ says 530 instead)."""

    reply_code = 402


class FrameInvalid(IrrecoverableConnectionError):
    """501: a frame that cannot be read."""

    reply_code = 501


class SyntaxInvalid(IrrecoverableConnectionError):
    """502: a method whose fields cannot be read."""

    reply_code = 502


class CommandInvalid(IrrecoverableConnectionError):
    """503: a command that does not exist or may not come now."""

    reply_code = 503


class ChannelInvalid(IrrecoverableConnectionError):
    """504: a method on a channel that is not open, or opening one that is."""

    reply_code = 504


class UnexpectedFrame(IrrecoverableConnectionError):
    """505: a frame that may not come here."""

    reply_code = 505


class ResourceError(RecoverableConnectionError):
    """506: the broker has run out of something."""

    reply_code = 506


class NotAllowed(IrrecoverableConnectionError):
    """530: forbidden by a rule that no permission changes, or no such virtual host."""

    reply_code = 530


class NotImplementedByBroker(IrrecoverableConnectionError):
    """540: a part of AMQP that the broker does not have, such as `immediate`."""

    reply_code = 540


class NotSupported(IrrecoverableChannelError):
    """540: something that a system other than a broker cannot do honestly. Closes the channel.

    Where a broker speaks AMQP the same code closes the connection, see `NotImplementedByBroker`.
    """

    reply_code = 540


class InternalError(IrrecoverableConnectionError):
    """541: the broker itself failed."""

    reply_code = 541


FrameError = FrameInvalid
"""py-amqp's name for 501."""
FrameSyntaxError = SyntaxInvalid
"""py-amqp's name for 502."""
InvalidCommand = CommandInvalid
"""py-amqp's name for 503."""
ChannelNotOpen = ChannelInvalid
"""py-amqp's name for 504."""
AMQPNotImplementedError = NotImplementedByBroker
"""py-amqp's name for 540."""

_BY_CODE: dict[int, type[AMQPError]] = {
    cls.reply_code: cls
    for cls in (
        ContentTooLarge,
        NoRoute,
        NoConsumers,
        AccessRefused,
        NotFound,
        ResourceLocked,
        PreconditionFailed,
        ConnectionForced,
        InvalidPath,
        FrameInvalid,
        SyntaxInvalid,
        CommandInvalid,
        ChannelInvalid,
        UnexpectedFrame,
        ResourceError,
        NotAllowed,
        NotImplementedByBroker,
        InternalError,
    )
}


def error_for_code(
    code: int,
    text: str,
    method: str = "",
    default: type[AMQPError] = ConnectionException,
) -> AMQPError:
    """The exception for a reply code, ready to be raised.

    `text` is the reply text of the close method; `method` the AMQP method that failed. A code that
    has no class gives a `default` whose `reply_code` is that code: pass `ChannelException` there
    for a `channel.close`. The class says what the code means, not what was closed: RabbitMQ sends
    the channel error 403 in `connection.close` when a login fails. A program that has imported
    py-amqp may catch it as the error of that library, too.
    """
    error = _BY_CODE.get(code, default)(text, method)
    error.reply_code = code
    error.__class__ = _also_py_amqps(type(error), code)
    return error


def _also_py_amqps(ours: Any, code: int) -> Any:
    """Our class, or a subclass that is py-amqp's for the code, too, if the program has imported it.

    Kombu raises py-amqp's errors, so its users write `except amqp.NotFound`.
    """
    theirs: Any = getattr(sys.modules.get("amqp.exceptions"), "ERROR_MAP", {})
    return _subclass_of_both(ours, theirs[code], code) if code in theirs else ours


@cache
def _subclass_of_both(ours: Any, theirs: Any, code: int) -> Any:
    def reduce(error: Any) -> tuple[Any, ...]:  # another process may not have both
        return _unpickled, (ours, code, error.args, error.__dict__)

    # Our errors have `method` as an attribute, where theirs have a property.
    members = {"__module__": ours.__module__, "__reduce__": reduce, "method": ""}
    return type(ours.__name__, (ours, theirs), members)


def _unpickled(ours: Any, code: int, args: tuple[Any, ...], attributes: dict[str, Any]) -> Any:
    error = ours(*args)
    error.__dict__.update(attributes)
    error.__class__ = _also_py_amqps(ours, code)
    return error


def reraise(
    tp: type[BaseException],  # noqa: ARG001 -- Kombu's signature
    value: BaseException,
    tb: TracebackType | None = None,
) -> NoReturn:
    """Raise an error that was caught elsewhere, with that place in its traceback."""
    raise value.with_traceback(tb)
