"""The typed settings that the client parses from the transport options common to all URLs."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from math import inf
from typing import Any

type Errback = Callable[[BaseException, float], object]
LIMITS = "max_retries", "connect_retries_timeout"
DELAYS = "interval_start", "interval_step", "interval_max", "jitter"


class Unset(int):
    """The default of an argument in one of Kombu's signatures. A transport option overrides it."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class RetrySettings:
    """When to retry a failed connection attempt. `None` means that a value was not specified.

    The arguments of a call, the transport options and the defaults are three such records, which
    `over` combines in that order. The fields are named after the transport options.
    """

    interval_start: float | None = None
    interval_step: float | None = None
    interval_max: float | None = None
    jitter: float | None = None
    max_retries: float | None = None
    """The limit on attempts after the first. Each URL is tried once regardless of it."""
    connect_retries_timeout: float | None = None
    """The time limit for all attempts together, in seconds. 0 means no limit."""
    errbacks: tuple[Errback, ...] = ()
    """Called with the error and the delay after each failure that is retried."""
    callbacks: tuple[Callable[[], object], ...] = ()
    """Called after each failure that is retried, and before each full second of a delay."""
    warning: str = ""
    """Issued after the first failure, if an option does not apply to the call."""

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> RetrySettings:
        """Read the settings from transport options, or from arguments of the same names."""
        errback, callback = values.get("errback"), values.get("callback")
        numbers: dict[str, Any] = {
            name: value
            for name in (*DELAYS, *LIMITS)
            if (value := values.get(name)) != "" and not isinstance(value, Unset)
        }
        return cls(
            **numbers,
            errbacks=() if errback is None else (errback,),
            callbacks=() if callback is None else (callback,),
        )

    def specified(self, *names: str) -> list[str]:
        """Return the given field names that have a value."""
        return [name for name in names if getattr(self, name) is not None]

    def over(self, other: RetrySettings) -> RetrySettings:
        """Fill in the unspecified values from `other`. The callbacks of both are retained."""
        return replace(
            other,
            **{name: getattr(self, name) for name in self.specified(*DELAYS, *LIMITS)},
            errbacks=_union(self.errbacks, other.errbacks),
            callbacks=_union(self.callbacks, other.callbacks),
            warning=self.warning or other.warning,
        )

    def without_limits(self, caller: str = "", advice: str = "") -> RetrySettings:
        """Remove the limits. If a `caller` is named, warn at its first failure that it has none."""
        names = " and ".join(map(repr, self.specified(*LIMITS)))
        warning = names and caller and f"{caller} is not limited by the option {names}: {advice}"
        return replace(self, max_retries=inf, connect_retries_timeout=0, warning=warning)


def _union(first: tuple[Any, ...], second: tuple[Any, ...]) -> tuple[Any, ...]:
    return *first, *(each for each in second if each not in first)


FOREGROUND = RetrySettings(2, 2, 30)
"""Kombu's default delays, for a blocking call that waits for the connection."""
RETRIED_CALL = RetrySettings(1, 1, 1)
"""Kombu's default delays for `Connection.ensure` and `retry=True`."""
BACKGROUND = RetrySettings(0.1, 0.5, 10)
"""The default delays of the asyncio client, the watcher, the outbox and workers."""
SHARED_DIRECTORY = RetrySettings(0.1, 0.5, 2, max_retries=5)
"""A broker process that cannot be started in a few attempts will not start later."""
ONE_ROUND = RetrySettings(max_retries=0)
"""Try each URL once."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The options that the client itself implements. A transport reads its own from `Address`."""

    confirm_publish: bool | None
    """`None` by default: a publish does not wait for its confirm, but no failure is silent."""
    confirm_window: int
    """The number of publishes per channel that may be unconfirmed. 0 waits for each."""
    recover: bool
    buffer: Mapping[str, Any] | bool
    retry: RetrySettings
    """The retry options that the application has specified."""
    foreground_retry: RetrySettings
    """`retry` with the defaults for a blocking call."""
    background_retry: RetrySettings
    """`retry` with the defaults for reconnecting in the background."""

    @classmethod
    def of(cls, options: Mapping[str, Any], shared_directory: bool = False) -> Settings:
        """Read checked transport options. A shared data directory has its own defaults."""
        retry = RetrySettings.of(options)
        shared = SHARED_DIRECTORY
        if "max_retries" in options:  # `None` removes the default limit
            shared = replace(shared, max_retries=None)
        confirm = options.get("confirm_publish")
        if confirm is None and options.get("confirm_window") and not options.get("buffer"):
            confirm = True
        return cls(
            confirm_publish=None if confirm is None else bool(confirm),
            confirm_window=int(options.get("confirm_window") or 0),
            recover=bool(options.get("recover", shared_directory)),
            buffer=True if options.get("buffer") == {} else options.get("buffer") or False,
            retry=retry,
            foreground_retry=retry.over(shared if shared_directory else FOREGROUND),
            background_retry=retry.over(shared if shared_directory else BACKGROUND),
        )
