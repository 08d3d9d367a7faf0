"""A limit for how often something happens."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import Any

__all__ = ["TokenBucket"]


class TokenBucket:
    """Gives `fill_rate` tokens a second, and up to `capacity` at once after a pause.

    It starts full. What waits for a token can be kept in it: `add` and `pop`. One thread at a time.
    """

    def __init__(
        self,
        fill_rate: float,
        capacity: float = 1,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        """`monotonic` says what time it is, in seconds."""
        self._monotonic = monotonic
        self.fill_rate = float(fill_rate)
        self.capacity = float(capacity)
        self.timestamp = monotonic()
        """When it was looked at last."""
        self.contents: deque[Any] = deque()
        """What waits."""
        self._tokens = self.capacity

    def can_consume(self, tokens: float = 1) -> bool:
        """Use so many tokens if they are all there; whether they were."""
        there = self._refilled() >= tokens
        if there:
            self._tokens -= tokens
        return there

    def expected_time(self, tokens: float = 1) -> float:
        """Seconds until so many tokens are there."""
        return max(0.0, tokens - self._refilled()) / self.fill_rate

    def add(self, item: Any) -> None:
        """Keep something that waits."""
        self.contents.append(item)

    def pop(self) -> Any:
        """What has waited longest; `IndexError` if nothing does."""
        return self.contents.popleft()

    def clear_pending(self) -> None:
        """Forget what waits."""
        self.contents.clear()

    def _refilled(self) -> float:
        now = self._monotonic()
        came = (now - self.timestamp) * self.fill_rate
        self._tokens, self.timestamp = min(self.capacity, self._tokens + came), now
        return self._tokens
