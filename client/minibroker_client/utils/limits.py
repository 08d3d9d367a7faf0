"""Rate limiting."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import Any

__all__ = ["TokenBucket"]


class TokenBucket:
    """A token bucket that gains `fill_rate` tokens per second and holds at most `capacity`.

    The bucket starts full. `add` and `pop` manage a queue of items that are waiting for a token. It
    is not thread-safe.
    """

    def __init__(
        self,
        fill_rate: float,
        capacity: float = 1,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create a full bucket. `monotonic` returns the current time in seconds."""
        self._monotonic = monotonic
        self.fill_rate = float(fill_rate)
        self.capacity = float(capacity)
        self.timestamp = monotonic()
        """The time of the last refill."""
        self.contents: deque[Any] = deque()
        """The items that are waiting for a token."""
        self._tokens = self.capacity

    def can_consume(self, tokens: float = 1) -> bool:
        """Consume `tokens` and return `True`, or return `False` if too few are available."""
        available = self._refilled() >= tokens
        if available:
            self._tokens -= tokens
        return available

    def expected_time(self, tokens: float = 1) -> float:
        """Return the number of seconds until `tokens` tokens are available."""
        return max(0.0, tokens - self._refilled()) / self.fill_rate

    def add(self, item: Any) -> None:
        """Append an item to the queue of waiting items."""
        self.contents.append(item)

    def pop(self) -> Any:
        """Remove and return the oldest waiting item. Raises `IndexError` if there is none."""
        return self.contents.popleft()

    def clear_pending(self) -> None:
        """Discard all waiting items."""
        self.contents.clear()

    def _refilled(self) -> float:
        now = self._monotonic()
        added = (now - self.timestamp) * self.fill_rate
        self._tokens, self.timestamp = min(self.capacity, self._tokens + added), now
        return self._tokens
