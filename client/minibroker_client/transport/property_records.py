"""The record of properties that is published, of whatever a program gives.

One rule for all of them: what has one obvious form in AMQP gets it, such as a UUID that becomes
text. The rest is refused; a broker in memory takes it with a warning.
"""

from __future__ import annotations

import math
import os
from collections.abc import Mapping
from datetime import UTC, datetime
from enum import Enum
from typing import Any, TypeAlias
from uuid import UUID

from minibroker.wire.amqp import encode_properties
from minibroker.wire.amqp.table import EPOCH
from minibroker.wire.fields import FarTimestamp, copy_table, is_plain
from minibroker.wire.properties import MAX_TEXT, Properties

Own: TypeAlias = tuple[Any, Any, Any, Any, str | None]
"""What one message alone has: headers, correlation id, message id, timestamp, expiration."""
NESTED = 4
"""Tables within tables that `with_own` looks into."""
_AS_THEY_ARE = frozenset({type(None), bool, bytes, datetime, float, int, str})


def record_of(values: Mapping[str, Any]) -> Properties:
    """The broker's own record; a `timestamp` may also be seconds since the epoch.

    `TypeError` for a name that is no property.
    """
    record = _record(values)
    return record if record.is_plain() else _record(_converted(values))


def checked_record(values: Mapping[str, Any]) -> Properties:
    """The same, of values that AMQP can carry; `TypeError` or `ValueError` names another."""
    record = record_of(values)
    record.encoded = encode_properties(record)
    return record


def local_record(values: Mapping[str, Any]) -> Properties:
    """The same for a broker in this process: nothing is encoded, and the headers are a copy."""
    record = _record(values)
    if not record.is_plain():
        record = _record(_converted(values))
        encode_properties(record)
        record.headers = record.headers and copy_table(record.headers)
    elif record.headers:
        record.headers = dict(record.headers)
    record.checked = True
    return record


def with_own(record: Any, own: Own) -> Properties | None:
    """A record that a transport has made, with what one message alone has.

    None where a look at that does not tell whether AMQP can carry it.
    """
    headers, correlation_id, message_id, timestamp, expiration = own
    if record.__class__ is not Properties or not (
        record.checked or record.encoded is not None or record.packed is not None
    ):
        return None
    if headers:
        is_flat = headers.__class__ is dict and is_plain(headers)
        headers = dict(headers) if is_flat else _plain_copy(headers, NESTED)
        if not isinstance(headers, dict):
            return None
    for text in (correlation_id, message_id, expiration):
        if text is not None and not (
            text.__class__ is str and len(text) <= MAX_TEXT and text.isascii()
        ):
            return None
    if timestamp is not None:
        timestamp = _time_of(timestamp)
        if timestamp.__class__ is not datetime or timestamp.tzinfo is not UTC or timestamp < EPOCH:
            return None
    made = Properties(
        record.content_type, record.content_encoding, headers or None, record.delivery_mode,
        record.priority, correlation_id, record.reply_to, expiration, message_id, timestamp,
        record.type, record.user_id, record.app_id,
    )  # fmt: skip
    made.checked = True
    return made


def _plain_copy(value: Any, depth: int) -> dict[str, Any] | list[Any] | None:
    """A copy of a dict or a list in which all is plain, or again such a dict or list; else None."""
    if value.__class__ is list:
        found: Any = _plain_copy({str(at): inner for at, inner in enumerate(value)}, depth)
        return None if found is None else list(found.values())
    if value.__class__ is not dict or not depth:
        return None
    nested: dict[str, Any] = {
        name: inner for name, inner in value.items() if inner.__class__ in {dict, list}
    }
    if not is_plain(value | dict.fromkeys(nested)):
        return None
    for name, inner in nested.items():
        nested[name] = _plain_copy(inner, depth - 1)
        if nested[name] is None:
            return None
    return value | nested


def table_of(arguments: Mapping[str, Any] | None) -> dict[str, Any]:
    """Arguments of a declaration, a binding or a consumer: a copy with the same conversions."""
    return {name: _obvious(value) for name, value in (arguments or {}).items()}


def _record(values: Mapping[str, Any]) -> Properties:
    timestamp = values.get("timestamp")
    if timestamp is None:
        return Properties(**values)
    return Properties(**{**values, "timestamp": _time_of(timestamp)})


def _time_of(timestamp: Any) -> Any:
    """The time of seconds since the epoch; anything else as it is."""
    if isinstance(timestamp, float) and math.isfinite(timestamp):
        timestamp = int(timestamp)
    if not isinstance(timestamp, int):
        return timestamp
    try:
        return datetime.fromtimestamp(timestamp, UTC)
    except (OverflowError, OSError, ValueError):  # such as milliseconds, taken for seconds
        return FarTimestamp(timestamp)


def _converted(values: Mapping[str, Any]) -> dict[str, Any]:
    return {name: _obvious(value) for name, value in values.items()}


def _obvious(value: Any) -> Any:
    """The value in its one obvious form in AMQP, if it has one; tables and arrays all through."""
    if value.__class__ in _AS_THEY_ARE:
        return value
    if isinstance(value, Enum):
        return _obvious(value.value)
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, dict):
        return {name: _obvious(inner) for name, inner in value.items()}
    if isinstance(value, list | tuple):
        return [_obvious(inner) for inner in value]
    if type(value).__module__ == "numpy" and getattr(value, "shape", None) == ():
        return value.item()
    return value
