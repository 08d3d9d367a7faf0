"""A STOMP connection's open transactions.

As on RabbitMQ, a transaction is a list of postponed frames. They are applied in order at `COMMIT`,
and an error leaves the earlier ones applied.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from ...model.alarm import MemoryAlarm
from ...model.message import Message
from ...model.message_size import message_size
from ...wire.stomp import Headers, STOMPError

MAX_FRAMES = 65_536
"""Maximum number of frames in a connection's open transactions, including their `BEGIN` frames."""
MAX_BYTES = 128 << 20
"""Maximum size of the messages in a connection's open transactions."""


@dataclass(slots=True)
class Transaction:
    """The postponed frames of one transaction."""

    name: str
    actions: deque[Callable[[], object]] = field(default_factory=deque)
    receipts: list[str] = field(default_factory=list)
    """The receipts that its `SEND` frames have requested."""
    frames: int = 0
    size: int = 0
    counted: int = 0
    """The bytes that count towards the broker's memory limit."""


class Transactions:
    """The open transactions of one connection. Methods raise `AMQPError`."""

    def __init__(self, alarm: MemoryAlarm | None) -> None:
        self._alarm = alarm
        self._open: dict[str, Transaction] = {}
        self._frames = self._size = 0

    def begin(self, headers: Headers) -> None:
        """Handle `BEGIN`. RabbitMQ accepts a repeated one, and loses the transaction's frames."""
        name = _name("BEGIN", headers)
        if name in self._open:
            raise STOMPError("Bad transaction", f'The transaction "{name}" has already begun\n')
        self._open[name] = transaction = Transaction(name)
        self._count(transaction, len(name))

    def get(self, command: str, headers: Headers) -> Transaction:
        """Return the transaction that a frame names."""
        name = _name(command, headers)
        if name not in self._open:
            raise STOMPError("Bad transaction", f'Invalid transaction identifier: "{name}"\n')
        return self._open[name]

    def add(
        self, transaction: Transaction, action: Callable[[], object], message: Message | None = None
    ) -> None:
        """Postpone a frame's action. `message` is the message of a `SEND`."""
        self._count(transaction, 0 if message is None else message_size(message))
        if message is not None and self._alarm is not None:
            transaction.counted += self._alarm.add_uncommitted(message)
        transaction.actions.append(action)

    def _count(self, transaction: Transaction, size: int) -> None:
        transaction.frames += 1
        transaction.size += size
        self._frames += 1
        self._size += size
        if self._frames > MAX_FRAMES or self._size > MAX_BYTES:
            detail = (
                f"The open transactions exceed the limit of {MAX_FRAMES} frames or {MAX_BYTES} "
                "bytes; commit more often"
            )
            raise STOMPError("Transaction too large", detail, is_fatal=True)

    def commit(self, transaction: Transaction) -> None:
        """Apply a transaction's actions. If one raises, another call continues with that one."""
        while transaction.actions:
            transaction.actions[0]()
            transaction.actions.popleft()
        self.remove(transaction)

    def remove(self, transaction: Transaction) -> None:
        """Forget a transaction that is committed or aborted."""
        del self._open[transaction.name]
        self._frames -= transaction.frames
        self._size -= transaction.size
        if self._alarm is not None:
            self._alarm.remove_uncommitted(transaction.counted)
            self._alarm.update()

    def clear(self) -> None:
        """Abort all transactions."""
        for each in list(self._open.values()):
            self.remove(each)


def _name(command: str, headers: Headers) -> str:
    if "transaction" not in headers:
        detail = f"\"{command}\" must include a 'transaction' header\n"
        raise STOMPError("Missing transaction", detail)
    return headers["transaction"]
