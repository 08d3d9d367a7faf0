"""Conversion of Kombu-style queue options to the `x-` arguments of `queue.declare`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any


def milliseconds(seconds: float | timedelta) -> int:
    """Convert seconds or a `timedelta` to milliseconds. Raises `TypeError` for other values."""
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    try:
        return round(seconds * 1000)
    except TypeError, ValueError, OverflowError:
        raise TypeError(f"expected a number of seconds or a timedelta, got {seconds!r}") from None


def _name(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"expected the name of an exchange or a routing key, got {value!r}")
    return value


SETTINGS: dict[str, tuple[str, Callable[[Any], object]]] = {
    "expires": ("x-expires", milliseconds),
    "message_ttl": ("x-message-ttl", milliseconds),
    "max_length": ("x-max-length", int),
    "max_length_bytes": ("x-max-length-bytes", int),
    "max_priority": ("x-max-priority", int),
    "dead_letter_exchange": ("x-dead-letter-exchange", _name),
    "dead_letter_routing_key": ("x-dead-letter-routing-key", _name),
}
"""The argument name and the value converter for each queue option."""


def to_rabbitmq_queue_arguments(
    arguments: Mapping[str, Any] | None, **options: object
) -> dict[str, Any]:
    """Return a copy of `arguments` with Kombu-style options added as `x-` arguments.

    The options are `expires` and `message_ttl` (in seconds), `max_length`, `max_length_bytes`,
    `max_priority`, `dead_letter_exchange` and `dead_letter_routing_key`. `None` values are skipped.

    Raises:
        TypeError: An option is unknown.
    """
    merged = dict(arguments or {})
    for name, value in options.items():
        if name not in SETTINGS:
            raise TypeError(f"unknown queue option {name!r} (available: {', '.join(SETTINGS)})")
        if value is not None:
            argument, convert = SETTINGS[name]
            merged[argument] = convert(value)
    return merged
