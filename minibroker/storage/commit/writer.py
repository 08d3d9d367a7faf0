"""The batch writer: appends the journal's pending changes to the log, syncs, and sends confirms.

Only one thread writes at a time, and it releases the broker lock during disk I/O. Changes made in
the meantime form the next batch. `Committer` decides which thread writes, and when.
"""

from __future__ import annotations

import errno
import logging
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial

from ...common.failures import Outage, describe_error
from ...common.signals import raised_by_signal_handler
from ...common.time_slices import run_in_slices
from ...model.channel import Channel
from ...model.commits import Commit
from ...model.flow_control import DISK, LOG_BEHIND
from ...model.queues import BaseQueue
from ..journal.journal import Batch, Journal
from ..segments.log import Log
from ..segments.segment import Segment
from ..segments.space import Reserve
from .options import SyncPolicy

FULL = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}
LASTING = {
    *(errno.EROFS, errno.EACCES, errno.EPERM, errno.ENOENT, errno.ENOTDIR),
    *(errno.ENODEV, errno.ENXIO, errno.ESTALE),
}
"""Errors that need an operator's intervention. Publishers are rejected instead of blocked."""
UNSYNCED = 8 << 20
"""Maximum number of unsynced bytes, regardless of the sync policy.

They are kept in memory so that they can be written again if the fsync fails.
"""
BATCHES = 1000
"""Maximum number of unsynced batches. A batch that was written for a single message is small."""
DROPPED = 32 << 20
"""Maximum size, in bytes, of settled messages that are kept in memory until the next fsync.

When a backlog is drained, the messages are much larger than the records that settle them.
"""
NOBODY = -1
"""The `owner_pid` of a log that is closed or aborted: no process may write it."""
logger = logging.getLogger("minibroker.log")


@dataclass(slots=True)
class Progress:
    """Counters of a writer's batches, commits, fsyncs and failures."""

    taken: int = 0
    """The number of batches taken from the journal."""
    turns: int = 0
    """The number of successful writes, each including any fsync that the policy requires."""
    syncs: int = 0
    failures: int = 0


class LogWriter:
    """The writer of one journal's batches.

    Thread-safe. Methods are called without the broker lock unless their docstring says otherwise.
    """

    def __init__(
        self,
        journal: Journal,
        lock: threading.RLock,
        reserve: Reserve,
        policy: SyncPolicy,
        now: Callable[[], float],
    ) -> None:
        """Initialize the writer. `now` returns the time in seconds."""
        self.journal = journal
        self.log = journal.log
        self.model = journal.clock.model
        self.gate = self.model.flow_control
        self.lock = lock
        self.policy = policy
        self.reserve = reserve
        """The disk reserve. While it is released, the disk is full: publishers are blocked, but
        other changes are still written.
        """
        self.now = now
        self.changed = threading.Condition(lock)
        """Notified when a commit ends, and when the log is aborted."""
        self.busy = False
        """Whether a thread is committing."""
        self.error: OSError | None = None
        """The error from the last write attempt, or `None` if it succeeded."""
        self.ended = False
        """Whether the log has failed permanently and will not be written again."""
        self.synced_at = now()
        """The time of the last fsync, as returned by `now`."""
        self._unsynced: list[Batch] = []
        self._dropped = 0
        """The approximate size, in bytes, of the messages settled by the unsynced batches."""
        self._answered = 0
        """The number of unsynced batches that are known to have no pending confirms."""
        self.progress = Progress()
        self.sync_asked = False
        """Whether a thread is waiting for an fsync, regardless of the sync policy."""
        self.owing = False
        """Whether data was written without the fsync that the policy requires."""
        self.process = os.getpid()
        """The ID of the only process that may write the log, or `NO_PROCESS`."""
        self.outage = Outage(
            logger,
            "the data directory cannot be written, so publishers are blocked: %s",
            "the data directory is writable again; publishers were unblocked after %.1f seconds",
            now,
        )

    @property
    def failed(self) -> bool:
        """Whether the last attempt to write the log failed."""
        return self.error is not None

    @contextmanager
    def exclusively(self) -> Iterator[bool]:
        """Wait for any running commit, then make this thread the committing thread.

        Yields:
            False if this process may not write the log, because the log is closed or aborted, or
            because the process is a forked child.
        """
        mine = False
        try:
            with self.lock:
                self.changed.wait_for(lambda: not self.busy)
                if os.getpid() == self.process:
                    self.busy = mine = True
            yield mine
        finally:
            if mine:
                self.busy = False
                with self.lock:
                    self.changed.notify_all()

    def write(
        self,
        sync: bool = False,
        captured: Callable[[], None] | None = None,
        *,
        later: bool = False,
    ) -> None:
        """Write the next batch, and fsync if the policy requires it.

        Only the committing thread may call this. Any error other than a disk error aborts the log:
        see `abort`.

        Args:
            sync: Fsync regardless of the policy.
            on_batch_taken: Called with the broker lock held, at the moment the batch is taken.
            defer_sync: Leave the fsync to the next commit, unless a thread is waiting for it.
        """
        try:
            self._write(sync, captured, later)
        except Exception as error:
            if raised_by_signal_handler(error):
                raise
            self.give_up(error)
        if self.error is not None:
            self.outage.begin(self.error)
        elif not self.reserve.held:
            self.outage.begin(
                self.reserve.error or OSError(errno.ENOSPC, "no space left on device")
            )
        elif self.outage.since is not None:
            self.outage.end()

    def _write(self, sync: bool, captured: Callable[[], None] | None, later: bool) -> None:
        batch: Batch | None = None
        try:
            while (found := self._take(sync, captured)) is None:
                run_in_slices(self.lock, self.model.atomic_jobs.step)
            sync, batch = found
            if batch is not None:
                self._append(batch)
            later = later and not (sync or self._is_awaited(batch))
            if sync or (self._has_to_sync() and not later):
                self.log.sync()
        except BaseException as error:
            if not isinstance(error, OSError) or raised_by_signal_handler(error):
                # For example a KeyboardInterrupt. The next commit repeats this one.
                self.error = InterruptedError("a commit was interrupted")
                self.sync_asked = True
                raise
            if not self._written_into_reserve(error):
                with self.lock:
                    self._failed(error, batch)
                return
        self.reserve.hold()
        with self.lock:
            long = self._written(batch, later)
        for queue in long:
            run_in_slices(self.lock, partial(self._page_out, queue))

    def _take(
        self, sync: bool, captured: Callable[[], None] | None
    ) -> tuple[bool, Batch | None] | None:
        """Take the next batch from the journal.

        Returns:
            Whether to fsync, and the batch if there is one. `None` if a transaction is only partly
            applied, because a batch must contain all of a transaction or none of it.
        """
        with self.lock:
            if self.model.atomic_jobs.pending:
                return None
            # Later sync requests apply to the next commit: this batch may lack their changes.
            sync, self.sync_asked = sync or self.sync_asked, False
            # After a failure, take no new batch. A batch left by an interrupt is taken again.
            if self.failed and self.journal.taken is None:
                return sync, None
            batch: Batch | None = None
            if self.journal.has_work or self.journal.taken is not None:
                self._dropped += self.journal.dropped_size
                batch = self.journal.take()
                self.progress.taken += 1
            self.gate.unblock(LOG_BEHIND)
            if captured is not None:
                if batch is not None:
                    self.journal.encode(batch)  # The callback needs the messages' positions.
                captured()
            return sync, batch

    def _append(self, batch: Batch) -> None:
        """Append a batch to the log.

        Raises:
            OSError: The write failed. The log keeps the batch in memory and retries it on the next
                sync.
        """
        if not batch.position:
            self.journal.encode(batch)
        try:
            if batch.parts:
                self.log.append(batch.parts)
        finally:
            # This block makes no calls, so a signal cannot interrupt it. An interrupt comes either
            # before it, and the batch is taken again, or after it.
            if not batch.parts or self.log.end != batch.position:
                if batch.parts or batch.queues or batch.confirms:
                    self._unsynced += [batch]
                self.journal.taken = None

    def _is_awaited(self, batch: Batch | None) -> bool:
        """Return whether the fsync cannot be deferred: a thread waits for it, or the
        log needs it.
        """
        if self.sync_asked or (batch is not None and batch.confirms):
            return True
        return self.failed or self.log.broken or self._is_far_behind()

    def _is_far_behind(self) -> bool:
        """Return whether the data held in memory until the next fsync has reached a limit."""
        many = len(self._unsynced) >= BATCHES or self._dropped >= DROPPED
        return many or self.log.unsynced >= UNSYNCED

    def _written_into_reserve(self, error: OSError) -> bool:
        """If the disk is full, release the disk reserve and retry. Return whether
        that succeeded.
        """
        if error.errno not in FULL or not self.reserve.held:
            return False
        try:
            self.reserve.release()
            self.log.sync()
        except OSError:
            return False
        self.reserve.error = error
        return True

    def healed(self) -> bool:
        """Retry a failed write, if any, and return whether the log is healthy.

        Only the committing thread may call this.
        """
        if self.failed:
            self.write()  # Writes only the data that failed.
        return not self.failed

    def _has_to_sync(self) -> bool:
        policy, log = self.policy, self.log
        if self.failed or log.broken or self._is_far_behind():
            return True
        if not log.unsynced:
            return False
        if self.sync_asked or policy.always:
            return True
        return (policy.interval is not None or self.gate.blocked) and self.sync_due == 0

    @property
    def sync_due(self) -> float | None:
        """Seconds until the policy or a memory alarm requires an fsync, or `None` if
        neither does.
        """
        alarm = self.model.alarm
        if alarm is not None and alarm.active and self.log.unsynced:
            return 0  # Messages can only be paged out once they are on disk.
        if self.policy.interval is None or not self.log.unsynced:
            return None
        return max(0.0, self.synced_at + self.policy.interval - self.now())

    def _written(self, batch: Batch | None, later: bool = False) -> list[BaseQueue]:
        """Send confirms and update the accounting after a successful write.

        Returns:
            The queues that still have more entries to page out.
        """
        self.owing = later and self._has_to_sync()
        if self.owing:
            return []
        self.error = None
        self.progress.turns += 1
        self.tell_low()
        if batch is not None:
            _answer(batch.confirms, ok=True)
        if not later:  # A deferred sync implies that no confirms are pending.
            for each in self._unsynced[self._answered :]:
                _answer(each.confirms, ok=True)  # Confirms whose commit was interrupted.
            self._answered = len(self._unsynced)
        if self.log.unsynced:
            return []
        self.synced_at = self.now()
        self.progress.syncs += 1
        done = self._unsynced
        for each in done:
            _account(self.log, each)
        self._answered, self._dropped, self._unsynced = 0, 0, []
        return [queue for each in done for queue in each.queues if self._page_out(queue)]

    def _page_out(self, queue: BaseQueue) -> bool:
        return not queue.deleted and queue.page_out(self.log.synced)

    def tell_low(self) -> None:
        """Block publishers if the disk is full, and unblock them if not. Requires the
        broker lock.
        """
        if self.reserve.held:
            self.gate.unblock(DISK)
        else:
            self.gate.block(DISK, lambda: f"the disk is full: {self.reserve.error}")

    def _failed(self, error: OSError, batch: Batch | None) -> None:
        self.error = error
        self.progress.failures += 1
        if batch is not None:
            _answer(batch.confirms, ok=False)
        self.gate.block(DISK, self.what_failed, permanent=self.ended or error.errno in LASTING)

    def give_up(self, error: BaseException) -> None:
        """Stop committing permanently, after an error that was not caused by the disk.

        From now on publishers are rejected. Consumers continue to receive the remaining messages.
        """
        if self.ended:
            return
        with suppress(Exception):  # An application's logging handler may raise.
            logger.error(
                "storage has failed permanently; restart the broker to accept messages again",
                exc_info=error,
            )
        with self.lock:
            self.ended = True
            self.process = NOBODY
            taken = self.journal.taken
            self.journal.stop()
            self._failed(OSError(describe_error(error)), taken)
            for batch in self._unsynced:
                _answer(batch.confirms, ok=False)
            _answer(self.journal.confirms, ok=False)
            self.changed.notify_all()

    def what_failed(self) -> str:
        """Return the reason why the log cannot be written, as a message for publishers
        and waiters.
        """
        reason = None if self.error is None else describe_error(self.error)
        if self.ended:
            return f"the data directory cannot be written until the broker is restarted: {reason}"
        return f"the data directory cannot be written: {reason}"


def _account(log: Log, batch: Batch) -> None:
    """Update the segments' live entry and byte counts for a batch that is now on disk.

    Each change is applied exactly once, even if the function is interrupted and called again.
    """
    if batch.changes is None:
        batch.changes = list(_changes(log, batch))
    changes = batch.changes
    while changes:
        segment, entries, weight = changes[-1]
        segment.entries += entries
        segment.weight += weight
        del changes[-1]


def _changes(log: Log, batch: Batch) -> Iterator[tuple[Segment, int, int]]:
    """Yield each segment that a batch affects, with the change in its live entries and bytes."""
    if batch.entries:
        yield log.find(batch.position), batch.entries, batch.weight
    for page in batch.dropped_pages:
        yield log.find(page.positions[0]), -len(page), -page.stored_size
    segment: Segment | None = None
    start = end = entries = weight = 0
    for message in batch.dropped:
        # Messages are usually settled in order, so the segment rarely changes.
        if not start <= message.position < end:
            if segment is not None:
                yield segment, -entries, -weight
            segment = log.find(message.position)
            start, end, entries, weight = segment.base, segment.end, 0, 0
        entries += 1
        weight += message.stored_size
    if segment is not None:
        yield segment, -entries, -weight


def _answer(confirms: dict[Channel | Commit, int], ok: bool) -> None:
    """Ack or nack the pending publishes, and clear `confirms` so that each is
    answered only once.
    """
    for each, tag in confirms.items():
        each.on_written(tag, ok)
    confirms.clear()
