"""Delivery acknowledgement timeouts, tracked without a timestamp per delivery.

A channel periodically samples the time and its last delivery tag. All tags up to that one are at
least as old as the sample. Sampling costs nothing per message, whereas a timestamp would cost 100
ns each. RabbitMQ also checks periodically (RabbitMQ documentation, "Delivery Acknowledgement
Timeout").
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from .queues import BaseQueue, Consumer, Entry
from .timers import Timer, Timers

CHECKS = 30
"""Number of checks per timeout period. A timeout may therefore fire up to 1/30 late."""


def timeout_of(queue: BaseQueue, consumer: Consumer | None) -> int | None:
    """Return how long a delivery may stay unacked, in milliseconds, or None for no limit."""
    profile = queue.vhost.profile
    if profile.consumer_timeout_cancels and queue.kind != "quorum":
        return None
    if consumer is not None and consumer.credited and not profile.consumer_timeout_cancels:
        return None  # channels enforce the timeout, and an AMQP 1.0 session is not a channel
    if consumer is not None and consumer.settings.timeout is not None:
        return consumer.settings.timeout
    own = queue.settings.consumer_timeout
    return profile.consumer_timeout if own is None else own


class AckTimeouts:
    """One channel's (time, last delivery tag) samples and the timer that checks them."""

    def __init__(self) -> None:
        self.notes: deque[tuple[int, int]] = deque()
        self.step = 0
        self.timer: Timer | None = None
        self.expected: int | None = None
        """The shortest timeout of upcoming deliveries, which may be below that of tracked ones."""
        self._due = 0

    @property
    def running(self) -> bool:
        """Whether periodic checks are active."""
        return bool(self.notes)

    def expect(self, timeout: int | None) -> None:
        """Record that a future delivery may have this timeout."""
        if timeout is not None and (self.expected is None or timeout < self.expected):
            self.expected = timeout

    def watch(
        self, timers: Timers, now: int, last_tag: int, timeout: int, check: Callable[[int], None]
    ) -> None:
        """Start periodic calls of `check` for a new delivery, or shorten their interval."""
        if self.timer is None:
            self.timer = timers.new(check)
        step = max(timeout // CHECKS, 1)
        if not self.running:
            self.notes.append((now, last_tag))
        elif step >= self.step:
            return
        self.step = step
        self._look_at(now + step)

    def overdue(
        self, now: int, unacked: dict[int, Entry], timeout_of: Callable[[Entry], int | None]
    ) -> tuple[Entry, int] | None:
        """Return the first delivery that exceeded its timeout, with that timeout, or None."""
        notes = iter(self.notes)
        note = next(notes, None)
        for tag, entry in unacked.items():
            while note is not None and note[1] < tag:
                note = next(notes, None)
            if note is None:
                return None
            timeout = timeout_of(entry)
            if timeout is not None and now - note[0] >= timeout:
                return entry, timeout
        return None

    def note(self, now: int, last_tag: int, first_unacked: int) -> None:
        """Sample the time and last tag, drop obsolete samples and schedule the next check."""
        while self.notes and self.notes[0][1] < first_unacked:
            self.notes.popleft()
        if not self.notes or self.notes[-1][1] < last_tag:
            self.notes.append((now, last_tag))
        self._look_at(now + self.step)

    def _look_at(self, due: int) -> None:
        assert self.timer is not None
        self._due = due
        self.timer.set(due)

    def pass_over(self, now: int) -> None:
        """Exclude the current check's delay from delivery ages if it exceeds one interval.

        Such a delay means that the machine was suspended or the process was stopped, and the
        consumers with it.
        """
        late = now - self._due
        if late > self.step:
            self.notes = deque((time + late, tag) for time, tag in self.notes)

    def stop(self) -> None:
        """Stop the periodic checks, because no delivery is unacked or the channel is closed."""
        self.notes.clear()
        if self.timer is not None:
            self.timer.clear()
