"""Decides when a consumer queries the database. Does no I/O.

A *poll* is one statement for all of a consumer's queues. It makes due messages ready, and reports
the queues that have ready messages and the time at which the next message is due. The driver leases
only from queues that a poll, a notification or its own write has marked as ready.

A notification is only a hint: nothing notifies when a delay or lease ends, and a pooler may drop
it. Every queue is therefore polled at intervals.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from queue import Empty, SimpleQueue

from minibroker.common.green import new_queue

MIN_POLL_INTERVAL, MAX_POLL_INTERVAL = 0.005, 1.25
"""Seconds between the polls of an empty queue. Without notifications, the interval grows with the
time since the last message. The maximum leaves room for registry renewals in one query per second.
"""
BUSY_POLL_INTERVAL = 0.05
"""Seconds between the polls of a queue that has had ready messages since its last poll."""
POLLING_SHARE = 0.1
"""The largest part of its time that a consumer with a backlog spends on polls."""


@dataclass(slots=True)
class _Queue:
    is_ready: bool = False
    busy_poll: float = 0.0
    """The time of the next poll if the queue is marked as ready."""
    next_poll: float = 0.0
    has_due: bool = False
    """Whether the last poll may have left due messages behind."""


class Readiness:
    """The state of the queues that a driver leases from, by escaped name. Thread-safe."""

    def __init__(self) -> None:
        self.is_listening = False
        """Whether notifications are being received."""
        self._queues: dict[str, _Queue] = {}
        self._active_at = time.monotonic()
        self._is_interrupted = False
        # A signal handler may interrupt a wait, which rules out `Event`.
        self._wakeups: SimpleQueue[None] = new_queue()

    def watch(self, names: Iterable[str]) -> None:
        """Start to track queues, unless they are tracked already."""
        for name in names:
            if name not in self._queues:
                self._queues[name] = _Queue()

    def forget(self, name: str) -> None:
        """Stop tracking a deleted queue."""
        self._queues.pop(name, None)

    def mark_ready(self, name: str) -> None:
        """Note that a queue may have a new message, which may also be a delayed one."""
        if (queue := self._queues.get(name)) is not None:
            queue.is_ready = True
            queue.next_poll = min(queue.next_poll, queue.busy_poll)
            self._wake()

    def claim(self, name: str) -> bool:
        """Clear a queue's ready mark before a lease, and return whether it was set."""
        queue = self._queues.get(name) or _Queue()
        if not queue.is_ready:
            return False
        queue.is_ready = False
        return True

    def expect_messages(self) -> None:
        """Poll sooner after a publish or the end of a backlog, unless notifications arrive."""
        self._active_at = time.monotonic()
        if not self.is_listening:
            self._poll_by(self._active_at + MIN_POLL_INTERVAL)

    def on_drained(self, name: str) -> None:
        """Note that a lease has found a queue empty."""
        self.expect_messages()
        if (queue := self._queues.get(name)) is not None and queue.has_due:
            queue.next_poll = 0.0

    def on_listening(self, is_listening: bool) -> None:
        """Poll at once, because notifications before this moment may have been missed."""
        self.is_listening = is_listening
        self._poll_by(0.0)

    def _poll_by(self, moment: float) -> None:
        for queue in list(self._queues.values()):
            if queue.next_poll > moment:
                queue.next_poll = moment
                self._wake()

    def next_poll(self, names: Sequence[str]) -> float:
        """Return the monotonic time at which one of the queues must be polled."""
        return min((self._queues.get(name) or _Queue()).next_poll for name in names)

    def start_poll(self, names: Sequence[str]) -> None:
        """Schedule the next poll before this one starts, so that no notification is overwritten."""
        now = time.monotonic()
        interval = MAX_POLL_INTERVAL if self.is_listening else (now - self._active_at) / 8
        next_poll = now + min(max(interval, MIN_POLL_INTERVAL), MAX_POLL_INTERVAL)
        for queue in filter(None, map(self._queues.get, names)):
            queue.busy_poll, queue.next_poll = now + BUSY_POLL_INTERVAL, next_poll

    def record_poll(self, name: str, is_ready: bool, due_in: float | None, duration: float) -> None:
        """Record a poll's result, with the seconds until a message is due, and those it took."""
        queue = self._queues.get(name) or _Queue()
        now, queue.has_due = time.monotonic(), due_in is not None and due_in <= 0
        if is_ready:
            interval = min(max(duration / POLLING_SHARE, BUSY_POLL_INTERVAL), MAX_POLL_INTERVAL)
            queue.is_ready = True
            queue.next_poll = queue.busy_poll = now + interval
        if due_in is not None and not (is_ready and queue.has_due):
            queue.next_poll = min(queue.next_poll, now + max(due_in, MIN_POLL_INTERVAL))

    def wait(self, names: Sequence[str], end: float) -> bool:
        """Wait for a ready mark or the next poll. Returns `False` if the caller should stop."""
        now = time.monotonic()
        if now < end and not self._is_interrupted:
            with suppress(Empty):
                self._wakeups.get(timeout=max(min(self.next_poll(names), end) - now, 0))
        was_interrupted, self._is_interrupted = self._is_interrupted, False
        return now < end and not was_interrupted

    def interrupt(self) -> None:
        """End the current wait, or else the next one."""
        self._is_interrupted = True
        self._wake()

    def _wake(self) -> None:
        if self._wakeups.empty():
            self._wakeups.put(None)
