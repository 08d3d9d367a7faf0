"""The message history of a broker."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager

from ..common.time_slices import run_in_slices
from .buffer import EventBuffer
from .builder import TrailBuilder
from .observers import HistoryObserver
from .store import TrailStore

DEFAULT_LIMIT = 10_000
"""The number of messages that `minibroker serve` stores."""
DEFAULT_MAX_BYTES = 32 << 20
"""The size limit for up to `DEFAULT_LIMIT` messages. It grows in proportion beyond that."""
MEMORY_LIMIT_SHARE = 16
"""The history uses at most this fraction of a memory limit."""


class MessageHistory(TrailStore):
    """A broker's most recent messages, each with the steps of its journey.

    Call `catch_up`, then read `trails` with the broker's lock held.

    Args:
        lock: The broker's lock.
        seconds: Returns the current time, in seconds since the epoch.
        limit: Maximum number of messages. Each dead letter counts as a message.
        max_bytes: Maximum estimated memory use. The default depends on `limit`.
    """

    def __init__(
        self,
        lock: AbstractContextManager[object],
        seconds: Callable[[], float],
        limit: int,
        max_bytes: int | None = None,
    ) -> None:
        default = DEFAULT_MAX_BYTES * max(limit, DEFAULT_LIMIT) // DEFAULT_LIMIT
        super().__init__(limit, max_bytes or default)
        self.lock = lock
        self.builder = self.new_builder()
        self.buffer = EventBuffer(self, self.builder)
        self.observer = self.new_observer(seconds)
        """The observer to install in the broker's model."""

    def new_builder(self) -> TrailBuilder:
        """Create the builder. The test kit substitutes its own."""
        return TrailBuilder(self)

    def new_observer(self, seconds: Callable[[], float]) -> HistoryObserver:
        """Create the observer. The test kit substitutes its own."""
        return HistoryObserver(self.buffer, self.buffer.events.extend, seconds)

    def fit_into(self, memory_limit: int | None) -> None:
        """Lower the size limit so that the history cannot keep publishers blocked."""
        if memory_limit is not None:
            self.max_bytes = min(self.max_bytes, int(memory_limit) // MEMORY_LIMIT_SHARE)

    def catch_up(self) -> None:
        """Bring `trails` up to date. Call this without the lock, which it takes in time slices."""
        with self.lock:
            self.buffer.readers += 1
        try:
            run_in_slices(self.lock, self.buffer.apply_next)
        finally:
            with self.lock:
                self.buffer.readers -= 1
