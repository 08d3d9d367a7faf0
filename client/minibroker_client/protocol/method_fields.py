"""What an application gives for the fields of a method, as the wire has it."""

from __future__ import annotations

import math
import operator
from typing import Any

from minibroker.wire.amqp.spec import LAYOUTS, MethodRecord, method_name

SIZES = {"octet": 1 << 8, "short": 1 << 16, "long": 1 << 32, "longlong": 1 << 64}


def told(method: MethodRecord) -> MethodRecord:
    """The method, with truth values for whatever says yes or no.

    `TypeError` or `ValueError` names a field that cannot be sent: a broker would close the
    connection for it, and so stop everybody else there.
    """
    class_id, method_id, layout = LAYOUTS[type(method)]
    record: Any = method
    values: list[Any] = []
    for name, domain, value in zip(record._fields, layout.domains, method, strict=True):
        try:
            values.append(_told(domain, value))
        except (TypeError, ValueError) as error:
            where = method_name(class_id, method_id)
            raise type(error)(f"{where}: {name} is {value!r}, {error}") from None
    given: MethodRecord = type(record)(*values)
    return given


def content(body: object) -> bytes:
    """The body of a message as bytes that nobody changes; `TypeError` for what is none."""
    if isinstance(body, (bytes, bytearray, memoryview)):
        return bytes(body)
    raise TypeError(f"the body is of type {type(body).__name__}, not bytes")


def check_names(exchange: str, routing_key: str) -> None:
    """`TypeError` for what a message is published with and is no text."""
    for name, value in (("exchange", exchange), ("routing key", routing_key)):
        if not isinstance(value, str):
            raise TypeError(f"basic.publish: {name} is {value!r}, not a str")


def is_finite(value: Any) -> bool:
    """Whether there is no NaN and no infinity in a value of a field table, at any depth."""
    if isinstance(value, dict | list | tuple):
        return all(map(is_finite, value.values() if isinstance(value, dict) else value))
    return not isinstance(value, float) or math.isfinite(value)


def _told(domain: str, value: Any) -> Any:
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
            raise TypeError("not a whole number") from None
        if not 0 <= value < SIZES[domain]:
            raise ValueError(f"not 0 to {SIZES[domain] - 1}")
    return value
