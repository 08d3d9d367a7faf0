"""A message as a consumer gets it.

What a consumer asks for is made when it asks: the body is decompressed, the properties and headers
are copied out, the payload is decoded on the first look. Each consumer has copies of its own, so
what it changes is not seen by another one of the same message.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection
from datetime import datetime
from logging import Logger
from operator import attrgetter
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from minibroker.wire.properties import FIELDS

from .compression import compress, decompress
from .exceptions import MessageReturned, MessageStateError, SerializationError
from .serialization import loads
from .timestamps import Timestamp
from .transport.base import Carried, Delivery, Returned

if TYPE_CHECKING:
    from .channel import Channel

__all__ = ["Message", "MessageProperties", "ReceivedMessage", "SettledMessage"]

T = TypeVar("T")

RECEIVED = "RECEIVED"
SETTLED = frozenset({"ACK", "REJECTED", "REQUEUED"})
PROPERTIES = tuple(
    name for name in FIELDS if name not in {"content_type", "content_encoding", "headers"}
)
"""What `Message.properties` lists: content type, encoding and headers have places of their own."""
_values = attrgetter(*PROPERTIES)


class MessageProperties(dict[str, Any]):
    """The properties of a message, by AMQP's names.

    Content type, encoding and headers belong to the message itself. As Kombu has them here, too,
    they are found by the names `content_type`, `content_encoding` and `application_headers`, and
    the place that it was published to by `delivery_info`. They are not listed, so that
    `publish(body, **message.properties)` does not say them twice.
    """

    __slots__ = ("_carried", "_unlisted")

    _carried: Carried
    _unlisted: dict[str, Any] | None

    @classmethod
    def of(cls, carried: Carried) -> MessageProperties:
        """Those of a transport's message that are there."""
        found, properties = cls(), carried.properties
        for name, value in zip(PROPERTIES, _values(properties), strict=True):
            if value is not None:
                found[name] = value
        if isinstance(properties.timestamp, datetime):
            found["timestamp"] = Timestamp.of(properties.timestamp)
        found._carried = carried
        found._unlisted = None
        return found

    @property
    def unlisted(self) -> dict[str, Any]:
        """What is found and not listed; made when somebody looks for it."""
        if self._unlisted is None:
            carried, properties = self._carried, self._carried.properties
            place = {"exchange": carried.exchange, "routing_key": carried.routing_key}
            content = {
                "content_type": properties.content_type,
                "content_encoding": properties.content_encoding,
            }
            self._unlisted = {
                "application_headers": copied(properties.headers or {}),
                "delivery_info": place,
                **{name: value for name, value in content.items() if value is not None},
            }
        return self._unlisted

    def __missing__(self, name: str) -> Any:
        return self.unlisted[name]

    def __contains__(self, name: object) -> bool:
        return super().__contains__(name) or name in self.unlisted

    def get(self, name: str, default: Any = None) -> Any:
        """As of any dict."""
        found = super().get(name, self)
        return self.unlisted.get(name, default) if found is self else found

    def pop(self, name: str, *default: Any) -> Any:
        """As of any dict."""
        listed = super().__contains__(name)
        return super().pop(name) if listed else self.unlisted.pop(name, *default)

    def __delitem__(self, name: str) -> None:
        self.pop(name)

    def copy(self) -> MessageProperties:
        """As of any dict."""
        return _with(dict(self), dict(self.unlisted))

    def __reduce__(self) -> tuple[Any, ...]:
        return _with, (dict(self), self.unlisted)


def _with(listed: dict[str, Any], unlisted: dict[str, Any]) -> MessageProperties:
    found = MessageProperties(listed)
    found._unlisted = unlisted
    return found


ANYTHING = property()
"""What `unittest.mock.create_autospec` takes for a field that may have a value of any kind."""


BYTES = "application/data"
"""The content type of a body that the application gets as it is."""
DECIDING = frozenset({"body", "content_encoding", "content_type"})
"""What the payload is made of: an application may set them before it looks at that."""


class Lazy(Generic[T]):
    """A field that a method of its message sets and returns when it is first looked at. It can be
    set, too.

    From then on it is an attribute like any other, which no Python code stands before.
    """

    def __init__(self, fill: str) -> None:
        self._fill = fill

    @overload
    def __get__(self, message: None, owner: type) -> property: ...
    @overload
    def __get__(self, message: Message, owner: type) -> T: ...
    def __get__(self, message: Message | None, owner: type) -> T | property:
        if message is None:
            return ANYTHING
        value: T = getattr(message, self._fill)()
        return value


class Message:
    """A message: `body` is bytes, `payload` what the sender's serializer made them from.

    Kombu's attributes and arguments. `errors` holds the `sys.exc_info()` of a body that could not
    be decompressed. One thread at a time.
    """

    MessageStateError = MessageStateError

    _state = RECEIVED
    # With values, as `unittest.mock.create_autospec` knows only what a class has.
    accept: Collection[str] | None = None
    channel: Channel | None = None
    content_encoding: str | None = None
    content_type: str | None = None
    delivery_tag: int | None = None
    body = Lazy[Any]("_fill_body")
    delivery_info = Lazy[dict[str, Any]]("_fill_delivery_info")
    errors = Lazy[list[tuple[type[BaseException], BaseException, "TracebackType"]]]("_fill_errors")
    headers = Lazy[dict[str, Any]]("_fill_headers")
    payload: Any = Lazy[Any]("_decode")
    properties = Lazy[dict[str, Any]]("_fill_properties")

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
        self._open(body)
        if postencode and isinstance(self.body, str):
            self.body = self.body.encode(postencode)

    @property
    def acknowledged(self) -> bool:
        """Whether it is settled: acked, rejected or requeued."""
        return self._state in SETTLED

    def ack(self, multiple: bool = False) -> None:
        """Tell the broker that it is done; with `multiple` also all before it on the channel.

        `MessageStateError` when it is settled already, or was not received.
        """
        channel = self.channel
        if channel is None or self._state != RECEIVED:
            raise self._not_settleable()
        channel.ack(self.delivery_tag, multiple)
        self._state = "ACK"

    def reject(self, requeue: bool = False) -> None:
        """Refuse it: the broker dead-letters or discards it, or requeues it. Errors as `ack`."""
        if self.channel is None or self._state != RECEIVED:
            raise self._not_settleable()
        self.channel.reject(self.delivery_tag, requeue)
        self._state = "REQUEUED" if requeue else "REJECTED"

    def requeue(self) -> None:
        """Put it back in its place in the queue. Errors as `ack`."""
        self.reject(requeue=True)

    def ack_log_error(
        self, logger: Logger, errors: tuple[type[BaseException], ...], multiple: bool = False
    ) -> None:
        """`ack`, but log these errors instead of raising them (a broken pipe is raised, too)."""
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
        """`reject`, but log these errors instead of raising them."""
        try:
            self.reject(requeue=requeue)
        except errors as error:
            logger.critical("Couldn't reject %r: %r", self.delivery_tag, error, exc_info=True)

    def decode(self) -> Any:
        """The payload, decoded once.

        `ContentDisallowed` when `accept` does not have its content type (or it is one of those
        that are off unless asked for), `DecodeError` when the body is not what it says.
        """
        return self.payload

    def _decode(self) -> Any:
        if self.errors:
            raise self.errors[0][1]
        payload = loads(self.body, self.content_type, self.content_encoding, self.accept)
        self.payload = payload
        return payload

    def _is_damaged(self) -> bool:
        """Whether its body cannot be decompressed."""
        return bool(self.errors)

    def _reraise_error(
        self, callback: Callable[[Message, Exception], object] | None = None
    ) -> None:
        """Raise what kept the body from being read, or hand it to the callback."""
        error = self.errors[0][1]
        if callback is None or not isinstance(error, Exception):
            raise error
        callback(self, error)

    def _open(self, body: Any) -> None:
        """Set `body`, decompressed if its header says so, and `errors`."""
        self.errors = []
        self.body = body
        compression = self.headers.get("compression")
        if compression:
            try:
                self.body = decompress(body, str(compression))  # a sender may say anything
            except SerializationError:
                self.errors.append(sys.exc_info())  # type: ignore[arg-type]  # inside an except

    def _body_as_sent(self) -> Any:
        """Undo `_open`: the body that belongs to its headers."""
        compression = self.headers.get("compression")
        return compress(self.body, compression)[0] if compression and not self.errors else self.body

    def _not_settleable(self) -> Exception:
        if self.channel is None:
            return MessageStateError("this message has no channel that it was received on")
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
    """A message on top of its delivery; its fields are filled in when they are looked at."""

    content_encoding: Any = Lazy[Any]("_fill_content_encoding")
    content_type: Any = Lazy[Any]("_fill_content_type")
    left: int
    """How many ready messages `get` left in the queue; set for those that came by `get` alone."""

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

    def _decode(self) -> Any:
        return self._decode_as_sent() if DECIDING.isdisjoint(self.__dict__) else super()._decode()

    def _decode_as_sent(self) -> Any:
        """As `_decode`, for a message that no application has changed."""
        carried = self._delivery.message
        properties = carried.properties
        headers, kind = properties.headers, properties.content_type
        if headers and "compression" in headers:
            return super()._decode()
        self.body = payload = carried.body
        if kind != BYTES or properties.content_encoding != "binary":
            payload = loads(payload, kind, properties.content_encoding, self.accept)
        self.payload = payload
        return payload

    def _fill_content_type(self) -> Any:
        self.content_type = self._delivery.message.properties.content_type
        return self.content_type

    def _fill_content_encoding(self) -> Any:
        self.content_encoding = self._delivery.message.properties.content_encoding
        return self.content_encoding

    def _fill_headers(self) -> dict[str, Any]:
        headers: dict[str, Any] = copied(self._delivery.message.properties.headers or {})
        self.headers = headers
        return headers

    def _fill_properties(self) -> dict[str, Any]:
        self.properties = properties = MessageProperties.of(self._delivery.message)
        return properties

    def _fill_body(self) -> Any:
        carried = self._delivery.message
        headers = carried.properties.headers
        if headers and "compression" in headers:
            self._open(carried.body)
        else:
            self.body = carried.body
        return self.body

    def _fill_errors(self) -> Any:
        self.errors = []
        if "body" not in self.__dict__:
            self._fill_body()
        return self.errors

    def _is_damaged(self) -> bool:
        headers = self._delivery.message.properties.headers
        return bool(headers and "compression" in headers and self.errors)

    def _fill_delivery_info(self) -> dict[str, Any]:
        delivery = self._delivery
        carried, consumer = delivery.message, delivery.consumer
        info: dict[str, Any] = {
            "delivery_tag": delivery.tag,
            "redelivered": delivery.redelivered,
            "exchange": carried.exchange,
            "routing_key": carried.routing_key,
        }
        if consumer is None:
            info["message_count"] = self.left
        else:
            info["consumer_tag"] = consumer.tag
        self.delivery_info = info
        return info


class SettledMessage(ReceivedMessage):
    """A message delivered without acks (`no_ack`): settled when it left the broker.

    `ack` does nothing, as in Kombu. There is nothing left to reject or requeue: those raise
    `MessageStateError` here, where RabbitMQ would close the channel.
    """

    @property
    def acknowledged(self) -> bool:
        """Always True."""
        return True

    def ack(self, multiple: bool = False) -> None:
        """Do nothing."""

    def reject(self, requeue: bool = False) -> None:
        """Raise `MessageStateError`."""
        raise MessageStateError("message was delivered without acks: it is settled already")


def copied(value: Any) -> Any:
    """A copy of a field table or array all the way down; what cannot change is shared."""
    if isinstance(value, dict):
        return {
            name: copied(inner) if isinstance(inner, dict | list) else inner
            for name, inner in value.items()
        }
    if isinstance(value, list):
        return [copied(inner) for inner in value]
    return value


def returned_error(returned: Returned) -> MessageReturned:
    """The error for a message that came back to its publisher. It cannot be settled."""
    carried, properties = returned.message, returned.message.properties
    message = Message(
        carried.body,
        content_type=properties.content_type,
        content_encoding=properties.content_encoding,
        delivery_info={"exchange": carried.exchange, "routing_key": carried.routing_key},
        properties=MessageProperties.of(carried),
        headers=copied(properties.headers or {}),
    )
    return MessageReturned(
        message, returned.reply_code, returned.reply_text, carried.exchange, carried.routing_key
    )
