"""Encodes and decodes the AMQP 1.0 type system.

Numbers keep their width, using the same classes as AMQP 0-9-1 field tables. A plain `int` is
encoded with 32 bits, or with 64 if necessary. Source: AMQP 1.0 part 1, "Types".
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

from ...errors import SyntaxInvalid
from ..fields import MAX_DEPTH
from ..typed_values import Byte, Float, Long, Short, UnsignedByte, UnsignedInt, UnsignedShort

MAX_ITEMS = 1 << 16
"""Maximum number of values that are decoded from one frame or message."""
SPARE_ITEMS = 100
"""How many more values than bytes an input may have, thanks to arrays of zero-width items."""
MAX_COMPOSITE_KEYS = 32
"""Maximum number of UUIDs and described values among a map's keys. A sender can choose them so
that their hashes collide, which makes building a dict quadratic.
"""


class Symbol(str):
    """An AMQP `symbol`: an ASCII name such as `amqp:accepted:list`."""

    __slots__ = ()


class UnsignedLong(int):
    """An unsigned 64-bit integer."""

    __slots__ = ()


class Timestamp(int):
    """An AMQP `timestamp`: milliseconds since the Unix epoch."""

    __slots__ = ()


class Char(str):
    """An AMQP `char`: a single Unicode character."""

    __slots__ = ()


class RawDecimal(bytes):
    """An IEEE 754 decimal of 4, 8 or 16 bytes, passed through without being interpreted."""

    __slots__ = ()


class Array(list[Any]):
    """An AMQP `array`: a sequence of values of a single type."""

    __slots__ = ()

    def __repr__(self) -> str:
        # Items can share one long descriptor, which the full text would repeat for each of them.
        return repr(self[:8])[:-1] + (", ...]" if len(self) > 8 else "]")


class Encoded(bytes):
    """A value that is already encoded, which `encode` passes through."""

    __slots__ = ()


class Described(NamedTuple):
    """A value with a descriptor (a number or a symbol) that identifies its meaning."""

    descriptor: Any
    value: Any


type Value = Any
"""`None`, bool, int, float, str, bytes, UUID, list, Mapping, or one of this module's classes."""

_NUMBERS: dict[type, tuple[int, str]] = {
    UnsignedByte: (0x50, "B"),
    Byte: (0x51, "b"),
    UnsignedShort: (0x60, "H"),
    Short: (0x61, "h"),
    UnsignedInt: (0x70, "I"),
    Float: (0x72, "f"),
    UnsignedLong: (0x80, "Q"),
    Long: (0x81, "q"),
    float: (0x82, "d"),
    Timestamp: (0x83, "q"),
}
"""The full-width constructor and the `struct` format of each numeric type."""


# -- Encoding


def encode(value: Value) -> bytes:
    """Encode a value with its constructor. Raises `TypeError` if AMQP 1.0 has no matching type."""
    make = _ENCODERS.get(type(value)) or _of_base_class(_ENCODERS, value)
    return make(value)


def _of_base_class[T](table: dict[type, T], value: Value) -> T:
    for kind, found in table.items():
        if isinstance(value, kind):
            return found
    raise TypeError(f"AMQP 1.0 has no type for {type(value).__name__}")


def _packed(code: int, layout: str) -> Callable[[Any], bytes]:
    pack = struct.Struct(f">B{layout}").pack
    return lambda value: pack(code, value)


def _short_or(zero: bytes, small: int, pack: Callable[[Any], bytes]) -> Callable[[int], bytes]:
    def encode_number(value: int) -> bytes:
        if not value:
            return zero
        return bytes((small, value)) if 0 <= value < 256 else pack(value)

    return encode_number


def _short_signed_or(small: int, pack: Callable[[Any], bytes]) -> Callable[[int], bytes]:
    return lambda value: bytes((small, value & 0xFF)) if -128 <= value < 128 else pack(value)


def _sized(small: int, data: bytes) -> bytes:
    """Encode length-prefixed bytes. The wide constructor is always the small one plus 16."""
    size = len(data)
    if size < 256:
        return bytes((small, size)) + data
    return struct.pack(">BI", small + 0x10, size) + data


_long = _short_signed_or(0x55, _packed(0x81, "q"))
_int = _short_signed_or(0x54, _packed(0x71, "i"))


def _plain_int(value: int) -> bytes:
    if -(1 << 31) <= value < 1 << 31:
        return _int(value)
    if value < 1 << 63:
        return _long(value)
    return _packed(0x80, "Q")(value)


def _compound(small: int, count: int, items: bytes) -> bytes:
    """Encode a list or map from its encoded items. The size field includes the count field."""
    if len(items) < 255 and count < 256:
        return bytes((small, len(items) + 1, count)) + items
    return struct.pack(">BII", small + 0x10, len(items) + 4, count) + items


def _list(value: Any) -> bytes:
    return _compound(0xC0, len(value), b"".join(map(encode, value))) if value else b"\x45"


def _map(value: Mapping[Any, Any]) -> bytes:
    items = b"".join([encode(each) for pair in value.items() for each in pair])
    return _compound(0xC1, 2 * len(value), items)


def _array(value: Array) -> bytes:
    """Encode an array: the widest constructor for the item type, then the bare items."""
    constructor, items = b"", list(value)
    if value and isinstance(value[0], Described):
        constructor, items = b"\x00" + encode(value[0].descriptor), [each.value for each in value]
    first = items[0] if items else None
    code, make = _ITEMS.get(type(first)) or _of_base_class(_ITEMS, first)
    data = constructor + bytes((code,)) + b"".join(map(make, items))
    return struct.pack(">BII", 0xF0, len(data) + 4, len(items)) + data


def _wide(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def _wide_list(values: list[Any]) -> bytes:
    items = b"".join(map(encode, values))
    return struct.pack(">II", len(items) + 4, len(values)) + items


_ENCODERS: dict[type, Callable[[Any], bytes]] = {
    **{kind: _packed(code, layout) for kind, (code, layout) in _NUMBERS.items()},
    UnsignedInt: _short_or(b"\x43", 0x52, _packed(0x70, "I")),
    UnsignedLong: _short_or(b"\x44", 0x53, _packed(0x80, "Q")),
    Long: _long,
    type(None): lambda _: b"\x40",
    bool: lambda value: b"\x41" if value else b"\x42",
    int: _plain_int,
    str: lambda value: _sized(0xA1, value.encode()),
    bytes: lambda value: _sized(0xA0, value),
    Symbol: lambda value: _sized(0xA3, value.encode("ascii")),
    Char: lambda value: b"\x73" + value.encode("utf-32-be"),
    RawDecimal: lambda value: bytes(({4: 0x74, 8: 0x84, 16: 0x94}[len(value)],)) + value,
    Encoded: lambda value: value,
    UUID: lambda value: b"\x98" + value.bytes,
    list: _list,
    tuple: _list,
    dict: _map,
    Mapping: _map,
    Array: _array,
    Described: lambda value: b"\x00" + encode(value.descriptor) + encode(value.value),
}
"""Encoders by type. Small integers use the compact encodings."""
_ITEMS: dict[type, tuple[int, Callable[[Any], bytes]]] = {
    type(None): (0x40, lambda _: b""),
    Symbol: (0xB3, lambda value: _wide(value.encode("ascii"))),
    str: (0xB1, lambda value: _wide(value.encode())),
    bytes: (0xB0, _wide),
    UUID: (0x98, lambda value: value.bytes),
    **{kind: (code, struct.Struct(f">{layout}").pack) for kind, (code, layout) in _NUMBERS.items()},
    bool: (0x56, lambda value: bytes((value,))),
    int: (0x81, struct.Struct(">q").pack),
    dict: (0xD1, lambda value: _wide_list([each for pair in value.items() for each in pair])),
    list: (0xD0, _wide_list),
}
"""The constructor and the encoder for array items, by type."""


# -- Decoding


class Budget:
    """The number of values that may still be decoded from one input."""

    __slots__ = ("_left", "_limit")

    def __init__(self, limit: int) -> None:
        self._left = self._limit = limit

    @classmethod
    def of(cls, data: bytes) -> Budget:
        """Return the default budget, which is proportional to the size of the input."""
        return cls(min(len(data) + SPARE_ITEMS, MAX_ITEMS))

    def spend(self, count: int, depth: int = 0) -> None:
        """Account for `count` values inside a value at `depth`. Raises `SyntaxInvalid`."""
        self._left -= count
        if self._left < 0:
            raise SyntaxInvalid(f"too many values to decode: the limit is {self._limit}")
        if depth >= MAX_DEPTH:
            raise SyntaxInvalid(f"values are nested more than {MAX_DEPTH} deep")


def decode(
    data: bytes, at: int = 0, budget: Budget | None = None, depth: int = 0
) -> tuple[Value, int]:
    """Decode the value at offset `at`; return it and the offset after it.

    Raises `SyntaxInvalid`, also if the value contains more values than `budget` allows.
    """
    budget = budget or Budget.of(data)
    try:
        code = data[at]
        if not code:
            budget.spend(1, depth)
            descriptor, at = _read_descriptor(data, at + 1, budget)
            value, at = decode(data, at, budget, depth + 1)
            return Described(descriptor, value), at
        return _DECODERS[code](data, at + 1, budget, depth)
    except IndexError, struct.error:
        raise SyntaxInvalid(f"the value at byte {at} runs past the end") from None
    except KeyError as error:
        raise SyntaxInvalid(f"0x{error.args[0]:02x} is not an AMQP 1.0 type code") from None
    except UnicodeDecodeError:
        raise SyntaxInvalid(f"the string at byte {at} has an invalid encoding") from None


def skip(data: bytes, at: int) -> int:
    """Return the offset after the value at `at`, without decoding it. Raises `SyntaxInvalid`.

    The constructor's high nibble determines the value's width, or that of its size field (1.2).
    """
    start, remaining = at, 1
    for _ in range(2 * MAX_DEPTH):
        if at >= len(data):
            break
        code = data[at]
        if not code:  # a descriptor and a value follow
            at, remaining = at + 1, remaining + 1
            continue
        if code not in _DECODERS:
            raise SyntaxInvalid(f"0x{code:02x} is not an AMQP 1.0 type code")
        after = at + 1 + WIDTHS[code >> 4]
        at = after + (int.from_bytes(data[at + 1 : after], "big") if code >= VARIABLE else 0)
        remaining -= 1
        if not remaining and at <= len(data):
            return at
    raise SyntaxInvalid(
        f"the value at byte {start} runs past the end or is nested more than {MAX_DEPTH} deep"
    )


def split_map(data: bytes) -> dict[Any, Encoded]:
    """Decode the keys of a map that has been validated before, and leave its values encoded."""
    at, items = 1 + 2 * WIDTHS[data[0] >> 4], {}
    budget = Budget(len(data))
    while at < len(data):
        key, start = decode(data, at, budget)
        at = skip(data, start)
        items[key] = Encoded(data[start:at])
    return items


WIDTHS = {4: 0, 5: 1, 6: 2, 7: 4, 8: 8, 9: 16, 0xA: 1, 0xB: 4, 0xC: 1, 0xD: 4, 0xE: 1, 0xF: 4}
"""The width in bytes of a value, or of its size field, by the high nibble of its constructor."""
VARIABLE, COMPOUND = 0xA0, 0xC0
"""The lowest constructors of values that have a size field, and of lists, maps and arrays."""
EMPTY_LIST = 0x45
type _Reader = Callable[[bytes, int, Budget, int], tuple[Any, int]]


def _read_descriptor(data: bytes, at: int, budget: Budget) -> tuple[Any, int]:
    code = data[at]
    if not 0 < code < COMPOUND or code == EMPTY_LIST:
        raise SyntaxInvalid(f"the descriptor at byte {at} is not a simple value")
    return _DECODERS[code](data, at + 1, budget, 0)


def _always(value: Any) -> _Reader:
    return lambda _data, at, _budget, _depth: (value, at)


def _number(layout: str, kind: Callable[[Any], Any]) -> _Reader:
    unpack, size = struct.Struct(f">{layout}").unpack_from, struct.calcsize(f">{layout}")
    return lambda data, at, _budget, _depth: (kind(unpack(data, at)[0]), at + size)


def _piece(data: bytes, at: int, size: int) -> bytes:
    if at + size > len(data):
        raise IndexError
    return data[at : at + size]


def _fixed(size: int, kind: Callable[[bytes], Any]) -> _Reader:
    return lambda data, at, _budget, _depth: (kind(_piece(data, at, size)), at + size)


def _variable(wide: bool, kind: Callable[[bytes], Any]) -> _Reader:
    def read(data: bytes, at: int, _budget: Budget, _depth: int) -> tuple[Any, int]:
        size, at = _size(data, at, wide)
        return kind(_piece(data, at, size)), at + size

    return read


def _size(data: bytes, at: int, wide: bool) -> tuple[int, int]:
    if wide:
        return int.from_bytes(_piece(data, at, 4), "big"), at + 4
    return data[at], at + 1


def _read_list(
    wide: bool, data: bytes, at: int, budget: Budget, depth: int
) -> tuple[list[Any], int]:
    size, at = _size(data, at, wide)
    end = at + size
    if end > len(data):
        raise IndexError
    count, at = _size(data, at, wide)
    budget.spend(count, depth)
    items = []
    for _ in range(count):
        code = data[at]
        if code:  # `decode`, inlined to save a call per item
            item, at = _DECODERS[code](data, at + 1, budget, depth + 1)
        else:
            item, at = decode(data, at, budget, depth + 1)
        items.append(item)
    if at != end:
        raise SyntaxInvalid(
            f"{count} items end at byte {at}, but their declared size ends at byte {end}"
        )
    return items, end


def _read_map(
    wide: bool, data: bytes, at: int, budget: Budget, depth: int
) -> tuple[dict[Any, Any], int]:
    items, end = _read_list(wide, data, at, budget, depth)
    if len(items) % 2:
        raise SyntaxInvalid(f"the map at byte {at} has a key without a value")
    keys = items[::2]
    if len(keys) > MAX_COMPOSITE_KEYS and _count_composite(keys) > MAX_COMPOSITE_KEYS:
        raise SyntaxInvalid(
            f"the map at byte {at} has more than {MAX_COMPOSITE_KEYS} UUID or described keys"
        )
    try:
        return dict(zip(keys, items[1::2], strict=True)), end
    except TypeError:
        raise SyntaxInvalid(f"the map at byte {at} has a key that is not a simple value") from None


def _count_composite(keys: list[Any]) -> int:
    return sum(type(key) in {UUID, Described} for key in keys)


def _read_array(wide: bool, data: bytes, at: int, budget: Budget, depth: int) -> tuple[Array, int]:
    size, at = _size(data, at, wide)
    end = at + size
    if end > len(data):
        raise IndexError
    count, at = _size(data, at, wide)
    budget.spend(count, depth)
    descriptor = None
    is_described = not data[at]
    if is_described:
        descriptor, at = _read_descriptor(data, at + 1, budget)
    item = _DECODERS[data[at]]
    at += 1
    items = Array()
    for _ in range(count):
        value, at = item(data, at, budget, depth + 1)
        items.append(Described(descriptor, value) if is_described else value)
    if at != end:
        raise SyntaxInvalid(
            f"{count} items end at byte {at}, but their declared size ends at byte {end}"
        )
    return items, end


_DECODERS: dict[int, _Reader] = {
    **{code: _number(layout, kind) for kind, (code, layout) in _NUMBERS.items()},
    0x40: _always(None),
    0x41: _always(True),
    0x42: _always(False),
    0x43: _always(UnsignedInt(0)),
    0x44: _always(UnsignedLong(0)),
    0x45: lambda _data, at, _budget, _depth: ([], at),
    0x52: _number("B", UnsignedInt),
    0x53: _number("B", UnsignedLong),
    0x54: _number("b", int),
    0x55: _number("b", Long),
    0x56: _number("B", bool),
    0x71: _number("i", int),
    0x73: _fixed(4, lambda data: Char(data, "utf-32-be")),
    0x74: _fixed(4, RawDecimal),
    0x84: _fixed(8, RawDecimal),
    0x94: _fixed(16, RawDecimal),
    0x98: _fixed(16, lambda data: UUID(bytes=data)),
    0xA0: _variable(wide=False, kind=bytes),
    0xA1: _variable(wide=False, kind=bytes.decode),
    0xA3: _variable(wide=False, kind=lambda data: Symbol(data, "ascii")),
    0xB0: _variable(wide=True, kind=bytes),
    0xB1: _variable(wide=True, kind=bytes.decode),
    0xB3: _variable(wide=True, kind=lambda data: Symbol(data, "ascii")),
    0xC0: partial(_read_list, False),
    0xC1: partial(_read_map, False),
    0xD0: partial(_read_list, True),
    0xD1: partial(_read_map, True),
    0xE0: partial(_read_array, False),
    0xF0: partial(_read_array, True),
}
"""Decoders by constructor."""
