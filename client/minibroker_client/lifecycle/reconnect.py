"""The reconnect loop, with its back-off and failover rules.

The URLs are tried in turn without a delay. The client waits only after a whole round has failed.
The outbox and the bridge must not block in a loop, so they make one attempt at a time and take the
delay before the next one from the same `Backoff`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import count, cycle
from math import inf
from typing import Any

from .steps import MaybeAwaitable, resolve

MIN_ATTEMPT_TIMEOUT = 0.25
"""The shortest timeout for a connection attempt, in seconds, even if the overall limit is over."""


def intervals(
    start: float,
    step: float,
    maximum: float,
    jitter: float = 0,
    chance: Callable[[], float] = random.random,
) -> Iterator[float]:
    """Yield the delays `start`, `start + step` and so on, each at most `maximum`, in seconds.

    `jitter` is the fraction of each delay that is multiplied by `chance()`, a number from 0 to 1.
    """
    for n in count():
        delay = float(min(start + n * step, maximum))
        yield delay * (1 - jitter + jitter * chance()) if jitter else delay


class Backoff:
    """The delays between failed attempts. The arguments are those of `intervals`."""

    def __init__(self, start: float, step: float, maximum: float, jitter: float = 0) -> None:
        self._settings = start, step, maximum, jitter
        self._delays = intervals(*self._settings)
        self.failures = 0
        """The number of failed attempts since the last `reset`."""

    @classmethod
    def for_recovery(cls, options: Mapping[str, Any]) -> Backoff:
        """Create the back-off for recovery in the background, from the transport options."""
        return cls(
            options.get("interval_start", 0.1), options.get("interval_step", 0.5),
            options.get("interval_max", 10), options.get("jitter", 0),
        )  # fmt: skip

    def next_delay(self, url_count: int = 1) -> float:
        """Record a failure and return the delay, which is 0 until each URL has failed in turn."""
        self.failures += 1
        return 0.0 if self.failures % url_count else next(self._delays)

    def reset(self) -> None:
        """Start again from the shortest delay, after a success."""
        if self.failures:
            self.failures, self._delays = 0, intervals(*self._settings)


@dataclass(slots=True, eq=False)
class ReconnectPolicy:
    """Which failures the reconnect loop retries, and for how long."""

    backoff: Backoff
    errors: tuple[type[Exception], ...]
    """The errors that are retried."""
    max_retries: int | None = None
    """The limit on attempts after the first. Each URL is tried once regardless of it."""
    timeout: float | None = None
    """The time limit for all attempts together, in seconds. `None` or 0 means no limit."""
    errback: Callable[[BaseException, float], object] | None = None
    """Called with the error and the delay after each failure that is retried."""
    callback: Callable[[], object] | None = None
    """Called after each failure that is retried, and before each full second of a delay."""
    uncounted_errors: tuple[type[Exception], ...] = ()
    """The errors that do not count toward `max_retries`."""


@dataclass(slots=True, eq=False)
class Connector:
    """The operations that a client provides to the reconnect loop."""

    attempt: Callable[[float | None], MaybeAwaitable[None]]
    """Connect to the current URL and restore all state. Takes a timeout in seconds, or `None`."""
    next_url: Callable[[], object]
    url_count: int
    raise_if_closed: Callable[[], None]
    """Raises if the application has closed the connection, which ends the loop."""
    sleep: Callable[[float], MaybeAwaitable[object]]
    monotonic: Callable[[], float]


async def reconnect(connector: Connector, policy: ReconnectPolicy) -> None:
    """Connect, retrying and failing over as the policy allows. Raises the last attempt's error."""
    urls, backoff = connector.url_count, policy.backoff
    end = connector.monotonic() + policy.timeout if policy.timeout else inf
    retries_left = inf if policy.max_retries is None else max(policy.max_retries, urls - 1)
    while True:
        connector.raise_if_closed()
        # The URLs that are still untried in this round share the remaining time.
        share = (end - connector.monotonic()) / (urls - backoff.failures % urls)
        timeout = None if end == inf else max(MIN_ATTEMPT_TIMEOUT, share)
        try:
            await resolve(connector.attempt(timeout))
        except policy.errors as error:
            connector.raise_if_closed()
            retries_left -= not isinstance(error, policy.uncounted_errors)
            if retries_left < 0 or connector.monotonic() >= end:
                raise
            delay = _fail_over(connector, policy, error)
        else:
            return
        await _wait(connector, policy, min(delay, end - connector.monotonic()))


def _fail_over(connector: Connector, policy: ReconnectPolicy, error: Exception) -> float:
    """Report a failure, switch to the next URL, and return the delay before the next attempt."""
    if policy.callback is not None:
        policy.callback()
    delay = policy.backoff.next_delay(connector.url_count)
    try:
        if policy.errback is not None:
            policy.errback(error, delay)
    finally:
        connector.next_url()
    return delay


async def _wait(connector: Connector, policy: ReconnectPolicy, seconds: float) -> None:
    while seconds > 0:
        connector.raise_if_closed()
        if seconds >= 1 and policy.callback is not None:
            policy.callback()
        await resolve(connector.sleep(min(seconds, 1.0)))
        seconds -= 1


def shuffled(urls: list[str]) -> Iterator[str]:
    """Yield the URLs indefinitely, in a new random order on each round."""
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
