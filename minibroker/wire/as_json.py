"""Converts AMQP values to and from lossless JSON, and to a simplified JSON for display.

Values with a JSON equivalent map to it directly: strings, booleans, null, lists, tables, 32-bit
integers (AMQP's `I`) and 64-bit floats (`d`). Any other value becomes an object with one key, `$`
followed by the field's type letter:

- `{"$l": 1}` is a 64-bit integer, and `{"$T": 1700000000}` a timestamp.
- `{"$x": "AP8="}` is bytes in base64, and `{"$S": "/w=="}` a string that is not UTF-8.
- `{"$D": "1.50"}` is a decimal with its scale.
- `{"$d": "inf"}` and `{"$d": "nan"}` are floats that JSON cannot represent.
- `{"$F": {"$l": 1}}` is a table that itself has a key starting with `$`.

The conversion does not preserve the first of two fields with the same name, the bits of a NaN, the
letter `L` (equivalent to `l`), or a true octet other than 1.
"""

from __future__ import annotations

import base64
import binascii
import math
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from decimal import Decimal, InvalidOperation
from typing import Any, cast

from ..common.unix_time import EPOCH
from .amqp import encode_properties, encode_table
from .amqp.table import SECOND, timestamp_of
from .fields import FarTimestamp, FieldValue, Table
from .properties import FIELDS, PLAIN, Properties
from .typed_values import TYPES_BY_LETTER, RawLongString

type Json = Any
"""Any JSON-serializable value."""
LETTERS = {cls: letter for letter, cls in TYPES_BY_LETTER.items()}
_INT32 = 1 << 31


def bytes_to_json(data: bytes) -> str:
    """Encode bytes as a base64 string."""
    return base64.b64encode(data).decode()


def bytes_from_json(text: Json) -> bytes:
    """Decode a base64 string. Raises `ValueError`."""
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error, TypeError:
        raise ValueError(f"{text!r} is not base64") from None


# -- Simplified JSON for display


def to_readable_json(
    value: object,
    convert_bytes: Callable[[bytes], Json] = bytes_to_json,
    convert_time: Callable[[datetime], Json] = datetime.isoformat,
) -> Json:
    """Convert a value to the simplest JSON form, without type tags.

    `convert_bytes` and `convert_time` format bytes and datetimes. Other values that JSON lacks,
    such as decimals and infinity, become strings.
    """
    if value is None or isinstance(value, bool | int | str):
        return value
    if isinstance(value, float):
        return float(value) if math.isfinite(value) else str(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return convert_bytes(bytes(value))
    if isinstance(value, datetime):
        return convert_time(value)
    if isinstance(value, Mapping):
        return {
            str(name): to_readable_json(each, convert_bytes, convert_time)
            for name, each in value.items()
        }
    if isinstance(value, list | tuple):
        return [to_readable_json(each, convert_bytes, convert_time) for each in value]
    return str(value)


# -- To lossless JSON


def table_to_json(table: Table) -> Json:
    """Convert a field table to a lossless JSON object."""
    return {name: _value_to_json(value) for name, value in table.items()}


def _value_to_json(value: FieldValue) -> Json:
    if value is None or isinstance(value, bool | str):
        return value
    letter = LETTERS.get(cast("Any", type(value)))
    if letter is not None:
        return _typed_to_json(letter, value)
    if isinstance(value, FarTimestamp | datetime):
        return {"$T": _seconds(value)}
    if isinstance(value, Decimal):
        return {"$D": str(value)}
    if isinstance(value, bytes | bytearray):
        return {"$x": bytes_to_json(bytes(value))}
    if isinstance(value, Mapping):
        table = table_to_json(value)
        return {"$F": table} if any(name.startswith("$") for name in table) else table
    if isinstance(value, Sequence):
        return [_value_to_json(each) for each in value]
    if isinstance(value, float):
        return value if math.isfinite(value) else {"$d": str(value)}
    return value if -_INT32 <= value < _INT32 else {"$l": value}


def _typed_to_json(letter: str, value: Any) -> Json:
    if isinstance(value, RawLongString):
        return {"$S": bytes_to_json(value)}
    if isinstance(value, float):
        return {f"${letter}": float(value) if math.isfinite(value) else str(float(value))}
    return {f"${letter}": int(value)}


def _seconds(when: datetime | FarTimestamp) -> int:
    """Return whole seconds since 1970, as encoded on the wire."""
    return int(when) if isinstance(when, FarTimestamp) else (when - EPOCH) // SECOND


def properties_to_json(properties: Properties) -> Json:
    """Convert the properties that are present to a JSON object, with the timestamp in seconds."""
    found: dict[str, Json] = properties.as_dict()
    if properties.headers is not None:
        found["headers"] = table_to_json(properties.headers)
    if properties.timestamp is not None:
        found["timestamp"] = _seconds(properties.timestamp)
    return found


# -- From lossless JSON


def table_from_json(found: Json) -> dict[str, FieldValue]:
    """Convert a JSON object to a field table.

    Raises `ValueError` or `TypeError` if it is invalid.
    """
    if not isinstance(found, dict):
        raise ValueError(f"{found!r} is not a table")
    table = _table(found)
    encode_table(table)  # validates, and names any value that cannot be encoded
    return table


def _value_from_json(found: Json) -> FieldValue:
    if isinstance(found, list):
        return [_value_from_json(each) for each in found]
    if not isinstance(found, dict):
        return cast("FieldValue", found)
    name, value = next(iter(found.items())) if len(found) == 1 else ("", None)
    if not name.startswith("$"):
        return _table(found)
    read = READERS.get(name[1:])
    if read is None:
        raise ValueError(f"{name!r} is not a field type")
    try:
        return read(value)
    except TypeError, OverflowError, InvalidOperation, AttributeError:
        raise ValueError(f"{value!r} is not a valid value of type {name!r}") from None


def _table(found: Json) -> dict[str, FieldValue]:
    return {name: _value_from_json(value) for name, value in found.items()}


def _timestamp(seconds: Json) -> datetime | FarTimestamp:
    """Convert seconds to a timestamp, as the wire codec does.

    Raises `TypeError` for a non-integer, and `ValueError` for a time before the year 1.
    """
    if not isinstance(seconds, int):
        raise TypeError(f"{seconds!r} is not a number of seconds")
    try:
        return timestamp_of(seconds)
    except OverflowError:
        raise ValueError(f"the timestamp {seconds} is out of range") from None


READERS: dict[str, Callable[[Any], FieldValue]] = {
    **{letter: cls for letter, cls in TYPES_BY_LETTER.items() if letter != "S"},
    "S": lambda text: RawLongString(bytes_from_json(text)),
    "x": bytes_from_json,
    "T": _timestamp,
    "D": Decimal,
    "d": float,
    "F": _table,
}
"""Decoders for tagged values, by type letter."""


def properties_from_json(found: Json) -> Properties:
    """Convert a JSON object to properties. Raises `ValueError` or `TypeError` if it is invalid."""
    if not isinstance(found, dict):
        raise ValueError(f"properties must be a JSON object, not {found!r}")
    unknown = found.keys() - set(FIELDS)
    if unknown:
        raise ValueError(f"{min(unknown)!r} is not a message property")
    values = dict(found)
    if "headers" in values:
        values["headers"] = table_from_json(values["headers"])
    if "timestamp" in values:
        values["timestamp"] = _timestamp(values["timestamp"])
    properties = Properties(**values) if values else PLAIN
    encode_properties(properties)  # validates, and names any value that cannot be encoded
    return properties
