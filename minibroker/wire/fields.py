"""The Python representation of AMQP field table values.

Headers and the arguments of declarations, bindings and consumers are field tables. For comparisons,
types are grouped as in RabbitMQ (`rabbit_misc:type_class`): all integers and decimals form one
class, both floats another, and every other type its own.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from decimal import Decimal
from functools import lru_cache
from reprlib import Repr

from .typed_values import RawLongString


class FarTimestamp(int):
    """A timestamp after the year 9999, which `datetime` cannot represent, in seconds since 1970.

    Such values come from clients that send milliseconds where AMQP specifies seconds.
    """

    __slots__ = ()


type FieldValue = (
    bool
    | int
    | float
    | str
    | bytes
    | Decimal
    | datetime
    | Sequence["FieldValue"]
    | Mapping[str, "FieldValue"]
    | None
)
"""A field value. Arrays are lists or tuples, tables are dicts, and datetimes are timezone-aware."""

type Table = Mapping[str, FieldValue]
"""A field table, typed as read-only: code that receives a table never modifies it."""

MAX_DEPTH = 100
"""Maximum nesting depth of tables. Deeper nesting would exhaust Python's stack."""
MAX_VALUES = 65_536
"""Maximum number of values, including nested ones, that a client may send in one table or frame."""
MAX_KEY = 255
"""Maximum size of a field name in UTF-8 bytes (a short string, AMQP 0-9-1 section 4.2.5.3)."""
MAX_CACHED_NAMES = 1024

_plain_names: set[str] = set()
"""Field names that `is_plain` has accepted. Values differ between messages, but names repeat."""
_INT32 = 1 << 31
_INT64_MIN, _LONG_BITS = -(1 << 63), 64
_UNCHECKED = frozenset({bool, float, type(None), bytes})
IMMUTABLE_TYPES = frozenset({str, int, bool, float, type(None), bytes, Decimal, datetime})
"""Field value types that never need to be copied or converted."""

_CLASSES: tuple[tuple[tuple[type, ...], str], ...] = (
    ((bool,), "bool"),
    ((FarTimestamp, datetime), "timestamp"),
    ((int, Decimal), "int"),
    ((float,), "float"),
    ((str, RawLongString), "longstr"),
    ((bytes, bytearray), "binary"),
    ((list, tuple), "array"),
    ((Mapping,), "table"),
    ((type(None),), "void"),
)
"""Type classes by Python type. The order matters, because `bool` is a subclass of `int`."""


@lru_cache(1000)
def _class_of(kind: type) -> str | None:
    return next((name for types, name in _CLASSES if issubclass(kind, types)), None)


short = Repr()  # abbreviates values in error messages
short.maxstring = short.maxlong = 60
short.maxother = 80  # the repr of a datetime has 75 characters


def sorted_table(table: Table) -> dict[str, FieldValue]:
    """Return a copy of the table sorted by field name (`rabbit_misc:sort_field_table`).

    Names that are not strings are allowed, because an in-memory broker accepts such tables.
    """
    return dict(sorted(table.items(), key=lambda field: str(field[0])))


def type_class(value: object) -> str:
    """Return the type class that RabbitMQ uses to compare a value (`rabbit_misc:type_class`).

    The result is "int" (including decimals), "float", "bool", "longstr", "binary", "timestamp",
    "array", "table" or "void". Raises `TypeError` if the value is not a field value.
    """
    name = _class_of(type(value))  # type: ignore[arg-type]  # classes are hashable
    if name is not None:
        return name
    raise TypeError(
        f"{short.repr(value)} of type {type(value).__name__} is not an AMQP field value"
    )


def type_name(value: object) -> str:
    """Return the name of a value's field type as it appears in RabbitMQ's error texts.

    An integer is "signedint" if it fits in 32 bits and "long" otherwise, matching how clients
    encode it. Raises `TypeError` if the value is not a field value.
    """
    own: str | None = getattr(value, "type_name", None)
    if own is not None:
        return own
    name = type_class(value)
    if name == "int":
        if isinstance(value, int):
            return "signedint" if -_INT32 <= value < _INT32 else "long"
        return "decimal"
    return "double" if name == "float" else name


def same_value(a: object, b: object) -> bool:
    """Return whether RabbitMQ considers two values equivalent: same type class and equal.

    Thus 1 differs from "1", `True` and 1.0. A decimal never equals an integer, although they share
    a type class. Timestamps are compared in whole seconds, as on the wire.
    """
    kind = type_class(a)
    if kind != type_class(b):
        return False
    if kind == "int":
        return isinstance(a, Decimal) == isinstance(b, Decimal) and a == b
    if isinstance(a, datetime) and isinstance(b, datetime):
        return int(a.timestamp()) == int(b.timestamp())
    if isinstance(a, Mapping) and isinstance(b, Mapping):
        return a.keys() == b.keys() and all(same_value(a[key], b[key]) for key in a)
    if isinstance(a, list | tuple) and isinstance(b, list | tuple):
        return len(a) == len(b) and all(map(same_value, a, b, strict=True))
    return a == b


def is_plain(table: Table) -> bool:
    """Return whether a table is certainly encodable and contains only immutable values.

    This checks only types and lengths, in a third of the time that encoding takes. `False` does not
    mean that the table is invalid.
    """
    for name in table:
        if name not in _plain_names:
            if type(name) is not str or len(name) > MAX_KEY or not name.isascii():
                return False
            if len(_plain_names) >= MAX_CACHED_NAMES:
                _plain_names.clear()
            _plain_names.add(name)
        value = table[name]
        if type(value) is str:
            if not value.isascii():
                return False
        elif type(value) is int:
            if value.bit_length() >= _LONG_BITS and value != _INT64_MIN:
                return False
        elif type(value) not in _UNCHECKED:
            return False
    return True


def scaled(value: Decimal) -> tuple[int, int]:
    """Return the wire scale and unscaled value of a finite decimal: 1.0 is (1, 10), 1 is (0, 1)."""
    # Use the digits, because `scaleb` would round to the precision of the current context.
    sign, digits, exponent = value.as_tuple()
    number: int = int("".join(map(str, digits))) * 10 ** max(int(exponent), 0)
    return max(-int(exponent), 0), -number if sign else number


def copy_table(table: Table) -> dict[str, FieldValue]:
    """Copy a table and its nested tables and arrays, so that the caller can modify the result.

    Arrays become lists, and bytearrays become bytes. All other values are shared.
    """
    return {
        key: value if type(value) in IMMUTABLE_TYPES else _copy(value)
        for key, value in table.items()
    }


def _copy(value: FieldValue) -> FieldValue:
    if isinstance(value, Mapping):
        return copy_table(value)
    if isinstance(value, bytearray):
        return bytes(value)
    if isinstance(value, list | tuple):
        return [
            element if type(element) in IMMUTABLE_TYPES else _copy(element) for element in value
        ]
    return value
