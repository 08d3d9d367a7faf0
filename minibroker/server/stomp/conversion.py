"""Converts STOMP headers to message properties and AMQP arguments, and properties to headers."""

from __future__ import annotations

import re
from datetime import datetime
from operator import attrgetter
from typing import Any

from ...wire.amqp import encode_properties_cached
from ...wire.amqp.encoded_properties import for_reading
from ...wire.amqp.table import timestamp_of
from ...wire.fields import FieldValue, Table, short
from ...wire.properties import PERSISTENT, STREAM_OFFSET, Properties
from ...wire.stomp import Headers, STOMPError, encode_text
from ...wire.typed_values import Long, RawLongString

TEMP_QUEUE, REPLY_QUEUE = "/temp-queue/", "/reply-queue/"
BOOLEANS = {"true": True, "True": True, "false": False, "False": False}
_PROPERTIES = {
    "app-id": "app_id", "user-id": "user_id", "type": "type", "timestamp": "timestamp",
    "amqp-message-id": "message_id", "expiration": "expiration", "reply-to": "reply_to",
    "correlation-id": "correlation_id", "priority": "priority", "persistent": "delivery_mode",
    "content-encoding": "content_encoding", "content-type": "content_type",
}  # fmt: skip
"""The property of each header that has one, in the order in which RabbitMQ sends them."""
_values_of = attrgetter(*_PROPERTIES.values())
_DESTINATION_PREFIXES = "/exchange", "/topic", "/queue", "/amq/queue", REPLY_QUEUE
_TEXT_ARGUMENTS = "x-dead-letter-exchange", "x-dead-letter-routing-key", "x-max-age", "x-queue-type"
_INTEGER_ARGUMENTS = (
    "x-expires", "x-max-length", "x-max-length-bytes", "x-max-priority", "x-message-ttl",
    "x-stream-filter-size-bytes", "x-stream-max-segment-size-bytes",
)  # fmt: skip
_INTEGER = re.compile(r" *[+-]?[0-9]{1,19} *")
_MAX_LONG = (1 << 63) - 1


def invalid_value(name: str, value: str, expected: str) -> STOMPError:
    """Return the error for a header's value. RabbitMQ uses the same summary, without details."""
    detail = f"The header '{name}' must be {expected}, not {short.repr(value)}"
    return STOMPError("Processing error", detail)


def integer(name: str, value: str, least: int = -_MAX_LONG, most: int = _MAX_LONG) -> int:
    """Parse the value of the header `name`. Raises `STOMPError`."""
    if _INTEGER.fullmatch(value) and least <= (number := int(value)) <= most:
        return number
    bounds = f" from {least} to {most}" if most < _MAX_LONG else f" of at least {least}"
    raise invalid_value(name, value, f"an integer{bounds if least > -_MAX_LONG else ''}")


def _field(value: str) -> str | RawLongString:
    try:
        value.encode()
    except UnicodeEncodeError:
        return RawLongString(encode_text(value))
    return value


def utf8(name: str, value: str) -> str:
    """Return the value of the header `name`. Raises `STOMPError` unless it is valid UTF-8."""
    if _field(value) is not value:
        raise invalid_value(name, value, "UTF-8")
    return value


def to_properties(headers: Headers) -> Properties:
    """Return the validated properties for the headers of a `SEND`. Raises `STOMPError`."""
    table = {}
    fields: dict[str, Any] = {}
    for name, value in headers.items():
        if name in _PROPERTIES:
            fields[_PROPERTIES[name]] = value
        elif name != "destination":
            table[name] = value
    if "persistent" in headers:
        fields["delivery_mode"] = PERSISTENT if BOOLEANS.get(headers["persistent"]) else None
    if "priority" in headers:
        fields["priority"] = integer("priority", headers["priority"], 0, 255)
    if "timestamp" in headers:
        fields["timestamp"] = timestamp_of(integer("timestamp", headers["timestamp"], 0))
    properties = Properties(headers=table, **fields)
    if not properties.is_plain():
        properties.headers = {name: _field(value) for name, value in table.items()}
        try:
            encode_properties_cached(properties)
        except ValueError as error:
            raise STOMPError("Invalid header", str(error)) from None
    properties.checked = True
    return properties


def to_headers(properties: Properties) -> list[tuple[str, str]]:
    """Return the headers of a `MESSAGE` for a message's properties.

    As on RabbitMQ, only strings and signed integers of 32 or 64 bits pass from the header table.
    """
    properties = for_reading(properties)
    headers: list[tuple[str, str]] = []
    for name, value in properties.headers.items() if properties.headers else ():
        if name == "content-length":
            continue
        if isinstance(value, str):
            headers.append((name, value))
        elif type(value) in (int, Long):
            headers.append((name, str(value)))
        elif type(value) is RawLongString:
            headers.append((name, value.decode(errors="surrogateescape")))
    for name, value in zip(_PROPERTIES, _values_of(properties), strict=True):
        if value is not None:
            headers.append((name, _format_property(name, value)))
    return headers


def _format_property(name: str, value: object) -> str:
    if name == "persistent" and value == PERSISTENT:
        return "true"
    if name == "reply-to" and not str(value).startswith(_DESTINATION_PREFIXES):
        return f"{REPLY_QUEUE}{value}"
    return str(int(value.timestamp()) if isinstance(value, datetime) else value)


def queue_arguments(headers: Headers) -> Table:
    """Return the arguments of a queue that a frame declares. Raises `STOMPError`."""
    arguments: dict[str, FieldValue] = {}
    for name, value in headers.items():
        if name in _TEXT_ARGUMENTS:
            arguments[name] = utf8(name, value).strip(" ")
        elif name in _INTEGER_ARGUMENTS:
            arguments[name] = Long(integer(name, value))
    return arguments


def consumer_arguments(headers: Headers) -> Table:
    """Return the consumer arguments of a `SUBSCRIBE`. Raises `STOMPError`."""
    arguments: dict[str, FieldValue] = {}
    for name, value in headers.items():
        if name == "x-priority":
            arguments[name] = integer(name, value)
        elif name == "x-stream-filter":
            arguments[name] = utf8(name, value).split(",")
        elif name == "x-stream-match-unfiltered" and value in BOOLEANS:
            arguments[name] = BOOLEANS[value]
        elif name == STREAM_OFFSET:
            kind, _, number = value.partition("=")
            if value in {"first", "last", "next"}:
                arguments[name] = value
            elif kind == "offset":
                arguments[name] = integer(name, number, 0)
            elif kind == "timestamp":
                arguments[name] = timestamp_of(integer(name, number, 0))
    return arguments
