"""A handler's settings."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import islice
from math import inf
from typing import Any

from ..queue import Queue
from ..settings.queue_arguments import milliseconds
from ..transport.base import Arguments
from .failures import ErrorClasses, ErrorRules
from .models import Model

type Delay = float | timedelta
MAX_DELAYS = 100
"""The maximum length of `backoff`. Each different delay needs a queue."""
NO_GENERATORS = (
    "a worker does not run generators: remove `yield` from the function, and return a list instead"
)


@dataclass(slots=True, eq=False, kw_only=True)
class Handler:
    """A function that is registered for a queue."""

    function: Callable[[Any], Any]
    is_async: bool
    pass_message: bool
    queue: str
    definition: Queue | None
    """The queue's arguments and bindings, or `None` if only its name was given."""
    retries: int | None
    delays: tuple[int, ...]
    """The delay before each retry, in milliseconds. The last one repeats."""
    timeout: float | None
    """The time limit of one attempt, in seconds."""
    concurrency: int
    """The handler's own limit, or else the worker's."""
    max_crashes: int | None = None
    """How many runs of a redelivered message may end with a dead worker or a lost lease."""
    model: Model | None = None
    """The validator of a typed body."""
    errors: ErrorRules = field(default_factory=ErrorRules)
    compression: str | None = None
    """The codec for replies."""

    @property
    def consumer_arguments(self) -> Arguments:
        """The arguments for `basic.consume`."""
        return None if self.definition is None else self.definition.consumer_arguments

    def delay_after(self, attempt: int) -> int:
        """Return the delay in milliseconds after a failed attempt. The first attempt is 1."""
        return self.delays[min(attempt, len(self.delays)) - 1]


def parse_error_classes(raises: object) -> ErrorClasses:
    """Return one or several exception classes as a tuple."""
    classes: tuple[Any, ...] = tuple(raises) if isinstance(raises, Iterable) else (raises,)
    if not all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
        raise TypeError(f"raises must list exception classes, got {raises!r}")
    return classes


def parse_timeout(name: str, timeout: object) -> float | None:
    """Return a time limit in seconds."""
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
    if seconds is None:
        return None
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 < seconds < inf:
        raise ValueError(f"{name} must be a positive number of seconds or None, got {timeout!r}")
    return seconds


def parse_backoff(backoff: Delay | Iterable[Delay], retries: int | None) -> tuple[int, ...]:
    """Return the delays that `retries` retries use, in milliseconds."""
    given: Iterable[Any] = (
        backoff if isinstance(backoff, Iterable) and not isinstance(backoff, str) else (backoff,)
    )
    needed = MAX_DELAYS + 1 if retries is None else min(retries, MAX_DELAYS + 1)
    delays = tuple(map(milliseconds, islice(given, needed)))
    if needed and not (0 < len(delays) <= MAX_DELAYS and min(delays) >= 0):
        raise ValueError(f"backoff must have 1 to {MAX_DELAYS} delays, none of them negative")
    return delays
