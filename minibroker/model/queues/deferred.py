"""Work that a queue could not finish at once, and goes on with by a timer.

Either others were to be served first, or the log could not be read, which may pass.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ...errors import InternalError

if TYPE_CHECKING:
    from ..vhost import VHost

RETRY = 200
"""Milliseconds before the log is read again."""


class DeferredWork:
    """The rest of one queue's work, as long as there is any."""

    __slots__ = ("_now", "_timer", "_told", "error")

    def __init__(self, vhost: VHost, go_on: Callable[[int], None]) -> None:
        """`go_on` is called when it is time, with that time."""
        self._now = vhost.now
        self._timer = vhost.timers.new(go_on)
        self._told = False
        self.error: InternalError | None = None
        """Why the log could not be read the last time."""

    def set(self, error: InternalError | None = None) -> None:
        """Go on soon."""
        self.error = error
        self._timer.set(self._now() + (0 if error is None else RETRY))

    def clear(self) -> None:
        """Nothing is left."""
        self._timer.clear()

    @property
    def is_set(self) -> bool:
        """Whether something is left."""
        return self._timer.when is not None

    def tell(self) -> None:
        """Raise, once, why the log cannot be read. For timers, where no client gets the error."""
        if self.error is not None and not self._told:
            self._told = True
            raise self.error
