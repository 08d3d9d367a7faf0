"""The memory alarm: tracks the memory used by queues against a limit.

Source: RabbitMQ documentation, "Memory and Disk Alarms".
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .message import Message

if TYPE_CHECKING:
    from .queues import Entry

ENTRY_BYTES = 400
"""Measured overhead per entry besides the body: the message, its properties and the entry."""


@dataclass(slots=True, eq=False, repr=False)
class MemoryAlarm:
    """A queue listener that tracks the bytes held by all queues of a broker.

    A body counts once, however many queues hold the message. The alarm is raised above `limit` and
    cleared at or below it, and `on_change` is called with the new state. A negative limit raises
    `ValueError`.
    """

    limit: int
    on_change: Callable[[bool], None]
    used: int = 0
    active: bool = False
    refcounts: dict[Message, int] = field(default_factory=dict)
    """The number of queues that hold each message, keyed by identity."""
    reserved: int = 0
    """The part of `used` that is held outside queues."""

    def __post_init__(self) -> None:
        if self.limit < 0:
            raise ValueError(f"memory_limit must not be negative: {self.limit}")

    def reserve(self, size: int) -> None:
        """Count `size` bytes held outside queues, and raise the alarm if they exceed the limit."""
        self.reserved += size
        self.used += size
        if not self.active and self.used > self.limit:
            self.active = True
            self.on_change(True)

    def release(self, size: int) -> None:
        """Stop counting bytes passed to `reserve`, and clear the alarm if usage now allows it."""
        self.reserved -= size
        self.used -= size
        if self.active and self.used <= self.limit:
            self.active = False
            self.on_change(False)

    def on_enqueue(self, entry: Entry) -> None:
        """Count a new entry, and raise the alarm if the limit is now exceeded."""
        message = entry.message
        refcount = self.refcounts.get(message, 0)
        self.refcounts[message] = refcount + 1
        self.used += ENTRY_BYTES + (0 if refcount else len(message.body))
        if not self.active and self.used > self.limit:
            self.active = True
            self.on_change(True)

    def on_deliver(self, entry: Entry) -> None:
        """Do nothing: an unacked entry still uses memory."""

    def on_remove(self, entry: Entry) -> None:
        """Stop counting an entry, and clear the alarm if usage is within the limit again."""
        message = entry.queue.original_message(entry)
        refcount = self.refcounts[message] - 1
        if refcount:
            self.refcounts[message] = refcount
        else:
            del self.refcounts[message]
        self.used -= ENTRY_BYTES + (0 if refcount else len(message.body))
        if self.active and self.used <= self.limit:
            self.active = False
            self.on_change(False)

    def _check(self) -> None:
        bodies = sum(len(message.body) for message in self.refcounts)
        assert self.used - self.reserved == bodies + ENTRY_BYTES * sum(self.refcounts.values()), (
            "memory usage is miscounted"
        )
        assert self.active == (self.used > self.limit), "alarm state does not match usage"
