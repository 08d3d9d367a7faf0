"""Validates and normalizes the values that an application supplies for method fields."""

from __future__ import annotations

import math
import operator
from typing import Any

from minibroker.wire.amqp.spec import LAYOUTS, MethodRecord, method_name

SIZES = {"octet": 1 << 8, "short": 1 << 16, "long": 1 << 32, "longlong": 1 << 64}


def validate_fields(method: MethodRecord) -> MethodRecord:
    """Return a copy of the method with validated fields, and with flags converted to `bool`.

    Raises `TypeError` or `ValueError`, naming the field. If it were sent, the broker would close
    the connection, which would affect all of its other users.
    """
    class_id, method_id, layout = LAYOUTS[type(method)]
    record: Any = method
    values: list[Any] = []
    for name, domain, value in zip(record._fields, layout.domains, method, strict=True):
        try:
            values.append(_validate_field(domain, value))
        except (TypeError, ValueError) as error:
            where = method_name(class_id, method_id)
            raise type(error)(f"{where}: {name} is {value!r}, {error}") from None
    given: MethodRecord = type(record)(*values)
    return given


def body_bytes(body: object) -> bytes:
    """Return a message body as immutable bytes. Raises `TypeError` if it is not bytes-like."""
    if isinstance(body, (bytes, bytearray, memoryview)):
        return bytes(body)
    raise TypeError(f"the body is of type {type(body).__name__}, not bytes")


def check_names(exchange: str, routing_key: str) -> None:
    """Raise `TypeError` unless the exchange and the routing key are strings."""
    for name, value in (("exchange", exchange), ("routing key", routing_key)):
        if not isinstance(value, str):
            raise TypeError(f"basic.publish: {name} is {value!r}, not a str")


def is_finite(value: Any) -> bool:
    """Return whether a field value contains no NaN or infinity at any depth."""
    if isinstance(value, dict | list | tuple):
        return all(map(is_finite, value.values() if isinstance(value, dict) else value))
    return not isinstance(value, float) or math.isfinite(value)


def _validate_field(domain: str, value: Any) -> Any:
    if domain == "bit":
        return bool(value)
    if domain == "shortstr":
        if not isinstance(value, str):
            raise TypeError("not a str")
        if len(value.encode(errors="surrogatepass")) > 255:
            raise ValueError("longer than 255 bytes")
    elif domain in SIZES:
        try:
            value = operator.index(value)
        except TypeError:
            raise TypeError("not an integer") from None
        if not 0 <= value < SIZES[domain]:
            raise ValueError(f"not between 0 and {SIZES[domain] - 1}")
    return value
