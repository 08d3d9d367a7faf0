"""Queue work that is deferred to a timer.

A queue defers work to let other clients be served first, or to retry after a read error.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ...errors import InternalError

if TYPE_CHECKING:
    from ..vhost import VHost

RETRY_DELAY = 200
"""Milliseconds to wait before retrying after a read error."""


class DeferredWork:
    """The timer and error state of one queue's deferred work."""

    __slots__ = ("_error_raised", "_now", "_timer", "error")

    def __init__(self, vhost: VHost, callback: Callable[[int], None]) -> None:
        """Create the timer. `callback` is called with the current time when the work is due."""
        self._now = vhost.now
        self._timer = vhost.timers.new(callback)
        self._error_raised = False
        self.error: InternalError | None = None
        """The error from the last attempt to read the log, if it failed."""

    def schedule(self, error: InternalError | None = None) -> None:
        """Schedule the work to run immediately, or after `RETRY_DELAY` if there was an `error`."""
        self.error = error
        self._timer.set(self._now() + (0 if error is None else RETRY_DELAY))

    def clear(self) -> None:
        """Cancel the scheduled work."""
        self._timer.clear()

    @property
    def is_scheduled(self) -> bool:
        """Whether work is scheduled."""
        return self._timer.when is not None

    def raise_error_once(self) -> None:
        """Raise the read error, but only once. Used in timer callbacks, where no client sees it."""
        if self.error is not None and not self._error_raised:
            self._error_raised = True
            raise self.error
