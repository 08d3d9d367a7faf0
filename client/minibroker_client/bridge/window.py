"""Pacing for a link: an adaptive limit on the bytes in flight, and a message rate limit.

Limiting the bytes in flight keeps a new message from waiting behind a long backlog on a slow
network.
"""

from __future__ import annotations

from math import inf

from .transforms import OutgoingMessage

TARGET_DELAY = 0.5
"""The time, in seconds, that the data in flight should take to send, beyond the round-trip time."""
SMALL_MESSAGE_SIZE = 1 << 10
"""The maximum size, in bytes, of a message whose confirm time measures latency, not bandwidth."""
MAX_ROUND_TRIP_TIME = 2.0
"""The upper bound for the round-trip time estimate, in seconds."""
MIN_DURATION = 1e-3
"""The shortest duration that can be measured reliably, in seconds."""
INITIAL_WINDOW, MIN_WINDOW = 4 << 10, 2 << 10
"""The initial and the minimum window size, in bytes."""


class TokenBucket:
    """A rate limiter that gains `rate` tokens per second and holds at most `burst`."""

    def __init__(self, rate: float, burst: float, now: float) -> None:
        """Create a full bucket. `now` is in seconds, on the same clock as in calls to `wait`."""
        self.rate = rate
        self.burst = burst
        self._tokens = burst
        self._at = now

    def wait(self, now: float) -> float:
        """Return the seconds until a token is available, or 0 if one is available now."""
        if self.rate == inf:
            return 0.0
        self._tokens = min(self.burst, self._tokens + (now - self._at) * self.rate)
        self._at = now
        # Allow for rounding errors, so that a token is always available after the returned wait.
        return 0.0 if self._tokens > 1 - 1e-6 else (1 - self._tokens) / self.rate

    def take(self) -> None:
        """Consume a token. Call this only after `wait` has returned 0."""
        self._tokens -= 1


class SendWindow:
    """The limit on one connection's bytes in flight, adapted to the network's bandwidth.

    The window is the amount of data that the network carries in one round trip plus `TARGET_DELAY`.
    Bandwidth is estimated as the bytes confirmed while a message was in flight, divided by that
    time. The window therefore grows with each confirm until the network is saturated, and then has
    the right size immediately.
    """

    def __init__(self, round_trip_time: float = 0.0) -> None:
        """Create a window. `round_trip_time` is the initial estimate in seconds, or 0
        if unknown.
        """
        self._round_trip_time = round_trip_time
        self._answered = 0
        self.in_flight = 0
        """The bytes that have been published but not confirmed."""
        self.window: float = INITIAL_WINDOW

    @property
    def is_full(self) -> bool:
        """Whether publishing must pause. An empty window admits one message of any size."""
        return self.in_flight >= self.window

    def on_publish(self, outgoing: OutgoingMessage, now: float) -> None:
        """Record that a message was published at `now`."""
        outgoing.sent_at = now
        outgoing.answered_bytes_at_send = self._answered
        self.in_flight += outgoing.size

    def on_answer(self, outgoing: OutgoingMessage, now: float) -> None:
        """Record an ack or nack for a message, and resize the window."""
        in_use = 2 * self.in_flight >= self.window
        self.in_flight -= outgoing.size
        self._answered += outgoing.size
        took = max(now - outgoing.sent_at, MIN_DURATION)
        if outgoing.size <= SMALL_MESSAGE_SIZE:
            self._round_trip_time = min(self._round_trip_time or took, took)
        round_trip_time = min(self._round_trip_time, MAX_ROUND_TRIP_TIME)
        speed = (self._answered - outgoing.answered_bytes_at_send) / took
        window = max(MIN_WINDOW, speed * (round_trip_time + TARGET_DELAY))
        if (
            in_use and took < round_trip_time + TARGET_DELAY / 2
        ):  # latency is the limit, not bandwidth
            window = max(window, self.window + outgoing.size)
        self.window = window
