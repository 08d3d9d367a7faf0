"""Failures of what serves everybody, told in the log: a thread, a timer and a callback of a broker
have no caller who would hear of them.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress

from .descriptors import explained

AGAIN = 3600.0
"""Seconds after which a cause that is still there is told again."""
MOST = 1000
"""Causes that are remembered."""
QUIET = 60.0
"""Seconds in which an outage that comes back is not told again."""
logger = logging.getLogger("minibroker.broker")


class Failures:
    """Tells each cause once, however often and for whomever it fails. Thread-safe."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        """`now` gives seconds."""
        self._now = now
        self._told: dict[tuple[object, ...], float] = {}

    def tell(self, what: str, error: BaseException) -> None:
        """`what` failed, and goes on. Never raises: whoever tells it has to go on, too."""
        cause, now = _cause_of(error), self._now()
        told = self._told.get(cause)
        if told is not None and now - told < AGAIN:
            return
        if len(self._told) >= MOST:
            self._told.clear()
        self._told[cause] = now
        with suppress(Exception):  # a handler of the application's
            trace = None if isinstance(error, OSError) else error
            logger.error("%s failed: %s", what, reason_of(error), exc_info=trace)


class Outage:
    """Something that does not work for now: told when it begins, and when it is over."""

    def __init__(
        self, log: logging.Logger, begins: str, ends: str, now: Callable[[], float]
    ) -> None:
        """`begins` has a place for the reason, `ends` one for the seconds that it took."""
        self._log = log
        self._begins = begins
        self._ends = ends
        self._now = now
        self._told = -QUIET
        self._is_told = False
        self.since: float | None = None
        """When it began, in seconds of `now`; None: everything works."""

    def begin(self, error: BaseException) -> None:
        """It does not work, or still not."""
        if self.since is not None:
            return
        self.since = now = self._now()
        self._is_told = now - self._told >= QUIET
        if self._is_told:
            self._told = now
            self._log.warning(self._begins, reason_of(error))

    def end(self) -> None:
        """It works."""
        since, self.since = self.since, None
        if since is not None and self._is_told:
            self._log.warning(self._ends, self._now() - since)


def reason_of(error: BaseException) -> str:
    """An error in words that tell its kind, too."""
    if isinstance(error, OSError):
        return explained(error)
    return f"{type(error).__name__}: {error}"


def _cause_of(error: BaseException) -> tuple[object, ...]:
    """What is the same for errors of one cause: the kind, and the line that raised it."""
    traceback = error.__traceback__
    while traceback is not None and traceback.tb_next is not None:
        traceback = traceback.tb_next
    kind = type(error), getattr(error, "errno", None)
    if traceback is None:
        return kind
    return *kind, traceback.tb_frame.f_code, traceback.tb_lineno
