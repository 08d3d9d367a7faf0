"""Validators for argument values.

Each validator returns None for a valid value, and otherwise the reason as an Erlang term. Order and
wording follow RabbitMQ's `rabbit_amqqueue` (`declare_args`, `consume_args`) and
`rabbit_misc:check_expiry`. The validators' docstrings appear in docs/reference/arguments.md as the
accepted values, so they are noun phrases.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from ...wire.fields import FieldValue, type_class, type_name
from .formatting import erlang_string

type Check = Callable[[FieldValue], str | None]

MAX_EXPIRY = 315_360_000_000
"""Maximum message TTL, `expiration` and `x-expires`: ten years, in milliseconds."""
MAX_AGE_DIGITS = 12

_AGE = re.compile(r"([0-9]+)([YMDhms])")
_AGE_UNITS = {
    "Y": 31_536_000_000,
    "M": 2_592_000_000,
    "D": 86_400_000,
    "h": 3_600_000,
    "m": 60_000,
    "s": 1_000,
}


def parse_age(text: str) -> int | None:
    """Parse an age such as "7D" (units Y, M, D, h, m, s) into milliseconds; None if invalid."""
    match = _AGE.fullmatch(text)
    if match is None or len(match[1]) > MAX_AGE_DIGITS:
        return None
    return int(match[1]) * _AGE_UNITS[match[2]] or None


def begins_with_number(text: str) -> bool:
    """Return whether a string starts with a digit. RabbitMQ fails with 541 on other ages."""
    return re.match("[0-9]", text) is not None


def integer_check(
    description: str,
    minimum: int | None = None,
    maximum: int | None = None,
    too_large_reason: str = "",
) -> Check:
    """Build a validator for integers from `minimum` (0 or 1) to `maximum`.

    `too_large_reason` is the Erlang atom reported for a value above `maximum`. `description`
    becomes the validator's docstring and appears in the manual.
    """

    def check(value: FieldValue) -> str | None:
        if type_class(value) != "int" or not isinstance(value, int):
            return erlang_string(f"expected integer, got {type_name(value)}")
        if minimum is not None and value < minimum:
            return "{value_zero,0}" if value == 0 else f"{{value_negative,{value}}}"
        return (
            f"{{{too_large_reason},{value}}}" if maximum is not None and value > maximum else None
        )

    check.__doc__ = description
    return check


check_integer = integer_check("An integer of any width")
check_not_negative = integer_check("An integer, at least 0", 0)
check_positive = integer_check("An integer, at least 1", 1)
check_expiry = integer_check("Milliseconds, from 0 to ten years", 0, MAX_EXPIRY, "value_too_large")
check_expires = integer_check("Milliseconds, from 1 to ten years", 1, MAX_EXPIRY, "value_too_large")
check_max_priority = integer_check("An integer from 0 to 255", 0, 255, "max_value_exceeded")


def check_string(value: FieldValue) -> str | None:
    """A string."""
    return None if isinstance(value, str) else f"{{unacceptable_type,{type_name(value)}}}"


def check_bool(value: FieldValue) -> str | None:
    """A boolean."""
    return None if isinstance(value, bool) else f"{{unacceptable_type,{type_name(value)}}}"


def check_max_age(value: FieldValue) -> str | None:
    """An age, such as "7D"."""
    error = check_string(value)
    if error is None and parse_age(str(value)) is None:
        return "invalid_max_age"
    return error


def check_queue_version(value: FieldValue) -> str | None:
    """1 or 2."""
    error = check_not_negative(value)
    if error is None and value not in {1, 2}:
        return erlang_string(f"unsupported queue version '{value!r}'")
    return error


def reject_queue_version_1(value: FieldValue) -> str | None:
    """Validate `x-queue-version` for profiles that no longer support version 1."""
    if value == 1 and check_integer(value) is None:
        return erlang_string("unsupported queue version '1'")
    return check_queue_version(value)


def reject_queue_mode(value: FieldValue) -> str | None:
    """Reject every `x-queue-mode` value, for profiles that no longer support the argument."""
    return check_string(value) or erlang_string(f"unsupported queue mode '{value!s}'")


def one_of(choices: tuple[str, ...], reason_template: str) -> Check:
    """Build a validator for a string in `choices`; `{}` in `reason_template` is the bad value."""

    def check(value: FieldValue) -> str | None:
        error = check_string(value)
        if error is None and value not in choices:
            return reason_template.format(value)
        return error

    return check
