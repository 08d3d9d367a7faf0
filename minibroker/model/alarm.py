"""The memory alarm: counts what the queues hold, and says when that is too much.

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
"""What an entry counts besides its body: message, properties, place (measured by the bench)."""


@dataclass(slots=True, eq=False, repr=False)
class Alarm:
    """Bytes held by all queues of a broker, against a limit.

    A body counts once, in however many queues it lies. The alarm goes off above `limit`, and is
    over at or below it; `changed` is called with the new state. Raises ValueError for a limit
    below 0.
    """

    limit: int
    changed: Callable[[bool], None]
    used: int = 0
    on: bool = False
    places: dict[Message, int] = field(default_factory=dict)
    """In how many queues each message lies, by identity."""

    def __post_init__(self) -> None:
        if self.limit < 0:
            raise ValueError(f"memory_limit must not be negative: {self.limit}")

    def entered(self, entry: Entry) -> None:
        """A queue took an entry."""
        message = entry.message
        places = self.places.get(message, 0)
        self.places[message] = places + 1
        self.used += ENTRY_BYTES + (0 if places else len(message.body))
        if not self.on and self.used > self.limit:
            self.on = True
            self.changed(True)

    def handed(self, entry: Entry) -> None:
        """A consumer has it; it still takes its room."""

    def left(self, entry: Entry) -> None:
        """A queue is done with an entry."""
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
        assert self.used == bodies + ENTRY_BYTES * sum(self.places.values()), "the count is off"
        assert self.on == (self.used > self.limit), "the alarm is wrong"
