"""What Kombu's options of a queue are called in `queue.declare`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any


def milliseconds(seconds: float | timedelta) -> int:
    """What AMQP wants where Kombu says seconds. `TypeError` for what is no number."""
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    try:
        return round(seconds * 1000)
    except (TypeError, ValueError, OverflowError):
        raise TypeError(f"seconds are wanted, as a number: not {seconds!r}") from None


SETTINGS: dict[str, tuple[str, Callable[[float], int]]] = {
    "expires": ("x-expires", milliseconds),
    "message_ttl": ("x-message-ttl", milliseconds),
    "max_length": ("x-max-length", int),
    "max_length_bytes": ("x-max-length-bytes", int),
    "max_priority": ("x-max-priority", int),
}
"""An option: the argument that says it, and how to write its value."""


def to_rabbitmq_queue_arguments(
    arguments: Mapping[str, Any] | None, **options: float | None
) -> dict[str, Any]:
    """Arguments of a queue with those that say its options: `expires` and `message_ttl` in seconds,
    `max_length`, `max_length_bytes`, `max_priority`. None says nothing.

    `TypeError` for another option.
    """
    said = dict(arguments or {})
    for name, value in options.items():
        if name not in SETTINGS:
            raise TypeError(f"no option {name!r} of a queue (there are {', '.join(SETTINGS)})")
        if value is not None:
            argument, written = SETTINGS[name]
            said[argument] = written(value)
    return said
