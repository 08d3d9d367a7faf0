"""Encodes and decodes AMQP 0-9-1 field tables.

Source: AMQP 0-9-1 section 4.2.5.5. Where RabbitMQ interprets a type letter differently, this module
follows RabbitMQ, as clients do (`rabbit_binary_parser:parse_table`): `s` is a 16-bit integer rather
than a short string, and `l` and `L` are both signed.

| letter | decoded as | encoded from |
| --- | --- | --- |
| `t` | bool: any non-zero octet is true | bool |
| `b` `B` `s` `u` `i` | Byte, UnsignedByte, Short, UnsignedShort, UnsignedInt | the same types |
| `I` | int (signed 32-bit) | int, if it fits |
| `l` `L` | Long (signed 64-bit) | `l`: Long, and any larger int |
| `f` `d` | Float (32-bit), float (64-bit) | the same types |
| `D` | Decimal: a scale octet, then a signed 32-bit integer | Decimal |
| `S` | str, or RawLongString (bytes) if it is not UTF-8 | str, RawLongString |
| `x` | bytes | bytes, bytearray |
| `T` | UTC datetime or FarTimestamp: unsigned 64-bit seconds | both, truncated to seconds |
| `A` `F` | list, dict | list or tuple, Mapping |
| `V` | None | None |
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, cast

from ...common.unix_time import EPOCH, utc_datetime
from ...errors import SyntaxInvalid
from ..fields import (
    MAX_DEPTH,
    MAX_KEY,
    MAX_VALUES,
    FarTimestamp,
    FieldValue,
    Table,
    scaled,
    short,
    type_class,
)
from ..typed_values import TYPES_BY_LETTER, RawLongString

SECOND = timedelta(seconds=1)
MAX_SECONDS = (datetime.max.replace(tzinfo=UTC) - EPOCH) // SECOND
"""The latest timestamp that `datetime` can represent: the end of the year 9999."""
MAX_DIGITS = 10
"""A decimal with more digits than this does not fit in 32 bits."""

# The encoders do not validate up front; an invalid value makes them raise one of these.
ENCODING_ERRORS = (
    ArithmeticError,
    AttributeError,
    LookupError,
    TypeError,
    ValueError,
    struct.error,
)

type Reader = Callable[[bytes, int], tuple[Any, int]]
"""Decodes the value at an offset, and returns it with the offset after it."""

OCTETS = tuple(bytes((octet,)) for octet in range(256))
"""Length prefixes for short strings. Indexing raises `IndexError` for a string that is too long."""

_INT32, _INT_BITS = 1 << 31, 32
_LAYOUTS = {"b": "b", "B": "B", "s": "h", "u": "H", "i": "I", "l": "q", "f": "f"}
"""`struct` formats for the type letters that have their own Python classes."""
_pack_u32 = struct.Struct(">I").pack
_pack_u64 = struct.Struct(">Q").pack
_pack_int = struct.Struct(">ci").pack
_pack_long = struct.Struct(">cq").pack
_encode_double = partial(struct.Struct(">cd").pack, b"d")
_pack_decimal = struct.Struct(">cBi").pack
_pack_size = struct.Struct(">cI").pack
_read_u32 = struct.Struct(">I").unpack_from
_read_u64 = struct.Struct(">Q").unpack_from
_read_decimal = struct.Struct(">Bi").unpack_from


def encode_table(table: Table) -> bytes:
    """Encode a field table, including its 32-bit length prefix.

    Errors name the field and its value.

    Raises:
        TypeError: A value has a type that AMQP lacks, such as a set or a custom object.
        ValueError: A value is out of range: an integer beyond 64 bits, a decimal beyond 32 bits, a
            datetime that is naive or before 1970, a string that is not valid Unicode, a name over
            255 bytes, or tables nested more than 100 deep.
    """
    try:
        body = encode_fields(table, 0)
        return _pack_u32(len(body)) + body
    except ENCODING_ERRORS as error:
        if not isinstance(table, Mapping):
            raise TypeError(f"{short.repr(table)} is not a field table") from error
        _check_fields(table, "", 0)
        raise ValueError(f"{short.repr(table)}: {error}") from error  # the table exceeds 4 GiB


def encode_timestamp(when: datetime | FarTimestamp) -> bytes:
    """Encode a timestamp as unsigned 64-bit seconds since 1970, truncating fractions.

    Raises `TypeError` for a naive datetime, and `ValueError` for one before 1970.
    """
    if isinstance(when, FarTimestamp):
        return _pack_u64(when)
    # Integer arithmetic: far in the future, a float would round the end of a second up.
    seconds = (when - EPOCH) // SECOND
    if seconds < 0:
        raise ValueError("a timestamp cannot be before 1970")
    return _pack_u64(seconds)


def check_short_string(label: str, value: object) -> None:
    """Raise `TypeError` or `ValueError`, naming `label`, unless the value is a short string."""
    if not isinstance(value, str):
        raise TypeError(f"{label}: {short.repr(value)} is not a string")
    try:
        size = len(value.encode())
    except UnicodeEncodeError:
        raise ValueError(f"{label}: {short.repr(value)} is not Unicode text") from None
    if size > MAX_KEY:
        raise ValueError(f"{label}: {short.repr(value)} is longer than {MAX_KEY} bytes")


def _check_fields(table: Mapping[Any, object], path: str, depth: int) -> None:
    """Raise a descriptive error for the first field that cannot be encoded."""
    for name, value in table.items():
        if not isinstance(name, str):
            where = path or "a table"
            raise TypeError(f"field name {short.repr(name)} in {where} is not a string")
        check_short_string("field name", name)
        _check_value(value, f"{path}.{name}" if path else name, depth)


def _check_value(value: object, path: str, depth: int) -> None:
    try:
        kind = type_class(value)
    except TypeError as error:
        raise TypeError(f"field {path!r}: {error}") from None
    if kind in {"table", "array"} and depth >= MAX_DEPTH:
        raise ValueError(
            f"field {path[:60]!r}: {short.repr(value)} is nested too deep; "
            f"the limit is {MAX_DEPTH} levels"
        )
    if isinstance(value, Mapping):
        _check_fields(value, path, depth + 1)
    elif isinstance(value, list | tuple):
        for index, element in enumerate(value):
            _check_value(element, f"{path}[{index}]", depth + 1)
    else:
        try:
            _encode_value(value, depth)
        except ENCODING_ERRORS as error:
            raise ValueError(
                f"field {path!r}: {short.repr(value)}{_describe_problem(value, error)}"
            ) from None


def _describe_problem(value: object, error: Exception) -> str:
    if isinstance(value, str):
        return " is not Unicode text"
    if isinstance(value, Decimal):
        return " does not fit an AMQP decimal"
    if isinstance(value, datetime) and value.utcoffset() is None:
        return " has no time zone"
    if isinstance(value, int) and not -(1 << 63) <= value < 1 << 63:
        return " does not fit 64 bits"
    return f": {error}"


def encode_fields(table: Mapping[str, object], depth: int) -> bytes:
    """Encode a table's fields without the length prefix. Raises one of `ENCODING_ERRORS`."""
    parts: list[bytes] = []
    for name, value in table.items():
        raw = name.encode()
        # Most values are strings and small integers, so these two are inlined.
        if type(value) is str:
            text = value.encode()
            parts += OCTETS[len(raw)], raw, _pack_size(b"S", len(text)), text
        elif type(value) is int and value.bit_length() < _INT_BITS:
            parts += OCTETS[len(raw)], raw, _pack_int(b"I", value)
        else:
            encode = _SCALARS.get(type(value))
            parts += OCTETS[len(raw)], raw, encode(value) if encode else _encode_value(value, depth)
    return b"".join(parts)


def _encode_value(value: object, depth: int) -> bytes:
    """Encode any field value with its type letter, including instances of subclasses."""
    encode = _SCALARS.get(type(value))
    if encode is not None:
        return encode(value)
    kind = type_class(value)
    if kind not in {"table", "array"}:
        return _BY_CLASS[kind](value)
    if depth >= MAX_DEPTH:
        raise ValueError(f"nested too deep; the limit is {MAX_DEPTH} levels")
    if isinstance(value, Mapping):
        body = encode_fields(value, depth + 1)
        return _pack_size(b"F", len(body)) + body
    elements = cast("Sequence[object]", value)
    body = b"".join([_encode_value(element, depth + 1) for element in elements])
    return _pack_size(b"A", len(body)) + body


def _encode_number(value: int | Decimal) -> bytes:
    return _encode_decimal(value) if isinstance(value, Decimal) else _encode_integer(value)


def _encode_integer(value: int) -> bytes:
    return _pack_int(b"I", value) if -_INT32 <= value < _INT32 else _pack_long(b"l", value)


def _encode_decimal(value: Decimal) -> bytes:
    if not value.is_finite() or value.adjusted() > MAX_DIGITS:
        raise ValueError("not an AMQP decimal")
    return _pack_decimal(b"D", *scaled(value))


def _encode_text(value: str) -> bytes:
    raw = value.encode()
    return _pack_size(b"S", len(raw)) + raw


def _encode_bytes(value: bytes | bytearray) -> bytes:
    return _pack_size(b"x", len(value)) + value


def _encode_datetime(value: datetime | FarTimestamp) -> bytes:
    return b"T" + encode_timestamp(value)


_SCALARS: dict[type, Callable[[Any], bytes]] = {
    bool: lambda value: b"t\x01" if value else b"t\x00",
    int: _encode_integer,
    float: _encode_double,
    Decimal: _encode_decimal,
    str: _encode_text,
    bytes: _encode_bytes,
    bytearray: _encode_bytes,
    datetime: _encode_datetime,
    type(None): lambda _: b"V",
    **{
        TYPES_BY_LETTER[letter]: partial(struct.Struct(f">c{layout}").pack, letter.encode())
        for letter, layout in _LAYOUTS.items()
    },
    RawLongString: lambda raw: _pack_size(b"S", len(raw)) + raw,
}

_BY_CLASS: dict[str, Callable[[Any], bytes]] = {
    "int": _encode_number,
    "float": _encode_double,
    "longstr": _encode_text,
    "binary": _encode_bytes,
    "timestamp": _encode_datetime,
}
"""Encoders for subclasses, by `fields.type_class`. `bool` and `None` cannot be subclassed."""


def decode_table(data: bytes, offset: int = 0) -> tuple[dict[str, FieldValue], int]:
    """Decode the length-prefixed table at `offset`; return it and the offset after it.

    If a name occurs twice, the last value wins. Raises `SyntaxInvalid`, naming the field and its
    offset, for truncated data, an unknown type, a name that is not UTF-8, or tables nested deeper
    than `fields.MAX_DEPTH`.
    """
    start = offset + 4
    if start > len(data):
        raise SyntaxInvalid(f"table at byte {offset} has no length")
    end = start + _read_u32(data, offset)[0]
    if end > len(data):
        raise SyntaxInvalid(f"table at byte {offset} runs past the end")
    return _decode_fields(data, start, end, 0), end


def check_value_count(data: bytes, offset: int) -> None:
    """Raise `SyntaxInvalid` if the table at `offset` has more than `MAX_VALUES` values.

    Call this before `decode_table` for input from a peer. It leaves other errors to that function.
    """
    if len(data) - offset <= MAX_VALUES:
        return
    with suppress(IndexError, struct.error):
        at = offset + 4
        containers = [(at + _read_u32(data, offset)[0], _TABLE)]
        for _ in range(MAX_VALUES + 1):
            while at >= containers[-1][0]:
                containers.pop()
                if not containers:
                    return
            if containers[-1][1] == _TABLE:
                at += 1 + data[at]
            if data[at] in _CONTAINERS:
                containers.append((at + 5 + _read_u32(data, at + 1)[0], data[at]))
                at += 5
            else:
                _, at = _decode_value(data, at, len(data), 0)
        raise SyntaxInvalid(f"table at byte {offset} has more than {MAX_VALUES} values")


def decode_short_string(data: bytes, at: int) -> tuple[str, int]:
    """Decode the short string at `at`; return it and the offset after it.

    Raises `IndexError` if the data is truncated, and `UnicodeDecodeError` if it is not UTF-8.
    """
    end = at + 1 + data[at]
    if end > len(data):
        raise IndexError
    return data[at + 1 : end].decode(), end


def timestamp_of(seconds: int) -> datetime | FarTimestamp:
    """Convert seconds since 1970 to a UTC datetime, or to a `FarTimestamp` after the year 9999."""
    return FarTimestamp(seconds) if seconds > MAX_SECONDS else utc_datetime(seconds)


def decode_timestamp(data: bytes, at: int) -> tuple[datetime | FarTimestamp, int]:
    """Decode the timestamp at `at`; return it in UTC, and the offset after it.

    Raises `struct.error` if the data is truncated.
    """
    seconds = _read_u64(data, at)[0]
    if seconds > MAX_SECONDS:
        return FarTimestamp(seconds), at + 8
    return utc_datetime(seconds), at + 8


def _decode_fields(data: bytes, at: int, end: int, depth: int) -> dict[str, FieldValue]:
    """Decode the fields between `at` and `end`.

    Individual values are not bounds-checked, so one may be read past `end` or come out truncated.
    `at` then differs from `end`, and the table is rejected.
    """
    fields: dict[str, FieldValue] = {}
    start = at
    try:
        while at < end:
            start = at
            at += 1 + data[at]
            name = data[start + 1 : at].decode()
            fields[name], at = _decode_value(data, at, end, depth)
    except IndexError, struct.error:
        at = end + 1
    except UnicodeDecodeError:
        if at <= end:
            raw = data[start + 1 : at]
            raise SyntaxInvalid(f"field name {raw!r} at byte {start} is not UTF-8") from None
    if at != end:
        name = data[start + 1 : start + 1 + data[start]].decode(errors="replace")
        raise SyntaxInvalid(f"field {name!r} at byte {start} runs past its table")
    return fields


def _decode_array(data: bytes, at: int, end: int, depth: int) -> list[FieldValue]:
    elements: list[FieldValue] = []
    start = at
    try:
        while at < end:
            start = at
            value, at = _decode_value(data, at, end, depth)
            elements.append(value)
    except IndexError, struct.error:
        at = end + 1
    if at != end:
        raise SyntaxInvalid(f"array element at byte {start} runs past its array")
    return elements


def _decode_value(data: bytes, at: int, end: int, depth: int) -> tuple[FieldValue, int]:
    """Decode the value whose type letter is at `at`; return it and the offset after it.

    Truncated data causes `IndexError`, `struct.error` or a returned offset past `end`.
    """
    kind = data[at]
    at += 1
    if kind == _TEXT:
        stop = at + 4 + _read_u32(data, at)[0]
        raw = data[at + 4 : stop]
        try:
            return raw.decode(), stop
        except UnicodeDecodeError:
            return RawLongString(raw), stop
    fixed = _FIXED.get(kind)
    if fixed is not None:
        unpack, size, cls = fixed
        value = unpack(data, at)[0]
        return (value if cls is None else cls(value)), at + size
    read = _OTHERS.get(kind)
    if read is not None:
        return read(data, at)
    if at > end:
        return None, at
    if kind not in _CONTAINERS:
        raise SyntaxInvalid(f"unknown field type {chr(kind)!r} at byte {at - 1}")
    if depth >= MAX_DEPTH:
        raise SyntaxInvalid(f"table or array at byte {at - 1} is nested over {MAX_DEPTH} deep")
    stop = at + 4 + _read_u32(data, at)[0]
    if stop > end:
        return None, stop
    return _CONTAINERS[kind](data, at + 4, stop, depth + 1), stop


def _decode_bytes(data: bytes, at: int) -> tuple[bytes, int]:
    end = at + 4 + _read_u32(data, at)[0]
    return data[at + 4 : end], end


def _decode_decimal(data: bytes, at: int) -> tuple[Decimal, int]:
    scale, number = _read_decimal(data, at)
    return Decimal(f"{number}E-{scale}"), at + 5


_TEXT = ord("S")
_TABLE = ord("F")

_FIXED: dict[int, tuple[Callable[[bytes, int], tuple[Any, ...]], int, Callable[[Any], Any] | None]]
_FIXED = {
    ord(letter): (
        struct.Struct(f">{layout}").unpack_from,
        struct.calcsize(f">{layout}"),
        TYPES_BY_LETTER.get("l" if letter == "L" else letter),
    )
    for letter, layout in (*_LAYOUTS.items(), ("t", "?"), ("I", "i"), ("L", "q"), ("d", "d"))
}

_OTHERS: dict[int, Reader] = {
    ord("x"): _decode_bytes,
    ord("D"): _decode_decimal,
    ord("T"): decode_timestamp,
    ord("V"): lambda _, at: (None, at),
}

_CONTAINERS: dict[int, Callable[[bytes, int, int, int], FieldValue]] = {
    ord("A"): _decode_array,
    ord("F"): _decode_fields,
}
