"""What the value of an argument may be: each check says why not, as an Erlang term, or None.

Source of order and wording: RabbitMQ's `rabbit_amqqueue` (`declare_args`, `consume_args`) and
`rabbit_misc:check_expiry`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TypeAlias

from ...wire.fields import FieldValue, type_class, type_name
from .texts import erlang_string

Check: TypeAlias = Callable[[FieldValue], str | None]

MAX_EXPIRY = 315_360_000_000
"""The longest TTL, expiration and `x-expires`: ten years in milliseconds."""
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
    """Milliseconds from an age such as "7D" (Y, M, D, h, m, s), None if it is not one."""
    match = _AGE.fullmatch(text)
    if match is None or len(match[1]) > MAX_AGE_DIGITS:
        return None
    return int(match[1]) * _AGE_UNITS[match[2]] or None


def begins_with_number(text: str) -> bool:
    """Whether an age can be read out of it: where RabbitMQ finds no number it fails, with 541."""
    return re.match("[0-9]", text) is not None


def integer(
    values: str, least: int | None = None, most: int | None = None, above: str = ""
) -> Check:
    """A check for integers from `least` (0 or 1) to `most`; `above` is the word for a larger one.

    `values` describes them in the manual.
    """

    def check(value: FieldValue) -> str | None:
        if type_class(value) != "int" or not isinstance(value, int):
            return erlang_string(f"expected integer, got {type_name(value)}")
        if least is not None and value < least:
            return "{value_zero,0}" if value == 0 else f"{{value_negative,{value}}}"
        return f"{{{above},{value}}}" if most is not None and value > most else None

    check.__doc__ = values
    return check


check_integer = integer("An integer of any width")
check_not_negative = integer("An integer from 0", 0)
check_positive = integer("An integer from 1", 1)
check_expiry = integer("Milliseconds from 0 up to ten years", 0, MAX_EXPIRY, "value_too_large")
check_expires = integer("Milliseconds from 1 up to ten years", 1, MAX_EXPIRY, "value_too_large")
check_max_priority = integer("An integer from 0 to 255", 0, 255, "max_value_exceeded")


def check_text(value: FieldValue) -> str | None:
    """Text."""
    return None if isinstance(value, str) else f"{{unacceptable_type,{type_name(value)}}}"


def check_bool(value: FieldValue) -> str | None:
    """True or false."""
    return None if isinstance(value, bool) else f"{{unacceptable_type,{type_name(value)}}}"


def check_max_age(value: FieldValue) -> str | None:
    """An age, such as "7D"."""
    error = check_text(value)
    if error is None and parse_age(str(value)) is None:
        return "invalid_max_age"
    return error


def check_queue_version(value: FieldValue) -> str | None:
    """1 or 2."""
    error = check_not_negative(value)
    if error is None and value not in {1, 2}:
        return erlang_string(f"unsupported queue version '{value!r}'")
    return error


def refuse_queue_version_1(value: FieldValue) -> str | None:
    """What `x-queue-version` may be where version 1 is gone."""
    if value == 1 and check_integer(value) is None:
        return erlang_string("unsupported queue version '1'")
    return check_queue_version(value)


def refuse_queue_mode(value: FieldValue) -> str | None:
    """`x-queue-mode` where no value is taken any more."""
    return check_text(value) or erlang_string(f"unsupported queue mode '{value!s}'")


def one_of(choices: tuple[str, ...], refusal: str) -> Check:
    """A check for text out of `choices`; `{}` in the refusal stands for the value."""

    def check(value: FieldValue) -> str | None:
        error = check_text(value)
        if error is None and value not in choices:
            return refusal.format(value)
        return error

    return check
