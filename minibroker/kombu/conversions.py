"""Converts errors, messages and tables between py-amqp's types and the broker's.

Kombu and py-amqp have no type hints, so their objects are `Any` here. Values are copied in both
directions, because the publisher, the broker and the consumers share a process and each may modify
its own. Consumers get the types that py-amqp would return: naive datetimes in UTC, lists for
tuples, and strings for bytes that are valid UTF-8.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from importlib import import_module
from typing import Any

from ..common.unix_time import utc_datetime
from ..errors import AMQPError, ChannelException, MiniBrokerError, PublisherBlocked
from ..model.message import Message
from ..wire.amqp import encode_properties, spec
from ..wire.fields import FarTimestamp
from ..wire.properties import FIELDS, Properties

amqp: Any = import_module("amqp")
exceptions: Any = import_module("amqp.exceptions")
amqp_protocol: Any = import_module("amqp.protocol")
kombu_exceptions: Any = import_module("kombu.exceptions")
kombu_transport: Any = import_module("kombu.transport")
base: Any = import_module("kombu.transport.base")
pyamqp: Any = import_module("kombu.transport.pyamqp")
text: Any = import_module("kombu.utils.text")

HEADERS = "application_headers"
"""py-amqp's name for the `headers` property."""
SIMPLE_PROPERTIES = tuple(name for name in FIELDS if name not in {"headers", "timestamp"})


def method_ids(method: type[spec.MethodRecord] | None) -> tuple[int, int]:
    """Return the class id and method id that py-amqp's errors use for a method."""
    return (0, 0) if method is None else spec.LAYOUTS[method][:2]


def as_amqp_error(error: MiniBrokerError, method: type[spec.MethodRecord] | None = None) -> Any:
    """Convert a broker error to a py-amqp exception; `method` is the method that failed.

    If the broker is blocked by a memory alarm or cannot write to storage, the result is the error
    that py-amqp raises for a publish that timed out.
    """
    if isinstance(error, AMQPError):
        soft = isinstance(error, ChannelException)
        other = exceptions.ChannelError if soft else exceptions.ConnectionError
        return exceptions.error_for_code(
            error.reply_code, error.reply_text, method_ids(method), other
        )
    kind = "basic_publish: timed out: " if isinstance(error, PublisherBlocked) else ""
    return exceptions.RecoverableConnectionError(f"{kind}{error}")


def already_closed(kind: str) -> Any:
    """Return py-amqp's exception for an operation on a closed connection or channel."""
    return exceptions.RecoverableConnectionError(f"{kind} already closed")


def to_broker_table(table: Mapping[str, Any] | None) -> dict[str, Any]:
    """Convert a py-amqp table to a broker table. `None` becomes an empty table."""
    return {key: _to_broker_value(value) for key, value in table.items()} if table else {}


def _to_broker_value(value: Any) -> Any:
    if isinstance(value, str | int | float) or value is None:
        return value
    if isinstance(value, bytes):
        return _decoded(value, "utf-8")
    if isinstance(value, Mapping):
        return to_broker_table(value)
    if isinstance(value, list | tuple):
        return [_to_broker_value(element) for element in value]
    if isinstance(value, datetime) and value.tzinfo is None:
        return value.replace(tzinfo=UTC)
    return value


def to_broker_properties(properties: Mapping[str, Any]) -> Properties:
    """Convert py-amqp message properties to the broker's, ignoring non-AMQP keys.

    Raises:
        amqp.exceptions.FrameSyntaxError: A value cannot be encoded in AMQP.
    """
    values = {name: properties.get(name) for name in SIMPLE_PROPERTIES}
    given = properties.get(HEADERS)
    headers = None if given is None else to_broker_table(given)
    record = Properties(headers=headers, timestamp=_time(properties.get("timestamp")), **values)
    try:
        record.encoded = encode_properties(record)
        record.checked = True  # safe because the headers are a private copy
    except (TypeError, ValueError) as error:
        raise exceptions.FrameSyntaxError(str(error)) from error
    return record


def _time(seconds: Any) -> Any:
    if not isinstance(seconds, int | float):
        return seconds
    try:
        return utc_datetime(int(seconds))
    except OverflowError, ValueError:  # such as milliseconds passed as seconds
        return FarTimestamp(seconds)


def encode_body(message: Any) -> bytes:
    """Return a py-amqp message's body as bytes. For a string, also set `content_encoding`."""
    body = message.body
    if not isinstance(body, str):
        return bytes(body)
    encoding: str = message.properties.get("content_encoding") or "utf-8"
    message.properties["content_encoding"] = encoding
    return body.encode(encoding)


def to_amqp_message(message: Message, auto_decode: bool) -> Any:
    """Convert a broker message to a py-amqp message.

    With `auto_decode`, the body is decoded to a string if its content encoding allows it.
    """
    record = message.properties
    properties = record.as_dict()
    if record.headers is not None:
        properties[HEADERS] = _to_amqp_value(properties.pop("headers"))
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
    except LookupError, ValueError:  # not a codec ("binary"), or the wrong codec
        return body


def _to_amqp_value(value: Any) -> Any:
    if isinstance(value, FarTimestamp):
        return int(value)
    if isinstance(value, Mapping):
        return {key: _to_amqp_value(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_to_amqp_value(each) for each in value]
    if isinstance(value, datetime):
        return value.astimezone(UTC).replace(tzinfo=None)
    return value
