"""A handler's settings."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import timedelta, tzinfo
from itertools import islice
from math import ceil, inf
from typing import TYPE_CHECKING, Any

from ...exceptions import DecodeError
from ...queue import Queue
from ...settings.queue_arguments import milliseconds
from ...transport.base import Arguments
from ..messages.models import Model
from .failures import ErrorClasses, ErrorRules

if TYPE_CHECKING:
    from .timetable import Timetable

type Delay = float | timedelta
MAX_DELAYS = 100
"""The maximum length of `backoff`. Each different delay needs a queue."""
MAX_KEEP = timedelta(days=3650)
"""The longest TTL of a message."""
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
    """The limit on concurrent calls: the handler's own, or else the worker's, or 1 with `batch`."""
    max_crashes: int | None = None
    """How many runs of a redelivered message may end with a dead worker or a lost lease."""
    model: Model | None = None
    """The validator of a typed body."""
    errors: ErrorRules = field(default_factory=ErrorRules)
    compression: str | None = None
    """The codec for replies and results."""
    keep: int = 0
    """How long a result is stored, in milliseconds."""
    schedule: Timetable | None = None
    batch: int = 0
    """The maximum number of jobs in one call, or 0 if the function takes a single one."""
    batch_wait: float = 0
    """The seconds for which an incomplete batch waits for more jobs."""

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


def parse_keep(keep: Delay | None) -> int:
    """Return the lifetime of a result in milliseconds, or 0 for none."""
    seconds = parse_timeout("keep", keep) or 0
    if seconds > MAX_KEEP.total_seconds():
        raise ValueError(f"keep must be at most {MAX_KEEP.days} days, got {keep!r}")
    return ceil(seconds * 1000)


def parse_schedule(
    schedule: str | Delay | None, timezone: str | tzinfo | None, model: Model | None
) -> Timetable | None:
    """Return the due times of a cron expression or an interval."""
    if schedule is None:
        if timezone is not None:
            raise ValueError("timezone applies to a schedule, so it requires schedule=")
        return None
    from .timetable import Timetable, to_datetime  # noqa: PLC0415 -- slow to import

    try:
        if model is not None:
            model.validate(to_datetime(0))
    except DecodeError:
        raise ValueError("a scheduled run's body is a datetime, which body_type rejects") from None
    if isinstance(schedule, str):
        return Timetable(schedule, timezone)
    return Timetable(max(round(1000 * (parse_timeout("schedule", schedule) or 0)), 1), timezone)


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
