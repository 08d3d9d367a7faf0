"""Values of an AMQP field table as Python values.

Headers, arguments of declarations, bindings and consumers are tables. Types are classed as RabbitMQ
classes them where it compares values (`rabbit_misc:type_class`): all integers and decimals are one
class, both floats another, everything else is its own.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from decimal import Decimal
from functools import lru_cache
from reprlib import Repr
from typing import TypeAlias

from .lettered import OddText


class FarTimestamp(int):
    """A timestamp after the year 9999, which no datetime can say: seconds since 1970.

    Clients that send milliseconds where AMQP wants seconds come that far.
    """

    __slots__ = ()


FieldValue: TypeAlias = (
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
"""What a field can hold. Arrays are lists or tuples, tables are dicts, timestamps are aware."""

Table: TypeAlias = Mapping[str, FieldValue]
"""A field table, as something to read: a table that was handed over is never changed."""

MAX_DEPTH = 100
"""Tables within tables that are taken: deeper ones would exhaust Python's stack."""
MAX_KEY = 255
"""Bytes of UTF-8 in a field's name (AMQP 0-9-1 section 4.2.5.3: a short string)."""

_INT32 = 1 << 31
_LEAST, _MOST = -(1 << 63), (1 << 63) - 1
_UNCHECKED = frozenset({bool, float, type(None), bytes})
_SHARED = frozenset({str, int, bool, float, type(None), bytes, Decimal, datetime})

_CLASSES: tuple[tuple[tuple[type, ...], str], ...] = (
    ((bool,), "bool"),
    ((FarTimestamp, datetime), "timestamp"),
    ((int, Decimal), "int"),
    ((float,), "float"),
    ((str, OddText), "longstr"),
    ((bytes, bytearray), "binary"),
    ((list, tuple), "array"),
    ((Mapping,), "table"),
    ((type(None),), "void"),
)
"""By Python type, in the order in which to ask: a bool is an int."""


@lru_cache(1000)
def _class_of(kind: type) -> str | None:
    return next((name for types, name in _CLASSES if issubclass(kind, types)), None)


short = Repr()  # values in the texts of errors
short.maxstring = short.maxlong = 60
short.maxother = 80  # a datetime has 75


def in_order(table: Table) -> dict[str, FieldValue]:
    """A new table with the fields in the order of their names (`rabbit_misc:sort_field_table`).

    A name need not be a str: a broker in memory takes such tables.
    """
    return dict(sorted(table.items(), key=lambda field: str(field[0])))


def type_class(value: object) -> str:
    """The class in which RabbitMQ compares a value (`rabbit_misc:type_class`).

    "int" (decimals too), "float", "bool", "longstr", "binary", "timestamp", "array", "table" or
    "void". Raises TypeError for what no field can hold.
    """
    name = _class_of(type(value))  # type: ignore[arg-type]  # a class can be hashed
    if name is not None:
        return name
    raise TypeError(f"{short.repr(value)} of type {type(value).__name__} is no AMQP field value")


def type_name(value: object) -> str:
    """The field type of a value in the words of RabbitMQ's error texts.

    An integer is a "signedint" where 32 bits hold it and a "long" otherwise, as clients send it.
    Raises TypeError for what no field can hold.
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
    """Whether RabbitMQ takes two values for the same: of one type class, and equal.

    So 1 is neither "1" nor True nor 1.0, and a decimal equals no integer (their class is the
    same, their values are not). Timestamps count whole seconds, as on the wire.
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
        return len(a) == len(b) and all(map(same_value, a, b))
    return a == b


def is_plain(table: Table) -> bool:
    """Whether AMQP can carry a table for sure, and a copy of it shares nothing that can change: a
    look at types and lengths, in a third of the time that encoding takes.
    """
    for name, value in table.items():
        if type(name) is not str or len(name) > MAX_KEY or not name.isascii():
            return False
        kind = type(value)
        if kind is str:
            if not value.isascii():  # type: ignore[union-attr]  # it is a str
                return False
        elif kind is int:
            if not _LEAST <= value <= _MOST:  # type: ignore[operator]  # it is an int
                return False
        elif kind not in _UNCHECKED:
            return False
    return True


def scaled(value: Decimal) -> tuple[int, int]:
    """Scale and number of a finite decimal, as on the wire: 1.0 is (1, 10), and 1 is (0, 1)."""
    # From the digits: `scaleb` would round to the precision of the caller's decimal context.
    sign, digits, exponent = value.as_tuple()
    number: int = int("".join(map(str, digits))) * 10 ** max(int(exponent), 0)
    return max(-int(exponent), 0), -number if sign else number


def copy_table(table: Table) -> dict[str, FieldValue]:
    """A copy that shares no table or array with the original; all other values are shared.

    Arrays become lists, bytearrays bytes. The result is the caller's to change.
    """
    return {key: value if type(value) in _SHARED else _copy(value) for key, value in table.items()}


def _copy(value: FieldValue) -> FieldValue:
    if isinstance(value, Mapping):
        return copy_table(value)
    if isinstance(value, bytearray):
        return bytes(value)
    if isinstance(value, list | tuple):
        return [element if type(element) in _SHARED else _copy(element) for element in value]
    return value
