"""Rate-limited logging of failures in threads, timers and callbacks, which have no caller."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress

from .descriptors import explained

AGAIN = 3600.0
"""Seconds after which a recurring failure is logged again."""
MOST = 1000
"""Maximum number of distinct causes that are tracked."""
QUIET = 60.0
"""Seconds during which a recurring outage is not logged again."""
logger = logging.getLogger("minibroker.broker")


class Failures:
    """A logger that reports each distinct cause of failure at most once an hour. Thread-safe."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        """Initialize the log. `now` returns the time in seconds."""
        self._now = now
        self._told: dict[tuple[object, ...], float] = {}

    def tell(self, what: str, error: BaseException) -> None:
        """Log that an operation failed, unless the same cause was logged recently.

        Never raises, because the caller has to keep running.
        """
        cause, now = _cause_of(error), self._now()
        told = self._told.get(cause)
        if told is not None and now - told < AGAIN:
            return
        if len(self._told) >= MOST:
            self._told.clear()
        self._told[cause] = now
        with suppress(Exception):  # An application's logging handler may raise.
            trace = None if isinstance(error, OSError) else error
            logger.error("%s failed: %s", what, reason_of(error), exc_info=trace)


class Outage:
    """A temporary failure condition that is logged once when it begins and once when it ends."""

    def __init__(
        self, log: logging.Logger, begins: str, ends: str, now: Callable[[], float]
    ) -> None:
        """Initialize the outage as inactive.

        `begin_message` needs a `%` placeholder for the reason, and `end_message` needs one for the
        duration in seconds.
        """
        self._log = log
        self._begins = begins
        self._ends = ends
        self._now = now
        self._told = -QUIET
        self._is_told = False
        self.since: float | None = None
        """The time at which the outage began, as returned by `now`, or `None` if there is no
        outage.
        """

    def begin(self, error: BaseException) -> None:
        """Mark the start of the outage. Does nothing if it has already begun."""
        if self.since is not None:
            return
        self.since = now = self._now()
        self._is_told = now - self._told >= QUIET
        if self._is_told:
            self._told = now
            self._log.warning(self._begins, reason_of(error))

    def end(self) -> None:
        """Mark the end of the outage, if there is one."""
        since, self.since = self.since, None
        if since is not None and self._is_told:
            self._log.warning(self._ends, self._now() - since)


def reason_of(error: BaseException) -> str:
    """Return a description of an error that includes its type or errno."""
    if isinstance(error, OSError):
        return explained(error)
    return f"{type(error).__name__}: {error}"


def _cause_of(error: BaseException) -> tuple[object, ...]:
    """Return a key that is equal for errors with the same type, errno and raising line."""
    traceback = error.__traceback__
    while traceback is not None and traceback.tb_next is not None:
        traceback = traceback.tb_next
    kind = type(error), getattr(error, "errno", None)
    if traceback is None:
        return kind
    return *kind, traceback.tb_frame.f_code, traceback.tb_lineno
