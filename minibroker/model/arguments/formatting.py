"""Formatting helpers for error texts that imitate RabbitMQ's.

RabbitMQ embeds Erlang terms in its errors, so values are formatted as Erlang prints them.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from datetime import datetime
from decimal import Decimal

from ...errors import PreconditionFailed
from ...wire.fields import scaled, type_name

MAX_EXACT_FLOAT = 1 << 53
"""From here on floats cannot represent every integer, and Erlang prints them with an exponent."""


def resource_label(kind: str, name: str, vhost: str) -> str:
    """Format a queue or exchange for an error text, as in `queue 'jobs' in vhost '/'`."""
    return f"{kind} '{name}' in vhost '{vhost}'"


def invalid_argument(key: str, label: str, reason: str) -> PreconditionFailed:
    """Build the error for an invalid argument value; `reason` is an Erlang term."""
    return PreconditionFailed(f"invalid arg '{key}' for {label}: {reason}")


def erlang_string(text: str) -> str:
    """Format a string as Erlang prints it, escaped and in double quotes."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def erlang_term(value: object) -> str:
    """Format an AMQP field value as an Erlang term. Raises `TypeError` for any other value."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return _erlang_float(value)
    if isinstance(value, str):
        return f"<<{erlang_string(value)}>>"
    if isinstance(value, bytes | bytearray):
        return f"<<{erlang_string(value.decode('utf-8', 'backslashreplace'))}>>"
    if value is None:
        return "undefined"
    return _number_or_container(value)


def _number_or_container(value: object) -> str:
    if isinstance(value, datetime):
        return str(int(value.timestamp()))
    if isinstance(value, Decimal):
        scale, number = scaled(value)
        return f"{{{scale},{number}}}"
    if isinstance(value, Mapping):
        fields = (f"{{{erlang_term(key)},{_typed_term(field)}}}" for key, field in value.items())
        return f"[{','.join(fields)}]"
    if isinstance(value, list | tuple):
        return f"[{','.join(f'{{{_typed_term(element)}}}' for element in value)}]"
    if isinstance(value, int):
        return str(int(value))
    raise TypeError(f"{value!r} is not a valid AMQP field value")


def _typed_term(value: object) -> str:
    return f"{type_name(value)},{erlang_term(value)}"


def _erlang_float(value: float) -> str:
    """Format a float in the shorter of two notations, as Erlang does: `100.0`, but `1.0e3`."""
    if not math.isfinite(value):
        return repr(value)
    plain = f"{Decimal(repr(value)):f}"
    plain = plain if "." in plain else f"{plain}.0"
    mantissa, exponent = f"{Decimal(repr(value)).normalize():e}".split("e")
    scientific = f"{mantissa if '.' in mantissa else mantissa + '.0'}e{int(exponent)}"
    return scientific if len(scientific) < len(plain) or abs(value) >= MAX_EXACT_FLOAT else plain
