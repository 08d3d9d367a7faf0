"""Commits of transactions: in pieces, so that others are served meanwhile, and whole for a log.

Source: RabbitMQ's `rabbit_channel` (3.10), `tx.commit`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..errors import AMQPError, InternalError, PreconditionFailed
from .message import Message
from .timers import Timers

if TYPE_CHECKING:
    from .channel import Channel
    from .queues import Entry
    from .settlement import Settlement
    from .transaction import Transaction

RECORD = 100
"""Bytes that a message takes besides its body, about."""


@dataclass(slots=True)
class Committed:
    """The answer to `tx.commit`, for a client that no thread waits for."""

    channel: Channel
    error: AMQPError | None
    """What went wrong, if anything did."""


class Work:
    """A job that is done in pieces, and that a log has as a whole or not at all."""

    def __init__(self, pieces: Iterator[object]) -> None:
        """Each step of the iterator `pieces` does one piece."""
        self.done = False
        self.error: Exception | None = None
        """What ended it before all was done."""
        self._pieces = pieces

    def go_on(self) -> bool:
        """Do the next piece; whether there may be more."""
        try:
            return next(self._pieces, self) is not self
        except Exception as error:  # noqa: BLE001 -- whose work it is gets it
            self.error = error
            return False

    def end(self) -> None:
        """It is done, or has failed."""
        self.done = True

    def handed_out(self) -> Iterator[Entry]:
        """The deliveries that it still has to settle."""
        return iter(())


class Commits:
    """The transactions and imports of one broker that are being carried out. Not thread-safe.

    A log takes no batch while there are any, so it calls `go_on` first until nothing is left. So
    do threads that wait for a commit; otherwise a timer does.
    """

    def __init__(self, timers: Timers, now: Callable[[], int]) -> None:
        self.begun: deque[Work] = deque()
        self._now = now
        self._timer = timers.new(self._run)

    def add(self, work: Work) -> None:
        """Carry out the first piece; the others follow."""
        self.begun.append(work)
        if len(self.begun) > 1 or self.go_on():
            self._timer.set(self._now())

    def _run(self, now: int) -> None:
        if self.go_on():
            self._timer.set(now)

    def go_on(self) -> bool:
        """Carry out the next piece; whether there are more."""
        if self.begun and not self.begun[0].go_on():
            self.begun.popleft().end()
        return bool(self.begun)


class Commit(Work):
    """One transaction of a channel: first its messages, then what it settles."""

    def __init__(self, channel: Channel, transaction: Transaction, answers: bool) -> None:
        """`answers`: whether the client is told by an event when it is done."""
        super().__init__(self._carry_out())
        self.channel = channel
        self._transaction = transaction
        self._settled: deque[Settlement] = deque(transaction.settled)
        self._at = 0
        """How many messages are published."""
        self._answers = answers

    def _carry_out(self) -> Iterator[None]:
        while self._publish() or self._settle():
            yield

    def _publish(self) -> bool:
        published, most = self._transaction.published, self.channel.vhost.most
        if self._at == len(published):
            return False
        part = published[self._at : self._at + most]
        self._at += len(part)
        self._make_room([message for message, _ in part])
        with self.channel.vhost.broker.publish_batch:
            if not self.channel.publish_all(self._transaction, part):
                self.error = PreconditionFailed("partial tx completion")
        return self._at < len(published)

    def _settle(self) -> bool:
        if not self._transaction.settled:
            return False
        unsettled, left = self.channel.vhost.unsettled, self.channel.vhost.most
        while self._settled and left > 0 and not unsettled:
            settlement = self._settled.popleft()
            left -= len(settlement.entries)
            self._make_room([entry.message for entry in settlement.entries])
            self.channel.settle(settlement)
        return unsettled.go_on() or bool(self._settled)

    def _make_room(self, messages: list[Message]) -> None:
        """Nobody else has to wait because the log gets so much at one time."""
        if self.channel.journal is not None:
            self.channel.journal.room += sum([len(each.body) + RECORD for each in messages])

    def handed_out(self) -> Iterator[Entry]:
        """What is still to be settled."""
        for settlement in self._settled:
            yield from settlement.entries

    def end(self) -> None:
        """All of it is carried out: whoever waits for that hears of it once the log has it."""
        self.done = True
        if not self._answers:
            return
        journal = self.channel.journal
        if journal is None or not journal.has_work:
            self.answer(0, ok=True)
        elif journal.committer.failed:
            self.answer(0, ok=False)
        else:
            journal.confirms[self] = 0
            journal.committer.has_work()

    def answer(self, _: int, ok: bool) -> None:
        """The log has it, or could not be written: then it is undecided whether it will."""
        error = self.error if ok else InternalError("the log cannot be written")
        if error is not None and not isinstance(error, AMQPError):
            self.channel.vhost.broker.failed("the commit of a transaction", error)
            error = InternalError("an error of the broker, see its log")
        if not self.channel.closed:
            event: Any = Committed(self.channel, error)  # nobody else gets one
            self.channel.connection.send(event)
