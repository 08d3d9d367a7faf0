"""The memory alarm, which blocks publishers while memory use is above a limit.

`MemoryAlarm` counts every message. `ProcessAlarm` is given the memory use of the whole process
instead, which costs nothing per message. Source: RabbitMQ documentation, "Memory and Disk Alarms".
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ..errors import PreconditionFailed
from .message import Message
from .message_size import ENTRY_BYTES, message_size

if TYPE_CHECKING:
    from .queues import Entry

SMALL_BACKLOG = 0.1
"""The share of a `ProcessAlarm`'s limit up to which a backlog does not justify blocking."""


@dataclass(slots=True, eq=False, repr=False)
class MemoryAlarm:
    """A queue listener that counts the bytes that a broker holds for its clients.

    A message counts once, however many queues hold it. The alarm is raised above `limit` and
    cleared at or below it, and `on_change` is called with the new state. A negative limit raises
    `ValueError`.
    """

    limit: int
    on_change: Callable[[bool], None]
    used: int = 0
    active: bool = False
    refcounts: dict[Message, int] = field(default_factory=dict)
    """The number of holders of each message, keyed by identity."""
    metadata_sizes: dict[Message, int] = field(default_factory=dict)
    """The bytes counted for each message besides its body, if any. They are stored because a
    consumer in this process can modify the headers.
    """
    reserved: int = 0
    """The bytes passed to `reserve` and not yet released."""
    uncommitted: int = 0
    """The bytes held by open transactions."""

    def __post_init__(self) -> None:
        if self.limit < 0:
            raise ValueError(f"memory_limit must not be negative: {self.limit}")

    def update(self) -> None:
        """Raise or clear the alarm, according to the current usage."""
        if self.active != (self.used > self.limit):
            self.active = not self.active
            self.on_change(self.active)

    def describe(self) -> str:
        """Return the usage and the limit, for error messages."""
        return f"the queues hold {self.used} bytes, the limit is {self.limit}"

    def check_room_for(self, what: str) -> None:
        """Do nothing: queues, exchanges and bindings do not count towards this limit."""

    def _count(self, size: int) -> None:
        self.used += size

    # -- Messages

    def add(self, message: Message) -> None:
        """Count one more holder of a message, and raise the alarm if the limit is now exceeded."""
        refcount = self.refcounts.get(message, 0)
        size = 0 if refcount else message_size(message)
        if size > len(message.body):
            self.metadata_sizes[message] = size - len(message.body)
        self.refcounts[message] = refcount + 1
        self.used += ENTRY_BYTES + size
        if not self.active and self.used > self.limit:
            self.update()

    def remove(self, message: Message) -> None:
        """Stop counting one holder of a message, and clear the alarm if usage now allows it."""
        refcount = self.refcounts[message] - 1
        if refcount:
            self.refcounts[message] = refcount
            self.used -= ENTRY_BYTES
        else:
            del self.refcounts[message]
            self.used -= ENTRY_BYTES + len(message.body) + self.metadata_sizes.pop(message, 0)
        if self.active:
            self.update()

    def on_enqueue(self, entry: Entry) -> None:
        """Count a new entry."""
        self.add(entry.message)

    def on_deliver(self, entry: Entry) -> None:
        """Do nothing: an unacked entry still uses memory."""

    def on_remove(self, entry: Entry) -> None:
        """Stop counting an entry."""
        self.remove(entry.queue.original_message(entry))

    # -- Bytes outside queues

    def reserve(self, size: int) -> None:
        """Count `size` bytes held outside queues, and raise the alarm if they exceed the limit."""
        self.reserved += size
        self._count(size)
        self.update()

    def release(self, size: int) -> None:
        """Stop counting bytes passed to `reserve`, and clear the alarm if usage now allows it."""
        self.reserve(-size)

    # -- Transactions

    @property
    def transaction_limit(self) -> int:
        """The bytes that all open transactions together may hold."""
        return self.limit

    def add_uncommitted(self, message: Message) -> int:
        """Count a message in an open transaction, and return the bytes counted for it.

        A blocked publisher cannot commit, so transactions alone must never raise the alarm. The
        message that reaches `transaction_limit` therefore counts only up to that limit, and the
        next one raises `PreconditionFailed`.
        """
        room = self.transaction_limit - self.uncommitted
        if room <= 0:
            raise PreconditionFailed(
                f"open transactions have reached their memory limit of {self.transaction_limit} "
                "bytes; commit more often, or raise the broker's memory limit"
            )
        size = min(ENTRY_BYTES + message_size(message), room)
        self.uncommitted += size
        self._count(size)
        self.update()
        return size

    def remove_uncommitted(self, size: int) -> None:
        """Stop counting a transaction's bytes. Call `update` once its messages are queued or gone.

        Updating here would unblock publishers for the duration of a commit.
        """
        self.uncommitted -= size
        self._count(-size)


@dataclass(slots=True, eq=False, repr=False)
class ProcessAlarm(MemoryAlarm):
    """A memory alarm whose `used` is the memory of the whole process. Queues do not notify it.

    A process does not always shrink when consumers drain its queues: Python keeps freed memory for
    reuse. Between `limit` and `ceiling` the alarm is therefore raised only while there is a backlog
    worth waiting for. Above `ceiling` it is always raised.
    """

    ceiling: int = 0
    backlog: int = 0
    """The estimated bytes of the messages in memory. Relevant only above the limit."""

    def on_measured(self, used: int, backlog: int) -> None:
        """Record the memory use of the process and of its messages, and update the alarm."""
        self.used, self.backlog = used, backlog
        if self.active:
            self.on_change(True)  # the end of an injected fault may have unblocked publishers
        self.update()

    def update(self) -> None:
        """Raise or clear the alarm, according to the last measurement.

        Reserved bytes are added to it, because they may not have arrived yet.
        """
        has_backlog = self.backlog + self.reserved > self.limit * SMALL_BACKLOG
        threshold = self.limit if has_backlog else self.ceiling
        if self.active != (self.used + self.reserved > threshold):
            self.active = not self.active
            self.on_change(self.active)

    def describe(self) -> str:
        """Return the usage and the limit, for error messages."""
        reserved = f" and has reserved {self.reserved}" if self.reserved else ""
        return f"the process uses {self.used} bytes{reserved}, the limit is {self.limit}"

    def check_room_for(self, what: str) -> None:
        """Raise `PreconditionFailed` for a new queue, exchange or binding above the ceiling."""
        if self.used > self.ceiling:
            raise PreconditionFailed(f"cannot create {what}: low on memory: {self.describe()}")

    def _count(self, size: int) -> None:
        """Do nothing: the next measurement includes these bytes."""

    @property
    def transaction_limit(self) -> int:
        """Half of the limit, which leaves room for the interpreter and the connections."""
        return self.limit // 2
