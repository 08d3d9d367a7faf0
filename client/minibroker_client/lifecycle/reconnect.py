"""The reconnect decision, and the loop around it.

`Outage.after_failure` alone decides whether, when and where to try again. The URLs are tried in
turn without a delay, and the client waits only after a whole round has failed. The outbox and the
bridge must not block in a loop, so they make one attempt at a time and call that method directly.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count, cycle
from math import inf

from minibroker.common.advice import warn_user
from minibroker.common.signals import reraise_interrupt

from ..exceptions import InternalError, RecoverableConnectionError
from ..settings.records import RetrySettings
from ..transport.steps import MaybeAwaitable, resolve

TEMPORARY_ERRORS: tuple[type[Exception], ...] = RecoverableConnectionError, OSError, InternalError
"""The errors of an attempt that another URL or a later attempt may resolve. RabbitMQ reports an
internal error while a node's virtual host is down, or while a quorum queue has no majority.
"""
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
    """The delays between failed attempts."""

    def __init__(self, settings: RetrySettings) -> None:
        self._settings = settings
        self._delays = 0
        self.failures = 0
        """The number of failed attempts since the last `reset`."""

    def next_delay(self, url_count: int = 1) -> float:
        """Record a failure and return the delay, which is 0 until each URL has failed in turn."""
        self.failures += 1
        if self.failures % url_count:
            return 0.0
        settings = self._settings
        delay = (settings.interval_start or 0) + self._delays * (settings.interval_step or 0)
        self._delays += 1
        return next(intervals(delay, 0, settings.interval_max or 0, settings.jitter or 0))

    def reset(self) -> None:
        """Start again from the shortest delay, after a success."""
        self.failures = self._delays = 0


class Outage:
    """The attempts to connect, from the first until one succeeds or the client gives up.

    Args:
        settings: The limits, delays and callbacks.
        now: The monotonic time, in seconds.
        url_count: The number of URLs in one round of failover.
        next_url: Switches the connection to its next URL.
        uncounted_errors: The errors that do not count toward `max_retries`.
    """

    def __init__(
        self,
        settings: RetrySettings,
        now: float,
        url_count: int = 1,
        next_url: Callable[[], object] = lambda: None,
        uncounted_errors: tuple[type[Exception], ...] = (),
    ) -> None:
        self._settings, self._backoff = settings, Backoff(settings)
        self._url_count, self._next_url = url_count, next_url
        self._uncounted_errors = uncounted_errors
        self._callbacks_due = inf
        limit = settings.max_retries
        self._retries_left = inf if limit is None else max(limit, url_count - 1)
        self.end = now + (settings.connect_retries_timeout or inf)
        """The monotonic time after which a failure is final."""
        self.next_attempt = now
        """The monotonic time at which the next attempt is due."""
        self.reason: str | None = None
        """Why the latest attempt failed. The error itself would keep the lost channels alive."""

    def attempt_timeout(self, now: float, deadline: float = inf) -> float | None:
        """Return the next attempt's time limit. The untried URLs share the remaining time."""
        untried = self._url_count - self._backoff.failures % self._url_count
        left = min(self.end, deadline) - now
        return None if left == inf else max(MIN_ATTEMPT_TIMEOUT, left / untried)

    def after_failure(self, error: Exception, now: float) -> float | None:
        """Decide on the next attempt, switch to its URL, and call the application's callbacks.

        Returns:
            The delay before the next attempt in seconds, or `None` if a limit has been reached.
        """
        settings, is_first, self.reason = self._settings, self.reason is None, str(error)
        self._retries_left -= not isinstance(error, self._uncounted_errors)
        if self._retries_left < 0 or now >= self.end:
            return None
        delay = self._backoff.next_delay(self._url_count)
        self.next_attempt = min(now + delay, self.end)
        self._callbacks_due = now + 1
        try:
            if is_first and settings.warning:
                warn_user(settings.warning)
            self.run_callbacks()
            for errback in settings.errbacks:
                errback(error, delay)
        finally:
            self._next_url()
        return min(delay, self.end - now)

    def run_callbacks(self) -> None:
        """Call `callback`, which the application expects about once per second of waiting."""
        for callback in self._settings.callbacks:
            callback()

    def run_due_callbacks(self, now: float) -> None:
        """Call `callback` once per second of a delay that spans several short calls."""
        if now >= self._callbacks_due:
            self._callbacks_due = now + 1
            self.run_callbacks()


@dataclass(slots=True, eq=False)
class Connector:
    """The operations that a client provides to the reconnect loop."""

    attempt: Callable[[float | None], MaybeAwaitable[None]]
    """Connect to the current URL and restore all state. Takes a timeout in seconds, or `None`."""
    errors: tuple[type[Exception], ...]
    """The errors of `attempt` that are retried."""
    raise_if_closed: Callable[[], None]
    """Raises if the application has closed the connection, which ends the loop."""
    sleep: Callable[[float], MaybeAwaitable[object]]
    monotonic: Callable[[], float]


async def reconnect(connector: Connector, outage: Outage, deadline: float = inf) -> bool:
    """Make attempts until one succeeds. Raises the last one's error if the outage allows no more.

    Returns:
        `False` if the monotonic time `deadline` came first. Another call continues the outage.
    """
    now = connector.monotonic
    # Only the first call's deadline limits an attempt. Otherwise an application that polls with a
    # short timeout could never complete a slow handshake.
    attempt_deadline = deadline if outage.reason is None else inf
    delay = outage.next_attempt - now()
    while True:
        await _wait(connector, outage, min(delay, deadline - now()))
        connector.raise_if_closed()
        if outage.next_attempt > deadline and outage.reason is not None:
            outage.run_due_callbacks(now())
            return False
        try:
            await resolve(connector.attempt(outage.attempt_timeout(now(), attempt_deadline)))
            return True
        except connector.errors as error:
            reraise_interrupt()
            connector.raise_if_closed()
            if (decided := outage.after_failure(error, now())) is None:
                raise
            delay = decided


async def _wait(connector: Connector, outage: Outage, seconds: float) -> None:
    while seconds > 0:
        connector.raise_if_closed()
        if seconds >= 1:
            outage.run_callbacks()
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
