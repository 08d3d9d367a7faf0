"""Converts errors, messages and tables between py-amqp's forms and the broker's.

Kombu and py-amqp have no type hints: here all of it is `Any`. What is handed over is a copy either
way: publisher, broker and consumers share a process, and each may change what it got. Values arrive
as py-amqp would give them to their consumer: naive datetimes in UTC, lists for tuples, text for
bytes that are text.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from importlib import import_module
from typing import Any

from ..errors import AMQPError, ChannelException, MiniBrokerError, PublisherBlocked
from ..model.message import Message
from ..wire.amqp import encode_properties, spec
from ..wire.fields import FarTimestamp
from ..wire.properties import FIELDS, Properties

amqp: Any = import_module("amqp")
exceptions: Any = import_module("amqp.exceptions")
amqp_protocol: Any = import_module("amqp.protocol")
base: Any = import_module("kombu.transport.base")
pyamqp: Any = import_module("kombu.transport.pyamqp")
text: Any = import_module("kombu.utils.text")

HEADERS = "application_headers"
"""What py-amqp calls the property `headers`."""
PLAIN = tuple(name for name in FIELDS if name not in {"headers", "timestamp"})


def ids_of(method: type[spec.MethodRecord] | None) -> tuple[int, int]:
    """Class and method, as py-amqp numbers them in its errors."""
    return (0, 0) if method is None else spec.LAYOUTS[method][:2]


def as_amqp_error(error: MiniBrokerError, method: type[spec.MethodRecord] | None = None) -> Any:
    """The exception of py-amqp for one of the broker; `method` is what it was an answer to.

    Where nobody answers, because the broker is out of memory or cannot write its log, it is what
    py-amqp says of a publish that timed out.
    """
    if isinstance(error, AMQPError):
        soft = isinstance(error, ChannelException)
        other = exceptions.ChannelError if soft else exceptions.ConnectionError
        return exceptions.error_for_code(error.reply_code, error.reply_text, ids_of(method), other)
    kind = "basic_publish: timed out: " if isinstance(error, PublisherBlocked) else ""
    return exceptions.RecoverableConnectionError(f"{kind}{error}")


def already_closed(what: str) -> Any:
    """What py-amqp raises for anything done on a connection or channel that is closed."""
    return exceptions.RecoverableConnectionError(f"{what} already closed")


def table_of(table: Mapping[str, Any] | None) -> dict[str, Any]:
    """A table of py-amqp as one of the broker; an empty one for None."""
    return {key: _field(value) for key, value in table.items()} if table else {}


def _field(value: Any) -> Any:
    if isinstance(value, str | int | float) or value is None:
        return value
    if isinstance(value, bytes):
        return _decoded(value, "utf-8")
    if isinstance(value, Mapping):
        return table_of(value)
    if isinstance(value, list | tuple):
        return [_field(element) for element in value]
    if isinstance(value, datetime) and value.tzinfo is None:
        return value.replace(tzinfo=UTC)
    return value


def record_of(properties: Mapping[str, Any]) -> Properties:
    """The properties of a message to publish; what is no property of AMQP is passed over.

    Raises amqp.exceptions.FrameSyntaxError that names what AMQP cannot carry.
    """
    values = {name: properties.get(name) for name in PLAIN}
    given = properties.get(HEADERS)
    headers = None if given is None else table_of(given)
    record = Properties(headers=headers, timestamp=_time(properties.get("timestamp")), **values)
    try:
        record.encoded = encode_properties(record)
        record.checked = True  # the headers are a copy
    except (TypeError, ValueError) as error:
        raise exceptions.FrameSyntaxError(str(error)) from error
    return record


def _time(seconds: Any) -> Any:
    if not isinstance(seconds, int | float):
        return seconds
    try:
        return datetime.fromtimestamp(int(seconds), UTC)
    except (OverflowError, OSError, ValueError):  # such as milliseconds, taken for seconds
        return FarTimestamp(seconds)


def body_of(message: Any) -> bytes:
    """The bytes of a message of py-amqp; text says in its properties how it was encoded."""
    body = message.body
    if not isinstance(body, str):
        return bytes(body)
    encoding: str = message.properties.get("content_encoding") or "utf-8"
    message.properties["content_encoding"] = encoding
    return body.encode(encoding)


def message_of(message: Message, auto_decode: bool) -> Any:
    """A message of py-amqp, from one of the broker.

    With `auto_decode` its body is text where its content encoding says how to get it.
    """
    record = message.properties
    properties = record.as_dict()
    if record.headers is not None:
        properties[HEADERS] = _python(properties.pop("headers"))
    when = record.timestamp
    if when is not None:
        properties["timestamp"] = int(when if isinstance(when, FarTimestamp) else when.timestamp())
    body: str | bytes = message.body
    if auto_decode and record.content_encoding is not None:
        body = _decoded(message.body, record.content_encoding)
    return amqp.Message(body, **properties)


def _decoded(body: bytes, encoding: str) -> str | bytes:
    try:
        return body.decode(encoding)
    except (LookupError, ValueError):  # "binary" and the like, or not what it says
        return body


def _python(value: Any) -> Any:
    if isinstance(value, FarTimestamp):
        return int(value)
    if isinstance(value, Mapping):
        return {key: _python(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_python(each) for each in value]
    if isinstance(value, datetime):
        return value.astimezone(UTC).replace(tzinfo=None)
    return value
