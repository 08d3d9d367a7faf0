"""The headers that carry the `DelaySeconds` and `message_attributes` arguments of `publish`.

As headers, they pass through routing, publish buffers and bridges. The delay header is removed when
the delay is applied, so that a retry or a dead letter is not delayed again.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from minibroker.wire.properties import Properties

from .message_groups import with_group_headers

SQS_ARGUMENTS = (
    "MessageGroupId", "MessageDeduplicationId", "DelaySeconds", "delay_seconds",
    "message_attributes",
)  # fmt: skip
DELAY_HEADER = "x-minibroker-delay-seconds"
DELAY_UNSUPPORTED = (
    "delay_seconds and DelaySeconds require a backend, and a broker would deliver the message "
    "immediately: use JobClient.send(delay=), or publish to an 'x-delayed-message' exchange with "
    "an 'x-delay' header"
)
ATTRIBUTES_HEADER = "x-message-attributes"


def with_sqs_headers(
    headers: Mapping[str, Any] | None, arguments: Mapping[str, Any], can_delay: bool
) -> dict[str, Any]:
    """Return a copy of `headers` with a header for each SQS argument among `arguments`.

    Raises `ValueError` for an invalid delay or, without `can_delay`, for any delay other than 0.
    """
    get = arguments.get
    result = with_group_headers(headers, get("MessageGroupId"), get("MessageDeduplicationId"))
    delay = get("DelaySeconds") if get("delay_seconds") is None else get("delay_seconds")
    if delay is not None:
        result[DELAY_HEADER] = _whole_seconds(delay)
        if not can_delay and float(delay):
            raise ValueError(DELAY_UNSUPPORTED)
    if attributes := get("message_attributes"):
        result[ATTRIBUTES_HEADER] = checked_attributes(attributes)
    return result


def _whole_seconds(delay: Any) -> int:
    with suppress(TypeError, ValueError, OverflowError):
        if int(delay) >= 0:
            return int(delay)
    raise ValueError(f"the delay must be a non-negative number of seconds, not {delay!r}")


def checked_attributes(attributes: object) -> dict[str, dict[str, Any]]:
    """Copy message attributes in boto3's format. Raises `ValueError` for any other format."""
    if not isinstance(attributes, Mapping):
        raise ValueError(f"message_attributes must be a dict, not {type(attributes).__name__}")
    return {str(name): _checked_attribute(name, value) for name, value in attributes.items()}


def _checked_attribute(name: object, value: object) -> dict[str, Any]:
    match value:
        case {"DataType": str(kind), "StringValue": str(text)}:
            return {"DataType": kind, "StringValue": text}
        case {"DataType": str(kind), "BinaryValue": str(text)}:
            return {"DataType": kind, "BinaryValue": text.encode()}
        case {"DataType": str(kind), "BinaryValue": bytes() | bytearray() as data}:
            return {"DataType": kind, "BinaryValue": bytes(data)}
    raise ValueError(
        f"message attribute {name!r} must be a dict with 'DataType' and either 'StringValue' (str) "
        f"or 'BinaryValue' (bytes), not {value!r}"
    )


def pop_delay(properties: Properties) -> tuple[Properties, int]:
    """Remove `DelaySeconds` from the headers, and return it in milliseconds. SQS needs a 0 kept."""
    headers = dict(properties.headers or {})
    seconds = headers.pop(DELAY_HEADER)
    if not isinstance(seconds, int | float) or not 0 < seconds < math.inf:
        return properties, 0
    return properties.replace(headers=headers or None), round(1000 * seconds)
