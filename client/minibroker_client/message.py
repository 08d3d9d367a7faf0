"""Message objects as consumers receive them.

Fields are computed on first access: the body is decompressed, the properties and headers are
copied, and the payload is decoded. Each consumer has its own copies, so its changes are invisible
to other consumers of the same message.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection
from datetime import datetime
from logging import Logger
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple, overload

from minibroker.common.interrupts import uninterruptible_if_embedded
from minibroker.wire.fields import IMMUTABLE_TYPES
from minibroker.wire.properties import add_metadata

from .compression import compress, decompress
from .exceptions import MessageReturned, MessageStateError, SerializationError
from .serialization import loads
from .timestamps import Timestamp
from .transport.base import Delivery, PropertyValues, PublishedMessage, Returned, own_tag
from .transport.property_records import remember_reply_queue, reply_queues

if TYPE_CHECKING:
    from .channel import Channel

__all__ = ["Message", "MessageProperties", "ReceivedMessage", "SettledMessage"]


RECEIVED = "RECEIVED"
SETTLED = frozenset({"ACK", "REJECTED", "REQUEUED"})


class MessageProperties(dict[str, Any]):
    """A dict of message properties, keyed by their AMQP names.

    Content type, encoding and headers are attributes of the message, but Kombu also exposes them
    among the properties. The keys `content_type`, `content_encoding`, `application_headers` and
    `delivery_info` (exchange and routing key) can therefore be looked up. They are hidden from
    iteration, so that `publish(body, **message.properties)` does not pass them twice.
    """

    __slots__ = ("_published", "_unlisted")

    _published: PublishedMessage
    _unlisted: dict[str, Any] | None

    @classmethod
    def of(cls, published: PublishedMessage) -> MessageProperties:
        """Build the dict from a transport message, omitting properties that are not set."""
        values: dict[str, Any] = {}  # setting items on this subclass is several times slower
        add_metadata(published.properties, values)
        if "timestamp" in values and isinstance(values["timestamp"], datetime):
            values["timestamp"] = Timestamp.of(values["timestamp"])
        if isinstance(reply_to := values.get("reply_to"), str) and reply_to not in reply_queues:
            remember_reply_queue(reply_to)
        found = cls(values)
        found._published = published
        found._unlisted = None
        return found

    @property
    def unlisted(self) -> dict[str, Any]:
        """The Kombu-compatible keys that are hidden from iteration. Built on first access."""
        if self._unlisted is None:
            published, properties = self._published, self._published.properties
            delivery_info = {"exchange": published.exchange, "routing_key": published.routing_key}
            content = {
                "content_type": properties.content_type,
                "content_encoding": properties.content_encoding,
            }
            self._unlisted = {
                "application_headers": copied(properties.headers or {}),
                "delivery_info": delivery_info,
                **{name: value for name, value in content.items() if value is not None},
            }
        return self._unlisted

    def __missing__(self, name: str) -> Any:
        return self.unlisted[name]

    def __contains__(self, name: object) -> bool:
        return super().__contains__(name) or name in self.unlisted

    def get(self, name: str, default: Any = None) -> Any:
        """Return the value of a regular or hidden key, or `default` if it is missing."""
        found = super().get(name, self)
        return self.unlisted.get(name, default) if found is self else found

    def pop(self, name: str, *default: Any) -> Any:
        """Remove a regular or hidden key and return its value."""
        listed = super().__contains__(name)
        return super().pop(name) if listed else self.unlisted.pop(name, *default)

    def __delitem__(self, name: str) -> None:
        self.pop(name)

    def copy(self) -> MessageProperties:
        """Return a shallow copy that includes the hidden keys."""
        return _restore_properties(dict(self), dict(self.unlisted))

    def __reduce__(self) -> tuple[Any, ...]:
        return _restore_properties, (dict(self), self.unlisted)


def _restore_properties(listed: dict[str, Any], unlisted: dict[str, Any]) -> MessageProperties:
    found = MessageProperties(listed)
    found._unlisted = unlisted
    return found


AUTOSPEC_PLACEHOLDER = property()
"""A placeholder that `unittest.mock.create_autospec` treats as an attribute of any type."""


RAW_CONTENT_TYPE = "application/data"
"""The content type of a raw body that is passed to the application undecoded."""
PAYLOAD_INPUTS = frozenset({"body", "content_encoding", "content_type"})
"""The attributes that the payload is decoded from. An application may change them beforehand."""


class Lazy[T]:
    """A descriptor that computes an attribute on first access by calling the method named `fill`.

    That method stores the value on the instance and returns it. Later reads are plain attribute
    lookups that run no Python code. The attribute can also be assigned directly. The
    attributes that most consumers read have subclasses, which save the second call.
    """

    def __init__(self, fill: str = "") -> None:
        self._fill = fill

    @overload
    def __get__(self, message: None, owner: type) -> property: ...
    @overload
    def __get__(self, message: Message, owner: type) -> T: ...
    def __get__(self, message: Message | None, owner: type) -> T | property:
        if message is None:
            return AUTOSPEC_PLACEHOLDER
        value: T = getattr(message, self._fill)()
        return value


class _LazyHeaders(Lazy[dict[str, Any]]):
    def __get__(self, message: Any, owner: type) -> Any:
        if message is None:
            return AUTOSPEC_PLACEHOLDER
        message.headers = headers = copied(message._delivery.message.properties.headers or {})
        return headers


class _LazyProperties(Lazy[dict[str, Any]]):
    def __get__(self, message: Any, owner: type) -> Any:
        if message is None:
            return AUTOSPEC_PLACEHOLDER
        message.properties = properties = MessageProperties.of(message._delivery.message)
        return properties


class Message:
    """A message, with the same attributes as Kombu's.

    `body` holds the decompressed bytes and `payload` the deserialized value. If decompression
    fails, `errors` holds the `sys.exc_info()` of the failure. A message is not thread-safe.

    Args:
        body: The body. It is decompressed if `headers` has a `compression` entry.
        delivery_tag: The delivery tag on `channel`.
        content_type: The MIME type, which selects the deserializer.
        content_encoding: The character encoding of the body, or `binary`.
        delivery_info: Delivery details such as `exchange`, `routing_key` and `redelivered`.
        properties: The other AMQP properties, by name.
        headers: Application headers.
        postencode: An encoding with which a `str` body is converted to bytes.
        accept: The content types that `payload` may decode.
        channel: The channel that the message was received on. Required for settling.
    """

    MessageStateError = MessageStateError

    _state = RECEIVED
    # These need class-level values, because `unittest.mock.create_autospec` sees only those.
    accept: Collection[str] | None = None
    channel: Channel | None = None
    content_encoding: str | None = None
    content_type: str | None = None
    delivery_tag: int | None = None
    body = Lazy[Any]("_fill_body")
    delivery_info = Lazy[dict[str, Any]]("_fill_delivery_info")
    errors = Lazy[list[tuple[type[BaseException], BaseException, "TracebackType"]]]("_fill_errors")
    headers = _LazyHeaders()
    payload: Any = Lazy[Any]("_decode")
    properties = _LazyProperties()

    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        body: Any = None,
        delivery_tag: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        delivery_info: dict[str, Any] | None = None,
        properties: dict[str, Any] | None = None,
        headers: dict[str, Any] | None = None,
        postencode: str | None = None,
        accept: Collection[str] | None = None,
        channel: Channel | None = None,
    ) -> None:
        self.accept = accept
        self.channel = channel
        self.delivery_tag = delivery_tag
        self.content_type = content_type
        self.content_encoding = content_encoding
        self.delivery_info = delivery_info or {}
        self.properties = properties or {}
        self.headers = headers or {}
        self._set_body(body)
        if postencode and isinstance(self.body, str):
            self.body = self.body.encode(postencode)

    @property
    def acknowledged(self) -> bool:
        """Whether the message has been acked, rejected or requeued."""
        return self._state in SETTLED

    @property
    def _is_embedded(self) -> bool:
        return getattr(self.channel, "_is_embedded", False) is True  # it may be a test's mock

    @uninterruptible_if_embedded
    def ack(self, multiple: bool = False) -> None:
        """Acknowledge the message, so that the broker removes it from the queue.

        Args:
            multiple: Also acknowledge all earlier deliveries on the channel.

        Raises:
            MessageStateError: The message is already settled or was not received from a broker.
            LeaseLost: The channel or connection was lost, or the lease expired. The message will be
                redelivered.
        """
        channel = self.channel
        if channel is None or self._state != RECEIVED:
            raise self._state_error()
        channel.ack(self.delivery_tag, multiple)
        self._state = "ACK"

    @uninterruptible_if_embedded
    def reject(self, requeue: bool = False) -> None:
        """Reject the message.

        Args:
            requeue: Requeue the message. By default the broker dead-letters or drops it.

        Raises:
            MessageStateError: The message is already settled or was not received from a broker.
            LeaseLost: The channel or connection was lost, or the lease expired.
        """
        if self.channel is None or self._state != RECEIVED:
            raise self._state_error()
        self.channel.reject(self.delivery_tag, requeue)
        self._state = "REQUEUED" if requeue else "REJECTED"

    def requeue(self) -> None:
        """Return the message to its original position in the queue.

        Raises:
            MessageStateError: The message is already settled or was not received from a broker.
            LeaseLost: The channel or connection was lost, or the lease expired.
        """
        self.reject(requeue=True)

    def ack_log_error(
        self, logger: Logger, errors: tuple[type[BaseException], ...], multiple: bool = False
    ) -> None:
        """Acknowledge the message, logging the given errors instead of raising them.

        Args:
            logger: The logger to report to, at `CRITICAL` level.
            errors: The exception classes to log and suppress.
            multiple: Also acknowledge all earlier deliveries on the channel.

        Raises:
            BrokenPipeError: This error is always raised after it is logged.
        """
        try:
            self.ack(multiple=multiple)
        except BrokenPipeError as error:
            logger.critical("Couldn't ack %r: %r", self.delivery_tag, error, exc_info=True)
            raise
        except errors as error:
            logger.critical("Couldn't ack %r: %r", self.delivery_tag, error, exc_info=True)

    def reject_log_error(
        self, logger: Logger, errors: tuple[type[BaseException], ...], requeue: bool = False
    ) -> None:
        """Reject the message, logging the given errors instead of raising them.

        Args:
            logger: The logger to report to, at `CRITICAL` level.
            errors: The exception classes to log and suppress.
            requeue: Requeue the message. By default the broker dead-letters or drops it.
        """
        try:
            self.reject(requeue=requeue)
        except errors as error:
            logger.critical("Couldn't reject %r: %r", self.delivery_tag, error, exc_info=True)

    def decode(self) -> Any:
        """Deserialize the body. The result is cached as `payload`.

        Returns:
            The payload.

        Raises:
            ContentDisallowed: The content type is not in `accept`, or there is no `accept` and the
                type is disabled, as pickle and YAML are by default.
            DecodeError: The body is not valid for its content type or compression.
        """
        return self.payload

    def _decode(self) -> Any:
        if self.errors:
            raise self.errors[0][1]
        payload = loads(self.body, self.content_type, self.content_encoding, self.accept)
        self.payload = payload
        return payload

    def _decompression_failed(self) -> bool:
        """Return whether the body is compressed and could not be decompressed."""
        return bool(self.errors)

    def _reraise_error(
        self, callback: Callable[[Message, Exception], object] | None = None
    ) -> None:
        """Raise the decompression error, or pass it to `callback` if one is given."""
        error = self.errors[0][1]
        if callback is None or not isinstance(error, Exception):
            raise error
        callback(self, error)

    def _set_body(self, body: Any) -> None:
        """Set `body`, decompressing it if it has a `compression` header. Store failures in
        `errors`.
        """
        self.errors = []
        self.body = body
        compression = self.headers.get("compression")
        if compression:
            try:
                # The sender may have put any type in the header.
                self.body = decompress(body, str(compression))
            except SerializationError:
                self.errors.append(sys.exc_info())  # type: ignore[arg-type]  # inside an except

    def _body_as_sent(self) -> Any:
        """Return the body for republishing, compressed again if it has a `compression` header."""
        compression = self.headers.get("compression")
        return compress(self.body, compression)[0] if compression and not self.errors else self.body

    def _state_error(self) -> Exception:
        if self.channel is None:
            return MessageStateError("cannot settle a message that was not received on a channel")
        return MessageStateError(f"message already settled: {self._state}")

    def __repr__(self) -> str:
        details = {
            "state": self._state,
            "content_type": self.content_type,
            "delivery_tag": self.delivery_tag,
            "body_length": None if self.body is None else len(self.body),
            "exchange": self.delivery_info.get("exchange"),
            "routing_key": self.delivery_info.get("routing_key"),
        }
        inside = " ".join(f"{name}={value!r}" for name, value in details.items())
        return f"<{type(self).__name__} {inside}>"


class ReceivedMessage(Message):
    """A message that wraps a transport `Delivery` and computes its fields on first access."""

    content_encoding: Any = Lazy[Any]("_fill_content_encoding")
    content_type: Any = Lazy[Any]("_fill_content_type")
    _left: int | None = None
    """The number of ready messages left in the queue. Set only on messages fetched with `get`."""
    _queue = ""
    """The queue of a blocking consumer's message, if it could not be decoded."""
    _traced_queue: str | None = None
    """The queue of the message's `receive` span, or "" if unknown. `None` until it has one."""

    def __init__(
        self,
        delivery: Delivery,
        channel: Channel,
        accept: Collection[str] | None = None,
    ) -> None:
        self._delivery = delivery
        self.accept = accept
        self.channel = channel
        self.delivery_tag = delivery.tag

    def _is_job_of(self, directory_id: str) -> bool:
        channel = self.channel
        if channel is None or channel.closed or self.acknowledged:
            return False
        return channel._directory_id == directory_id

    def _is_undecodable(self, error: BaseException) -> bool:
        """Return whether an exception has come from decoding this message, and not another."""
        if not isinstance(error, SerializationError):
            return False
        try:
            self.decode()
        except SerializationError:
            return True
        return False

    def _decode(self) -> Any:
        return (
            self._decode_as_sent()
            if PAYLOAD_INPUTS.isdisjoint(self.__dict__)
            else super()._decode()
        )

    def _decode_as_sent(self) -> Any:
        """Decode the payload directly from the delivery, as a fast path for unmodified messages."""
        published = self._delivery.message
        properties = published.properties
        headers, kind = properties.headers, properties.content_type
        if headers and "compression" in headers:
            return super()._decode()
        self.body = payload = published.body
        if kind != RAW_CONTENT_TYPE or properties.content_encoding != "binary":
            payload = loads(payload, kind, properties.content_encoding, self.accept)
        self.payload = payload
        return payload

    def _fill_content_type(self) -> Any:
        self.content_type = self._delivery.message.properties.content_type
        return self.content_type

    def _fill_content_encoding(self) -> Any:
        self.content_encoding = self._delivery.message.properties.content_encoding
        return self.content_encoding

    def _fill_body(self) -> Any:
        published = self._delivery.message
        headers = published.properties.headers
        if headers and "compression" in headers:
            self._set_body(published.body)
        else:
            self.body = published.body
        return self.body

    def _fill_errors(self) -> Any:
        self.errors = []
        if "body" not in self.__dict__:
            self._fill_body()
        return self.errors

    def _decompression_failed(self) -> bool:
        headers = self._delivery.message.properties.headers
        return bool(headers and "compression" in headers and self.errors)

    def _fill_delivery_info(self) -> dict[str, Any]:
        delivery = self._delivery
        published, consumer = delivery.message, delivery.consumer
        info: dict[str, Any] = {
            "delivery_tag": delivery.tag,
            "redelivered": delivery.redelivered,
            "exchange": published.exchange,
            "routing_key": published.routing_key,
        }
        if self._left is not None:
            info["message_count"] = self._left
        else:  # `SimpleQueue.get` has no consumer when it fetches a ready message
            info["consumer_tag"] = "" if consumer is None else own_tag(consumer.tag)
        if lease := getattr(delivery, "lease", None):  # a backend's driver may add entries
            info.update(getattr(lease.token, "delivery_info", None) or ())
        self.delivery_info = info
        return info


class SettledMessage(ReceivedMessage):
    """A message delivered in auto-ack mode (`no_ack`), which the broker has already settled.

    As in Kombu, `ack` does nothing. `reject` and `requeue` raise `MessageStateError`, whereas
    sending them to RabbitMQ would close the channel.
    """

    @property
    def acknowledged(self) -> bool:
        """Always true, because the message was settled on delivery."""
        return True

    def ack(self, multiple: bool = False) -> None:
        """Do nothing, because the message was settled on delivery."""

    def reject(self, requeue: bool = False) -> None:
        """Raise `MessageStateError`, because the message was settled on delivery."""
        raise MessageStateError(
            "the message was delivered in auto-ack mode (no_ack) and is already settled"
        )


def copied(value: Any) -> Any:
    """Return a deep copy of a field table or array. Immutable values are shared."""
    if isinstance(value, dict):
        for inner in value.values():
            if type(inner) not in IMMUTABLE_TYPES:
                return {name: copied(each) for name, each in value.items()}
        return {**value}
    if isinstance(value, list):
        return [copied(inner) for inner in value]
    return value


class _Published(NamedTuple):
    exchange: str
    routing_key: str
    body: bytes
    properties: PropertyValues


def undelivered_message(
    exchange: str, routing_key: str, body: bytes, properties: PropertyValues
) -> Message:
    """Build a `Message` for a published message that reached no queue, and cannot be settled."""
    return Message(
        body,
        content_type=properties.content_type,
        content_encoding=properties.content_encoding,
        delivery_info={"exchange": exchange, "routing_key": routing_key},
        properties=MessageProperties.of(_Published(exchange, routing_key, body, properties)),
        headers=copied(properties.headers or {}),
    )


def returned_error(returned: Returned) -> MessageReturned:
    """Build the `MessageReturned` error for a returned message."""
    published = returned.message
    exchange, routing_key = published.exchange, published.routing_key
    message = undelivered_message(exchange, routing_key, published.body, published.properties)
    return MessageReturned(message, returned.reply_code, returned.reply_text, exchange, routing_key)
