"""How long deliveries of one channel have been unacked, without a time stamp on each.

Every so often the channel notes the time and its last delivery tag: all tags up to there are at
least that old. A note costs nothing per message, where a time stamp would cost 100 ns each.
RabbitMQ checks at intervals as well (RabbitMQ documentation, "Delivery Acknowledgement Timeout").
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from .queues import BaseQueue, Consumer, Entry
from .timers import Timer, Timers

CHECKS = 30
"""How often a delivery is looked at within its timeout: it may overstay by a thirtieth."""


def timeout_of(queue: BaseQueue, consumer: Consumer | None) -> int | None:
    """Milliseconds that a delivery may stay unacked; None for ever."""
    profile = queue.vhost.profile
    if profile.consumer_timeout_cancels and queue.kind != "quorum":
        return None
    if consumer is not None and consumer.credited and not profile.consumer_timeout_cancels:
        return None  # channels keep the time, and a session of AMQP 1.0 is none
    if consumer is not None and consumer.settings.timeout is not None:
        return consumer.settings.timeout
    own = queue.settings.consumer_timeout
    return profile.consumer_timeout if own is None else own


class AckTimeouts:
    """One channel's notes of a time and the last tag then, and the timer that checks them."""

    def __init__(self) -> None:
        self.notes: deque[tuple[int, int]] = deque()
        self.step = 0
        self.timer: Timer | None = None
        self.expected: int | None = None
        """The shortest timeout of deliveries to come, which may be below those that are watched."""
        self._due = 0

    @property
    def running(self) -> bool:
        """Whether somebody looks at the deliveries every so often."""
        return bool(self.notes)

    def expect(self, timeout: int | None) -> None:
        """A delivery with this timeout may come."""
        if timeout is not None and (self.expected is None or timeout < self.expected):
            self.expected = timeout

    def watch(
        self, timers: Timers, now: int, last_tag: int, timeout: int, check: Callable[[int], None]
    ) -> None:
        """An entry with this timeout was handed out just now; `check` is called in steps."""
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
        """A delivery that is unacked for longer than its timeout, and that timeout."""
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
        """Nothing is overdue: remember the time, and look again after a step."""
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
        """Do not count the time since a look was due, if another would have been due meanwhile.

        The machine slept, or the process was stopped, and so were its consumers.
        """
        late = now - self._due
        if late > self.step:
            self.notes = deque((time + late, tag) for time, tag in self.notes)

    def stop(self) -> None:
        """Nothing is unacked, or the channel is closed."""
        self.notes.clear()
        if self.timer is not None:
            self.timer.clear()
