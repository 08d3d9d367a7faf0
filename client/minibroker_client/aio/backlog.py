"""Backpressure for asyncio consumers whose messages arrive faster than they are processed."""

from __future__ import annotations

from collections.abc import Callable

from ..lifecycle.consumers import CancelCallback, StartedConsumer
from ..lifecycle.deliveries import DeliveryBuffer
from .async_message import IncomingMessage

FULL, LOW = 2000, 500
"""A backlog is full at `FULL` messages, and has room again at `LOW`."""
OVERFLOW = 20_000
"""The backlog length at which the connection stops reading, even if other consumers are waiting."""


class Backlog(DeliveryBuffer[IncomingMessage]):
    """A `DeliveryBuffer` that reports when it is full and when it has room again."""

    __slots__ = ("_on_full", "_on_room", "is_lost", "tag")

    def __init__(
        self, on_full: Callable[[Backlog], None], on_room: Callable[[Backlog], None]
    ) -> None:
        super().__init__()
        self.tag = ""
        """The consumer tag, once the consumer has started."""
        self.is_lost = False
        """Whether the broker has ended the consumer, and the application did not ask for that."""
        self._on_full = on_full
        self._on_room = on_room

    def on_consumer_ended(
        self, consumer: StartedConsumer, on_cancel: CancelCallback, tag: str
    ) -> object:
        """Record why the consumer has ended, and call its `on_cancel` callback."""
        self.is_lost = consumer.is_lost
        return on_cancel(tag)

    def put(self, message: IncomingMessage) -> None:
        """Add a message that has arrived."""
        self.append(message)
        if len(self) in {FULL, OVERFLOW}:
            self._on_full(self)

    def take(self) -> IncomingMessage:
        """Remove and return the next message for the application."""
        message = self.popleft()
        if len(self) == LOW:
            self._on_room(self)
        return message

    @property
    def overflows(self) -> bool:
        """Whether the backlog is so long that the whole connection must stop reading."""
        return len(self) >= OVERFLOW

    def _on_removed(self) -> None:
        if len(self) <= LOW:
            self._on_room(self)
