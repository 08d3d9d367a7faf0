"""Values of every field table type, and the pairs that a headers exchange treats as equal.

Observed on RabbitMQ 3.10.8, 3.13.7 and 4.2.5; `tests/interop/test_header_values.py` verifies them.
"""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal
from typing import TYPE_CHECKING

from minibroker.wire.typed_values import (
    Byte,
    Float,
    Long,
    Short,
    UnsignedByte,
    UnsignedInt,
    UnsignedShort,
)

if TYPE_CHECKING:
    from minibroker.wire.fields import FieldValue

VALUES: dict[str, FieldValue] = {
    "byte": Byte(1),
    "unsignedbyte": UnsignedByte(1),
    "short": Short(1),
    "unsignedshort": UnsignedShort(1),
    "signedint": 1,
    "unsignedint": UnsignedInt(1),
    "long": Long(1),
    "float": Float(1),
    "double": 1.0,
    "timestamp": datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC),
    "thousand": 1000,
    "longstr": "1",
    "binary": b"1",
    "array": [],
    "table": {},
    "bool": True,
    "decimal": Decimal(1),
    "decimal of another scale": Decimal("1.0"),
    "array of signedint": [1],
    "array of long": [Long(1)],
    "table ab": {"a": 1, "b": 2},
    "table ba": {"b": 2, "a": 1},
    "void": None,
}
INTEGERS = "byte unsignedbyte short unsignedshort signedint unsignedint long"
EQUAL = ("longstr binary", "array table")
"""Groups that are equal in every version. Any other non-numeric value equals only itself."""


def matching(bound: str, version: str) -> set[str]:
    """Return the names of the header values that match a binding with the named value."""
    if bound == "void":
        return set(VALUES)
    if version == "3.10":
        numbers = [f"{INTEGERS} float double timestamp"]
    else:  # a message's timestamp is compared in milliseconds, a binding's in seconds
        numbers = [INTEGERS, "float double", "thousand timestamp"]
        bound = "long" if bound == "timestamp" else bound
    equal = (set(names.split()) for names in (*EQUAL, *numbers))
    return next((names for names in equal if bound in names), {bound})
