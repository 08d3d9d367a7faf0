"""Kombu's helpers for retrying a call: the retry policy and `retry_over_time`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

from ..lifecycle.reconnect import intervals
from ..settings.records import DELAYS, RETRIED_CALL, RetrySettings, Unset

ONE_SECOND, NO_JITTER = Unset(1), Unset(0)

Errback = Callable[[BaseException, Iterator[float], int], float]
"""`errback(error, intervals, retries)` returns the seconds to wait, such as `next(intervals)`."""


@dataclass(slots=True)
class RetryPolicy:
    """The keyword arguments of `Connection.ensure`, which documents them.

    Raises:
        ValueError: A limit or interval is negative or not a number.
    """

    max_retries: int | None = None
    interval_start: float = ONE_SECOND
    interval_step: float = ONE_SECOND
    interval_max: float = ONE_SECOND
    timeout: float | None = None
    errback: Callable[[BaseException, float], object] | None = None
    on_revive: Callable[[Any], object] | None = None
    retry_errors: tuple[type[BaseException], ...] = ()
    jitter: float = NO_JITTER
    inherits_limits: bool = False
    """Whether the limits in the transport options apply where the policy has none."""

    @classmethod
    def of(cls, retry_policy: Mapping[str, Any]) -> RetryPolicy:
        """Create the policy for `retry=True`. An explicit `max_retries=None` means no limit."""
        return cls(**retry_policy, inherits_limits=retry_policy.get("max_retries", 0) is not None)

    def __post_init__(self) -> None:
        for name in ("interval_start", "interval_step", "interval_max", "jitter"):
            _check_number(name, getattr(self, name))
        if self.max_retries is not None:
            _check_number("max_retries", self.max_retries)
        if self.timeout is not None:
            _check_number("timeout", self.timeout)
        self.retry_errors = tuple(self.retry_errors or ())

    def for_connecting(self, options: RetrySettings) -> RetrySettings:
        """Combine the policy with the transport options, for the attempts within its call."""
        own = {name: getattr(self, name) for name in (*DELAYS, "max_retries", "errback")}
        return RetrySettings.of(own).over(options).over(RETRIED_CALL)

    def intervals(self) -> Iterator[float]:
        """Yield the delays between attempts indefinitely."""
        return intervals(self.interval_start, self.interval_step, self.interval_max, self.jitter)


def _check_number(name: str, value: object) -> None:
    if not isinstance(value, (int, float)) or isinstance(value, bool) or not value >= 0:
        raise ValueError(f"{name} must be a non-negative number, got {value!r}")


def retry_over_time[T](  # noqa: PLR0913 -- Kombu's signature, and the injected time
    fun: Callable[..., T],
    catch: type[BaseException] | tuple[type[BaseException], ...],
    args: Sequence[Any] | None = None,
    kwargs: Mapping[str, Any] | None = None,
    errback: Errback | None = None,
    max_retries: int | None = None,
    interval_start: float = 2,
    interval_step: float = 2,
    interval_max: float = 30,
    callback: Callable[[], object] | None = None,
    timeout: float | None = None,
    *,
    jitter: float = 0,
    sleep: Callable[[float], object] = time.sleep,
    monotonic: Callable[[], float] = time.monotonic,
) -> T:
    """Call `fun(*args, **kwargs)` until it does not raise `catch`, and return its result.

    The last error is raised after `max_retries` retries (`None` means no limit) or after `timeout`
    seconds (`None` or 0 means no limit). The last delay is shortened to end at the timeout.

    `errback(error, intervals, retries)` is called for each failure that is retried and returns the
    delay in seconds. Without it, the delay is `next(intervals)`. No delay exceeds `interval_max`.
    `callback` is called after each such failure and before each second of a delay; it may raise to
    stop retrying.
    """
    waits = intervals(interval_start, interval_step, interval_max, jitter)
    end = monotonic() + timeout if timeout else inf
    limit = inf if max_retries is None else max_retries
    retries = 0
    while True:
        try:
            return fun(*args or (), **kwargs or {})
        except catch as exc:
            if retries >= limit or monotonic() >= end:
                raise
            if callback is not None:
                callback()
            seconds = next(waits) if errback is None else float(errback(exc, waits, retries))
        _wait(min(seconds, interval_max, end - monotonic()), callback, sleep)
        retries += 1


def _wait(
    seconds: float, callback: Callable[[], object] | None, sleep: Callable[[float], object]
) -> None:
    whole = max(int(seconds), 0)
    for _ in range(whole):
        if callback is not None:
            callback()
        sleep(1.0)
    if seconds > whole:
        sleep(seconds - whole)
