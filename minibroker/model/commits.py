"""Transaction commits, which run in batches but reach the append-only log atomically.

Other clients are served between batches. Source: `tx.commit` in RabbitMQ 3.10's `rabbit_channel`.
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
"""Approximate size of a message's journal record without the body, in bytes."""


@dataclass(slots=True)
class Committed:
    """The event that reports the result of `tx.commit` when no thread waits for it."""

    channel: Channel
    error: AMQPError | None
    """The error, or None if the commit succeeded."""


class Work:
    """A job that runs in steps, and whose changes are persisted all together or not at all."""

    def __init__(self, pieces: Iterator[object]) -> None:
        """Create a job that advances the iterator `steps` once per step."""
        self.done = False
        self.error: Exception | None = None
        """The exception that ended the job early, if any."""
        self._pieces = pieces

    def go_on(self) -> bool:
        """Run the next step. Returns whether more steps may follow."""
        try:
            return next(self._pieces, self) is not self
        except Exception as error:  # noqa: BLE001 -- reported to the job's owner
            self.error = error
            return False

    def end(self) -> None:
        """Mark the job as finished, whether it succeeded or failed."""
        self.done = True

    def handed_out(self) -> Iterator[Entry]:
        """Iterate over the deliveries that the job has yet to settle."""
        return iter(())


class Commits:
    """A broker's transaction commits and imports in progress. Not thread-safe.

    The journal must not write a batch while a job is pending, so it first calls `step` until all
    jobs are done. Threads that wait for a commit do the same. Otherwise a timer runs the steps.
    """

    def __init__(self, timers: Timers, now: Callable[[], int]) -> None:
        self.begun: deque[Work] = deque()
        self._now = now
        self._timer = timers.new(self._run)

    def add(self, work: Work) -> None:
        """Queue a job, and run its first step now unless another job is pending."""
        self.begun.append(work)
        if len(self.begun) > 1 or self.go_on():
            self._timer.set(self._now())

    def _run(self, now: int) -> None:
        if self.go_on():
            self._timer.set(now)

    def go_on(self) -> bool:
        """Run the next step of the oldest job. Returns whether any job is still pending."""
        if self.begun and not self.begun[0].go_on():
            self.begun.popleft().end()
        return bool(self.begun)


class Commit(Work):
    """The commit of one transaction: publishes its messages, then applies its settlements."""

    def __init__(self, channel: Channel, transaction: Transaction, answers: bool) -> None:
        """Create a commit. With `send_event`, the client receives `Committed` when it is done."""
        super().__init__(self._carry_out())
        self.channel = channel
        self._transaction = transaction
        self._settled: deque[Settlement] = deque(transaction.settled)
        self._at = 0
        """The number of messages published so far."""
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
        """Raise the journal's write allowance, so that a large commit blocks no other publisher."""
        if self.channel.journal is not None:
            self.channel.journal.room += sum([len(each.body) + RECORD for each in messages])

    def handed_out(self) -> Iterator[Entry]:
        """Iterate over the deliveries that the commit has yet to settle."""
        for settlement in self._settled:
            yield from settlement.entries

    def end(self) -> None:
        """Mark the commit as done, and arrange for any `Committed` event to follow the
        disk write.
        """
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
        """Send the `Committed` event after the disk write.

        If the write failed (`ok` is false), the transaction may or may not be persisted later.
        """
        error = self.error if ok else InternalError("the transaction could not be written to disk")
        if error is not None and not isinstance(error, AMQPError):
            self.channel.vhost.broker.failed("committing a transaction", error)
            error = InternalError("internal broker error; see the broker's log for details")
        if not self.channel.closed:
            event: Any = Committed(self.channel, error)  # only requested with `send_event`
            self.channel.connection.send(event)
