"""How much may be under way to a target, so that what comes next does not wait long behind it; and
how many messages a second may go there.
"""

from __future__ import annotations

from math import inf

from .transforms import OutgoingMessage

SECONDS = 0.5
"""What is under way takes so long, besides the time that a small message needs."""
SMALL = 1 << 10
"""Bytes of a message whose time says how far the target is, and not how fast the link."""
FARTHEST = 2.0
"""Seconds to a target and back, at most."""
MOMENT = 1e-3
"""Seconds that are too short to be measured."""
FIRST, LEAST = 4 << 10, 2 << 10
"""Bytes under way before anything is known of the link, and on the slowest one."""


class TokenBucket:
    """Gives `rate` tokens a second, and up to `burst` at once after a pause. It starts full."""

    def __init__(self, rate: float, burst: float, now: float) -> None:
        """`now` is the time in seconds, of the clock that the calls are given the time of."""
        self.rate = rate
        self.burst = burst
        self._tokens = burst
        self._at = now

    def wait(self, now: float) -> float:
        """Seconds until there is a token; 0 when there is one."""
        if self.rate == inf:
            return 0.0
        self._tokens = min(self.burst, self._tokens + (now - self._at) * self.rate)
        self._at = now
        # Not exactly 1: what is waited for must be there after the wait, rounded as it is.
        return 0.0 if self._tokens > 1 - 1e-6 else (1 - self._tokens) / self.rate

    def take(self) -> None:
        """Use a token; `wait` said that there is one."""
        self._tokens -= 1


class SendWindow:
    """The window of one connection, in bytes: as many as the link carries in `SECONDS`.

    The speed is what was confirmed while a message was under way, divided by that time. So the
    window grows with each answer as long as the link is not full, and is right at once when it is.
    """

    def __init__(self, distance: float = 0.0) -> None:
        """`distance` is how long the target took to answer something small, in seconds."""
        self._distance = distance
        self._answered = 0
        self.under_way = 0
        """Bytes that were published and not answered."""
        self.window: float = FIRST

    @property
    def is_full(self) -> bool:
        """Whether nothing more is to be published. A message of any size may go alone."""
        return self.under_way >= self.window

    def went(self, outgoing: OutgoingMessage, now: float) -> None:
        """A message is published."""
        outgoing.sent_at = now
        outgoing.answered_then = self._answered
        self.under_way += outgoing.size

    def answered(self, outgoing: OutgoingMessage, now: float) -> None:
        """The target has answered for it."""
        in_use = 2 * self.under_way >= self.window
        self.under_way -= outgoing.size
        self._answered += outgoing.size
        took = max(now - outgoing.sent_at, MOMENT)
        if outgoing.size <= SMALL:
            self._distance = min(self._distance or took, took)
        distance = min(self._distance, FARTHEST)
        speed = (self._answered - outgoing.answered_then) / took
        window = max(LEAST, speed * (distance + SECONDS))
        if in_use and took < distance + SECONDS / 2:  # the link is far, and not full
            window = max(window, self.window + outgoing.size)
        self.window = window
