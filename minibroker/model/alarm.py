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
class Alarm:
    """A queue listener that tracks the bytes held by all queues of a broker.

    A body counts once, however many queues hold the message. The alarm is raised above `limit` and
    cleared at or below it, and `on_change` is called with the new state. A negative limit raises
    `ValueError`.
    """

    limit: int
    changed: Callable[[bool], None]
    used: int = 0
    on: bool = False
    places: dict[Message, int] = field(default_factory=dict)
    """The number of queues that hold each message, keyed by identity."""

    def __post_init__(self) -> None:
        if self.limit < 0:
            raise ValueError(f"memory_limit must not be negative: {self.limit}")

    def entered(self, entry: Entry) -> None:
        """Count a new entry, and raise the alarm if the limit is now exceeded."""
        message = entry.message
        places = self.places.get(message, 0)
        self.places[message] = places + 1
        self.used += ENTRY_BYTES + (0 if places else len(message.body))
        if not self.on and self.used > self.limit:
            self.on = True
            self.changed(True)

    def handed(self, entry: Entry) -> None:
        """Do nothing: an unacked entry still uses memory."""

    def left(self, entry: Entry) -> None:
        """Stop counting an entry, and clear the alarm if usage is within the limit again."""
        message = entry.queue.original(entry)
        places = self.places[message] - 1
        if places:
            self.places[message] = places
        else:
            del self.places[message]
        self.used -= ENTRY_BYTES + (0 if places else len(message.body))
        if self.on and self.used <= self.limit:
            self.on = False
            self.changed(False)

    def _check(self) -> None:
        bodies = sum(len(message.body) for message in self.places)
        assert self.used == bodies + ENTRY_BYTES * sum(self.places.values()), (
            "memory usage is miscounted"
        )
        assert self.on == (self.used > self.limit), "alarm state does not match usage"
