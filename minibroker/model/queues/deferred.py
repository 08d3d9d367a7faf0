"""Queue work that is deferred to a timer.

A queue defers work to let other clients be served first, or to retry after a read error.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ...errors import InternalError

if TYPE_CHECKING:
    from ..vhost import VHost

RETRY = 200
"""Milliseconds to wait before retrying after a read error."""


class DeferredWork:
    """The timer and error state of one queue's deferred work."""

    __slots__ = ("_now", "_timer", "_told", "error")

    def __init__(self, vhost: VHost, go_on: Callable[[int], None]) -> None:
        """Create the timer. `callback` is called with the current time when the work is due."""
        self._now = vhost.now
        self._timer = vhost.timers.new(go_on)
        self._told = False
        self.error: InternalError | None = None
        """The error from the last attempt to read the log, if it failed."""

    def set(self, error: InternalError | None = None) -> None:
        """Schedule the work to run immediately, or after `RETRY_DELAY` if there was an `error`."""
        self.error = error
        self._timer.set(self._now() + (0 if error is None else RETRY))

    def clear(self) -> None:
        """Cancel the scheduled work."""
        self._timer.clear()

    @property
    def is_set(self) -> bool:
        """Whether work is scheduled."""
        return self._timer.when is not None

    def tell(self) -> None:
        """Raise the read error, but only once. Used in timer callbacks, where no client sees it."""
        if self.error is not None and not self._told:
            self._told = True
            raise self.error
