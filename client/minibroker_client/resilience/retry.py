"""Retry policies, backoff intervals and failover strategies. Thread-safe."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import count, cycle
from math import inf
from typing import Any, TypeVar

T = TypeVar("T")

Errback = Callable[[BaseException, Iterator[float], int], float]
"""`errback(error, intervals, retries)` returns the seconds to wait, such as `next(intervals)`."""


@dataclass(slots=True)
class RetryPolicy:
    """How to try again: the keywords of Kombu's `Connection.ensure`, checked when made.

    The defaults are Kombu's for `ensure`: for ever, a second apart. `max_retries` counts the
    attempts after the first (None: no limit, 0: no second attempt). Waits start with
    `interval_start` and grow by `interval_step` up to `interval_max` seconds. `errback(error,
    seconds)` hears of each failure, `on_revive(channel)` of each new channel; `retry_errors` are
    retried besides lost connections. `timeout` limits all attempts and waits together. `jitter` is
    the part of each wait that is random: 0.5 makes of 10 seconds anything from 5 to 10, so that
    many clients do not come back at once. Raises `ValueError` naming the field for a negative or
    non-numeric value.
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
        """The waits between attempts, without end."""
        return intervals(self.interval_start, self.interval_step, self.interval_max, self.jitter)


def _check_number(name: str, value: object) -> None:
    if not isinstance(value, (int, float)) or isinstance(value, bool) or not value >= 0:
        raise ValueError(f"{name} must be a non-negative number, got {value!r}")


def intervals(
    start: float,
    step: float,
    maximum: float,
    jitter: float = 0,
    chance: Callable[[], float] = random.random,
) -> Iterator[float]:
    """`start`, `start + step` and so on, each at most `maximum`, without end (seconds).

    `jitter` is the part of each (0 to 1) that is multiplied by `chance()`, a number from 0 to 1.
    """
    for n in count():
        wait = float(min(start + n * step, maximum))
        yield wait * (1 - jitter + jitter * chance()) if jitter else wait


def reconnect_intervals(options: Mapping[str, Any]) -> Iterator[float]:
    """The waits of a connection that comes back by itself, as its transport options say."""
    return intervals(
        options.get("interval_start", 0.1), options.get("interval_step", 0.5),
        options.get("interval_max", 10), options.get("jitter", 0),
    )  # fmt: skip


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


def shuffled(urls: list[str]) -> Iterator[str]:
    """The URLs in a new random order on each round, for ever."""
    urls = list(urls)
    while True:
        random.shuffle(urls)
        yield from urls


FAILOVER_STRATEGIES: dict[str, Callable[[list[str]], Iterator[str]]] = {
    "round-robin": cycle,
    "shuffle": shuffled,
}


def register_failover_strategy(name: str, strategy: Callable[[list[str]], Iterator[str]]) -> None:
    """Register a named failover strategy, replacing any strategy with the same name.

    Args:
        name: The name to pass as `failover_strategy` to `Connection`.
        strategy: A function that takes the list of URLs and returns an infinite iterator over the
            URLs to try.
    """
    FAILOVER_STRATEGIES[name] = strategy
