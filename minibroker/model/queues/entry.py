"""Queue entries. An entry is a message's position in one queue."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..message import Message

if TYPE_CHECKING:
    from .base import BaseQueue
    from .consumers import Consumer


class Entry:
    """A message's position in one queue and, once delivered, the delivery itself.

    Queues share a message, but each has its own entry. On delivery the broker sets `tag` (the
    delivery tag) and `consumer` (`None` for `get`). A delivered entry never changes: requeueing
    creates a new entry at the same position, so a delivery that the consumer has not read yet is
    unaffected.

    Args:
        queue: The queue that the entry belongs to.
        message: The message.
        seq: The entry's sequence number in the queue.
    """

    __slots__ = ("consumer", "message", "queue", "seq", "tag")

    consumer: Consumer | None
    tag: int

    redelivered: bool = False
    """Whether the message was delivered before (AMQP's `redelivered` flag)."""
    expires: int | None = None
    """When the entry expires if it is ready then, in milliseconds since the epoch."""
    deliveries: int = 0
    """The number of requeues that count towards the delivery limit. Quorum queues only."""

    def __init__(self, queue: BaseQueue, message: Message, seq: int) -> None:
        self.queue = queue
        self.message = message
        self.seq = seq

    @property
    def first_seq(self) -> int:
        """The sequence number that identifies the entry across requeues."""
        return self.seq

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.seq} of queue {self.queue.name!r}: {self.message!r}>"


class ExtendedEntry(Entry):
    """An entry with an expiry time or redelivery state. Plain entries omit these fields."""

    __slots__ = ("deliveries", "expires", "redelivered")

    def __init__(
        self,
        queue: BaseQueue,
        message: Message,
        seq: int,
        expires: int | None = None,
        redelivered: bool = False,
        deliveries: int = 0,
    ) -> None:
        self.queue = queue
        self.message = message
        self.seq = seq
        self.expires = expires
        self.redelivered = redelivered
        self.deliveries = deliveries

    def shift_times_earlier(self, position: int, milliseconds: int) -> None:
        """Move the expiry `milliseconds` earlier if the message is stored before a log position."""
        if self.expires is not None and 0 < self.queue.original_message(self).position < position:
            self.expires -= milliseconds
