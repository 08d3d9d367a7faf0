"""Short pauses between turns while a publisher streams messages and nobody waits for an answer.

A server that keeps up with such a publisher is woken for each message, and spends three times as
long on its turns as on the messages. See decision 78.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from math import inf

from ..common.real_time import monotonic

PAUSE = 0.0004
"""Seconds of a pause."""
STREAM = 8
"""Publishes in one read that make a stream."""
ENOUGH = 16 << 10
"""Bytes of a turn that needs no pause to be worth its cost."""
LASTS = 0.005
"""Seconds for which a stream counts, and so does a client that waited."""


class Pacer:
    """Decides on the pauses of one server, and makes them. Not thread-safe."""

    __slots__ = ("_now", "_read", "_sleep", "_streamed", "_waited")

    def __init__(
        self, now: Callable[[], float] = monotonic, sleep: Callable[[float], None] = time.sleep
    ) -> None:
        self._now = now
        self._sleep = sleep
        self._read = 0
        self._streamed = self._waited = -inf

    def note(self, size: int, publishes: int, waits: bool) -> None:
        """So many bytes came, with so many single publishes, from a client that waits or not."""
        self._read += size
        if waits:
            self._waited = self._now()
        elif publishes >= STREAM:
            self._streamed = self._now()

    def end_turn(self) -> None:
        """All is written: pause, if that is of use and holds nobody up."""
        read, self._read = self._read, 0
        if 0 < read < ENOUGH and self._waited < self._now() - LASTS < self._streamed:
            self._sleep(PAUSE)
