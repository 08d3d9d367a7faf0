"""Values of AMQP as JSON: as JSON that loses nothing, and back, and as people read them.

What JSON has is itself: text, true and false, null, lists, tables as objects, integers of 32 bits
(AMQP's `I`) and floats of 64 (`d`). Anything else is an object with one key, `$` and the letter
that the field has on the wire: `{"$l": 1}` is a 64-bit 1, `{"$T": 1700000000}` a timestamp,
`{"$x": "AP8="}` bytes in base64, `{"$D": "1.50"}` a decimal with its scale. `{"$d": "inf"}` and
`{"$d": "nan"}` are floats that JSON cannot say, `{"$S": "/w=="}` is text that is not UTF-8. A table
with a name of its own that begins so is `{"$F": {"$l": 1}}`.

Not kept are the first of two fields with one name, the bits of a float that is no number, the
letter `L`, which means what `l` means, an octet of true that is not 1, and the cluster id, which
went with AMQP 0-9.
"""

from __future__ import annotations

import base64
import binascii
import math
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from decimal import Decimal, InvalidOperation
from typing import Any, TypeAlias, cast

from .amqp import encode_properties, encode_table
from .amqp.table import EPOCH, SECOND, timestamp_of
from .fields import FarTimestamp, FieldValue, Table
from .lettered import LETTERED, OddText
from .properties import FIELDS, PLAIN, Properties

Json: TypeAlias = Any
"""Anything that JSON can say."""
LETTERS = {cls: letter for letter, cls in LETTERED.items()}
_INT32 = 1 << 31


def bytes_to_json(data: bytes) -> str:
    """Bytes as a text in base64."""
    return base64.b64encode(data).decode()


def bytes_from_json(text: Json) -> bytes:
    """The bytes of a text in base64. Raises ValueError."""
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, TypeError):
        raise ValueError(f"{text!r} is not base64") from None


# -- for people


def for_people(
    value: object,
    of_bytes: Callable[[bytes], Json] = bytes_to_json,
    of_time: Callable[[datetime], Json] = datetime.isoformat,
) -> Json:
    """A value as simple as JSON allows; `of_bytes` and `of_time` say what bytes and times become.

    What JSON lacks, such as decimals and infinity, is text.
    """
    if value is None or isinstance(value, bool | int | str):
        return value
    if isinstance(value, float):
        return float(value) if math.isfinite(value) else str(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return of_bytes(bytes(value))
    if isinstance(value, datetime):
        return of_time(value)
    if isinstance(value, Mapping):
        return {str(name): for_people(each, of_bytes, of_time) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [for_people(each, of_bytes, of_time) for each in value]
    return str(value)


# -- to JSON


def table_to_json(table: Table) -> Json:
    """A table as an object."""
    return {name: _value_to_json(value) for name, value in table.items()}


def _value_to_json(value: FieldValue) -> Json:
    if value is None or isinstance(value, bool | str):
        return value
    letter = LETTERS.get(cast("Any", type(value)))
    if letter is not None:
        return _lettered_to_json(letter, value)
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


def _lettered_to_json(letter: str, value: Any) -> Json:
    if isinstance(value, OddText):
        return {"$S": bytes_to_json(value)}
    if isinstance(value, float):
        return {f"${letter}": float(value) if math.isfinite(value) else str(float(value))}
    return {f"${letter}": int(value)}


def _seconds(when: datetime | FarTimestamp) -> int:
    """Whole seconds since 1970, as on the wire."""
    return int(when) if isinstance(when, FarTimestamp) else (when - EPOCH) // SECOND


def properties_to_json(properties: Properties) -> Json:
    """The properties that are there by their names, the timestamp in seconds since 1970."""
    found: dict[str, Json] = properties.as_dict()
    if properties.headers is not None:
        found["headers"] = table_to_json(properties.headers)
    if properties.timestamp is not None:
        found["timestamp"] = _seconds(properties.timestamp)
    return found


# -- from JSON


def table_from_json(found: Json) -> dict[str, FieldValue]:
    """The table again. Raises ValueError or TypeError that names what is no field."""
    if not isinstance(found, dict):
        raise ValueError(f"{found!r} is not a table")
    table = _table(found)
    encode_table(table)  # it names what cannot be carried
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
        raise ValueError(f"{name!r} is no type of field")
    try:
        return read(value)
    except (TypeError, OverflowError, InvalidOperation, AttributeError):
        raise ValueError(f"{value!r} is no value of type {name!r}") from None


def _table(found: Json) -> dict[str, FieldValue]:
    return {name: _value_from_json(value) for name, value in found.items()}


def _timestamp(seconds: Json) -> datetime | FarTimestamp:
    """As the wire's codec reads it. Raises TypeError for what is no number."""
    if not isinstance(seconds, int):
        raise TypeError(f"{seconds!r} is not a number of seconds")
    return timestamp_of(seconds)


READERS: dict[str, Callable[[Any], FieldValue]] = {
    **{letter: cls for letter, cls in LETTERED.items() if letter != "S"},
    "S": lambda text: OddText(bytes_from_json(text)),
    "x": bytes_from_json,
    "T": _timestamp,
    "D": Decimal,
    "d": float,
    "F": _table,
}
"""By the letter on the wire."""


def properties_from_json(found: Json) -> Properties:
    """The properties again. Raises ValueError or TypeError that names what is none."""
    if not isinstance(found, dict):
        raise ValueError(f"{found!r} are no properties")
    unknown = found.keys() - set(FIELDS)
    if unknown:
        raise ValueError(f"{min(unknown)!r} is no property")
    values = dict(found)
    if "headers" in values:
        values["headers"] = table_from_json(values["headers"])
    if "timestamp" in values:
        values["timestamp"] = _timestamp(values["timestamp"])
    properties = Properties(**values) if values else PLAIN
    encode_properties(properties)  # it names what cannot be carried
    return properties
