"""Field table values whose wire type differs from the default for their Python type.

These subclasses preserve the wire type: a 16-bit integer is still 16 bits after the broker
re-encodes its table. In arithmetic and comparisons they behave like their base classes. The
`type_name` values come from RabbitMQ's `rabbit_binary_parser` and appear in its error texts.
"""

from __future__ import annotations

from typing import ClassVar


class Byte(int):
    """A signed 8-bit integer."""

    __slots__ = ()
    type_name: ClassVar[str] = "byte"


class UnsignedByte(int):
    """An unsigned 8-bit integer."""

    __slots__ = ()
    type_name: ClassVar[str] = "unsignedbyte"


class Short(int):
    """A signed 16-bit integer."""

    __slots__ = ()
    type_name: ClassVar[str] = "short"


class UnsignedShort(int):
    """An unsigned 16-bit integer."""

    __slots__ = ()
    type_name: ClassVar[str] = "unsignedshort"


class UnsignedInt(int):
    """An unsigned 32-bit integer."""

    __slots__ = ()
    type_name: ClassVar[str] = "unsignedint"


class Long(int):
    """A signed 64-bit integer, encoded as such even if its value is small."""

    __slots__ = ()
    type_name: ClassVar[str] = "long"


class Float(float):
    """A 32-bit floating-point number."""

    __slots__ = ()
    type_name: ClassVar[str] = "float"


class RawLongString(bytes):
    """A long string whose bytes are not valid UTF-8."""

    type_name: ClassVar[str] = "longstr"


TYPES_BY_LETTER: dict[
    str,
    type[Byte | UnsignedByte | Short | UnsignedShort | UnsignedInt | Long | Float | RawLongString],
] = {
    "b": Byte,
    "B": UnsignedByte,
    "s": Short,
    "u": UnsignedShort,
    "i": UnsignedInt,
    "l": Long,
    "f": Float,
    "S": RawLongString,
}
"""The classes above, by their AMQP type letter."""
