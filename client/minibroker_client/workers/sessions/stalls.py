"""Detects a job that has frozen the event loop, for example by holding the GIL."""

from __future__ import annotations

import asyncio
from math import inf


class StallWatch:
    """A timer that records when it runs late enough to have missed a heartbeat or lease renewal."""

    def __init__(self, tolerated: float) -> None:
        self._loop, self._tolerated = asyncio.get_running_loop(), tolerated
        self._due, self._last_stall = inf, -inf
        self._timer: asyncio.TimerHandle | None = None
        if tolerated:
            self._tick()

    def has_stalled(self) -> bool:
        """Return whether a stall is recent enough to explain a lost connection."""
        now = self._loop.time()
        if now - self._due > self._tolerated / 2:
            self._last_stall = now
        return now - self._last_stall < 3 * self._tolerated

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _tick(self) -> None:
        self.has_stalled()
        self._due = self._loop.time() + self._tolerated / 4
        self._timer = self._loop.call_at(self._due, self._tick)
