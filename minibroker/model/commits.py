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
    from .channel.transactions import Transaction
    from .queues import Entry
    from .settlement import Settlement

RECORD_OVERHEAD = 100
"""Approximate size of a message's journal record without the body, in bytes."""


@dataclass(slots=True)
class Committed:
    """The event that reports the result of `tx.commit` when no thread waits for it."""

    channel: Channel
    error: AMQPError | None
    """The error, or None if the commit succeeded."""


class AtomicJob:
    """A job that runs in steps, and whose changes are persisted all together or not at all."""

    def __init__(self, steps: Iterator[object]) -> None:
        """Create a job that advances the iterator `steps` once per step."""
        self.done = False
        self.error: Exception | None = None
        """The exception that ended the job early, if any."""
        self._steps = steps

    def step(self) -> bool:
        """Run the next step. Returns whether more steps may follow."""
        try:
            return next(self._steps, self) is not self
        except Exception as error:  # noqa: BLE001 -- reported to the job's owner
            self.error = error
            return False

    def complete(self) -> None:
        """Mark the job as finished, whether it succeeded or failed."""
        self.done = True

    def unacked_entries(self) -> Iterator[Entry]:
        """Iterate over the deliveries that the job has yet to settle."""
        return iter(())


class AtomicJobs:
    """A broker's transaction commits and imports in progress. Not thread-safe.

    The journal must not write a batch while a job is pending, so it first calls `step` until all
    jobs are done. Threads that wait for a commit do the same. Otherwise a timer runs the steps.
    """

    def __init__(self, timers: Timers, now: Callable[[], int]) -> None:
        self.pending: deque[AtomicJob] = deque()
        self._now = now
        self._timer = timers.new(self._run)

    def add(self, job: AtomicJob) -> None:
        """Queue a job, and run its first step now unless another job is pending."""
        self.pending.append(job)
        if len(self.pending) > 1 or self.step():
            self._timer.set(self._now())

    def _run(self, now: int) -> None:
        if self.step():
            self._timer.set(now)

    def step(self) -> bool:
        """Run the next step of the oldest job. Returns whether any job is still pending."""
        if self.pending and not self.pending[0].step():
            self.pending.popleft().complete()
        return bool(self.pending)


class Commit(AtomicJob):
    """The commit of one transaction: publishes its messages, then applies its settlements."""

    def __init__(self, channel: Channel, transaction: Transaction, send_event: bool) -> None:
        """Create a commit. With `send_event`, the client receives `Committed` when it is done."""
        super().__init__(self._run_steps())
        self.channel = channel
        self._transaction = transaction
        self._settled: deque[Settlement] = deque(transaction.settled)
        self._published_count = 0
        """The number of messages published so far."""
        self._send_event = send_event

    def _run_steps(self) -> Iterator[None]:
        while self._publish_batch() or self._settle_batch():
            yield
        for settle in self._transaction.late:
            settle()

    def _publish_batch(self) -> bool:
        published, batch_size = self._transaction.published, self.channel.vhost.work_batch_size
        if self._published_count == len(published):
            return False
        batch = published[self._published_count : self._published_count + batch_size]
        self._published_count += len(batch)
        self._raise_journal_allowance([message for message, _ in batch])
        with self.channel.vhost.broker.publish_batch, self._transaction.handing_over(len(batch)):
            if not self.channel._publish_all(self._transaction, batch):
                self.error = PreconditionFailed("partial tx completion")
        return self._published_count < len(published)

    def _settle_batch(self) -> bool:
        if not self._transaction.settled:
            return False
        backlog, budget = self.channel.vhost.settlement_backlog, self.channel.vhost.work_batch_size
        while self._settled and budget > 0 and not backlog:
            settlement = self._settled.popleft()
            budget -= len(settlement.entries)
            self._raise_journal_allowance([entry.message for entry in settlement.entries])
            self.channel._settle_and_resume(settlement)
        return backlog.step() or bool(self._settled)

    def _raise_journal_allowance(self, messages: list[Message]) -> None:
        """Raise the journal's write allowance, so that a large commit blocks no other publisher."""
        if self.channel.journal is not None:
            self.channel.journal.bytes_left += sum(
                [len(each.body) + RECORD_OVERHEAD for each in messages]
            )

    def unacked_entries(self) -> Iterator[Entry]:
        """Iterate over the deliveries that the commit has yet to settle."""
        for settlement in self._settled:
            yield from settlement.entries

    def complete(self) -> None:
        """Mark the commit as done, and arrange for any `Committed` event to follow the
        disk write.
        """
        self.done = True
        self._transaction.release_memory()  # an error may have ended the commit early
        if not self._send_event:
            return
        journal = self.channel.journal
        if journal is None or not (journal.has_work or self.channel.connection._returns_rejected):
            self._on_written(0, ok=True)
        elif journal.committer.failed:
            self._on_written(0, ok=False)
        else:
            journal.confirms[self] = 0
            journal.committer.notify_work()

    def _on_written(self, _: int, ok: bool) -> None:
        """Send the `Committed` event after the disk write.

        If the write failed (`ok` is false), the transaction may or may not be persisted later.
        """
        error = self.error if ok else InternalError("the transaction could not be written to disk")
        if error is not None and not isinstance(error, AMQPError):
            self.channel.vhost.broker.on_error("committing a transaction", error)
            error = InternalError("internal broker error; see the broker's log for details")
        if not self.channel.closed:
            event: Any = Committed(self.channel, error)  # only requested with `send_event`
            self.channel.connection._send(event)
