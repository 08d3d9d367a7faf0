"""Kombu's helpers for retrying a call: the retry policy and `retry_over_time`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, TypeVar

from ..lifecycle.reconnect import FAILOVER_STRATEGIES, intervals, register_failover_strategy

__all__ = [
    "FAILOVER_STRATEGIES", "RetryPolicy", "intervals", "register_failover_strategy",
    "retry_over_time",
]  # fmt: skip

T = TypeVar("T")

Errback = Callable[[BaseException, Iterator[float], int], float]
"""`errback(error, intervals, retries)` returns the seconds to wait, such as `next(intervals)`."""


@dataclass(slots=True)
class RetryPolicy:
    """The keyword arguments of `Connection.ensure`, which documents them.

    Raises:
        ValueError: A limit or interval is negative or not a number.
    """

    max_retries: int | None = None
    interval_start: float = 1
    interval_step: float = 1
    interval_max: float = 1
    timeout: float | None = None
    errback: Callable[[BaseException, float], object] | None = None
    on_revive: Callable[[Any], object] | None = None
    retry_errors: tuple[type[BaseException], ...] = ()
    jitter: float = 0

    def __post_init__(self) -> None:
        for name in ("interval_start", "interval_step", "interval_max", "jitter"):
            _check_number(name, getattr(self, name))
        if self.max_retries is not None:
            _check_number("max_retries", self.max_retries)
        if self.timeout is not None:
            _check_number("timeout", self.timeout)
        self.retry_errors = tuple(self.retry_errors or ())

    def intervals(self) -> Iterator[float]:
        """Yield the delays between attempts indefinitely."""
        return intervals(self.interval_start, self.interval_step, self.interval_max, self.jitter)


def _check_number(name: str, value: object) -> None:
    if not isinstance(value, (int, float)) or isinstance(value, bool) or not value >= 0:
        raise ValueError(f"{name} must be a non-negative number, got {value!r}")


def retry_over_time(  # noqa: PLR0913 -- Kombu's signature, and the injected time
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
