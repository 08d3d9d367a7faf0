"""Rate-limited logging of failures in threads, timers and callbacks, which have no caller."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress

from .descriptors import explain_error

REPEAT_INTERVAL = 3600.0
"""Seconds after which a recurring failure is logged again."""
MAX_CAUSES = 1000
"""Maximum number of distinct causes that are tracked."""
OUTAGE_LOG_INTERVAL = 60.0
"""Seconds during which a recurring outage is not logged again."""
logger = logging.getLogger("minibroker.broker")


class FailureLog:
    """A logger that reports each distinct cause of failure at most once an hour. Thread-safe."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        """Initialize the log. `now` returns the time in seconds."""
        self._now = now
        self._logged_at: dict[tuple[object, ...], float] = {}

    def report(self, operation: str, error: BaseException) -> None:
        """Log that an operation failed, unless the same cause was logged recently.

        Never raises, because the caller has to keep running.
        """
        cause, now = _cause_of(error), self._now()
        logged_at = self._logged_at.get(cause)
        if logged_at is not None and now - logged_at < REPEAT_INTERVAL:
            return
        if len(self._logged_at) >= MAX_CAUSES:
            self._logged_at.clear()
        self._logged_at[cause] = now
        with suppress(Exception):  # An application's logging handler may raise.
            trace = None if isinstance(error, OSError) or not error.__traceback__ else error
            logger.error("%s failed: %s", operation, describe_error(error), exc_info=trace)


class Outage:
    """A temporary failure condition that is logged once when it begins and once when it ends."""

    def __init__(
        self, log: logging.Logger, begin_message: str, end_message: str, now: Callable[[], float]
    ) -> None:
        """Initialize the outage as inactive.

        `begin_message` needs a `%` placeholder for the reason, and `end_message` needs one for the
        duration in seconds.
        """
        self._log = log
        self._begin_message = begin_message
        self._end_message = end_message
        self._now = now
        self._logged_at = -OUTAGE_LOG_INTERVAL
        self._was_logged = False
        self.since: float | None = None
        """The time at which the outage began, as returned by `now`, or `None` if there is no
        outage.
        """

    def begin(self, error: BaseException) -> None:
        """Mark the start of the outage. Does nothing if it has already begun."""
        if self.since is not None:
            return
        self.since = now = self._now()
        self._was_logged = now - self._logged_at >= OUTAGE_LOG_INTERVAL
        if self._was_logged:
            self._logged_at = now
            self._log.warning(self._begin_message, describe_error(error))

    def end(self) -> None:
        """Mark the end of the outage, if there is one."""
        since, self.since = self.since, None
        if since is not None and self._was_logged:
            self._log.warning(self._end_message, self._now() - since)


def describe_error(error: BaseException) -> str:
    """Return a description of an error that includes its type or errno."""
    if isinstance(error, OSError):
        return explain_error(error)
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
