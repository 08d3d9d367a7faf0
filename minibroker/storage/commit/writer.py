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
from ..segments.space import DiskReserve
from .options import SyncPolicy

DISK_FULL_ERRNOS = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}
PERMANENT_ERRNOS = {
    *(errno.EROFS, errno.EACCES, errno.EPERM, errno.ENOENT, errno.ENOTDIR),
    *(errno.ENODEV, errno.ENXIO, errno.ESTALE),
}
"""Errors that need an operator's intervention. Publishers are rejected instead of blocked."""
MAX_UNSYNCED_BYTES = 8 << 20
"""Maximum number of unsynced bytes, regardless of the sync policy.

They are kept in memory so that they can be written again if the fsync fails.
"""
MAX_UNSYNCED_BATCHES = 1000
"""Maximum number of unsynced batches. A batch that was written for a single message is small."""
MAX_DROPPED_BYTES = 32 << 20
"""Maximum size, in bytes, of settled messages that are kept in memory until the next fsync.

When a backlog is drained, the messages are much larger than the records that settle them.
"""
NO_PROCESS = -1
"""The `owner_pid` of a log that is closed or aborted: no process may write it."""
logger = logging.getLogger("minibroker.log")


@dataclass(slots=True)
class Progress:
    """Counters of a writer's batches, commits, fsyncs and failures."""

    batches: int = 0
    """The number of batches taken from the journal."""
    commits: int = 0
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
        reserve: DiskReserve,
        policy: SyncPolicy,
        now: Callable[[], float],
    ) -> None:
        """Initialize the writer. `now` returns the time in seconds."""
        self.journal = journal
        self.log = journal.log
        self.model = journal.clock.model
        self.flow_control = self.model.flow_control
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
        self.aborted = False
        """Whether the log has failed permanently and will not be written again."""
        self.synced_at = now()
        """The time of the last fsync, as returned by `now`."""
        self._unsynced: list[Batch] = []
        self._dropped_bytes = 0
        """The approximate size, in bytes, of the messages settled by the unsynced batches."""
        self._confirmed_batches = 0
        """The number of unsynced batches that are known to have no pending confirms."""
        self.progress = Progress()
        self.sync_requested = False
        """Whether a thread is waiting for an fsync, regardless of the sync policy."""
        self.sync_deferred = False
        """Whether data was written without the fsync that the policy requires."""
        self.owner_pid = os.getpid()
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
    def exclusive_commit(self) -> Iterator[bool]:
        """Wait for any running commit, then make this thread the committing thread.

        Yields:
            False if this process may not write the log, because the log is closed or aborted, or
            because the process is a forked child.
        """
        acquired = False
        try:
            with self.lock:
                self.changed.wait_for(lambda: not self.busy)
                if os.getpid() == self.owner_pid:
                    self.busy = acquired = True
            yield acquired
        finally:
            if acquired:
                self.busy = False
                with self.lock:
                    self.changed.notify_all()

    def write(
        self,
        sync: bool = False,
        on_batch_taken: Callable[[], None] | None = None,
        *,
        defer_sync: bool = False,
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
            self._write(sync, on_batch_taken, defer_sync)
        except Exception as error:
            if raised_by_signal_handler(error):
                raise
            self.abort(error)
        if self.error is not None:
            self.outage.begin(self.error)
        elif not self.reserve.allocated:
            self.outage.begin(
                self.reserve.error or OSError(errno.ENOSPC, "no space left on device")
            )
        elif self.outage.since is not None:
            self.outage.end()

    def _write(
        self, sync: bool, on_batch_taken: Callable[[], None] | None, defer_sync: bool
    ) -> None:
        batch: Batch | None = None
        try:
            while (found := self._take_batch(sync, on_batch_taken)) is None:
                run_in_slices(self.lock, self.model.atomic_jobs.step)
            sync, batch = found
            if batch is not None:
                self._append(batch)
            defer_sync = defer_sync and not (sync or self._sync_is_urgent(batch))
            if sync or (self._needs_sync() and not defer_sync):
                self.log.sync()
        except BaseException as error:
            if not isinstance(error, OSError) or raised_by_signal_handler(error):
                # For example a KeyboardInterrupt. The next commit repeats this one.
                self.error = InterruptedError("a commit was interrupted")
                self.sync_requested = True
                raise
            if not self._retry_with_reserve(error):
                with self.lock:
                    self._on_failed(error, batch)
                return
        self.reserve.allocate()
        with self.lock:
            long_queues = self._on_written(batch, defer_sync)
        for queue in long_queues:
            run_in_slices(self.lock, partial(self._page_out, queue))

    def _take_batch(
        self, sync: bool, on_batch_taken: Callable[[], None] | None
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
            sync, self.sync_requested = sync or self.sync_requested, False
            # After a failure, take no new batch. A batch left by an interrupt is taken again.
            if self.failed and self.journal.current_batch is None:
                return sync, None
            batch: Batch | None = None
            if self.journal.has_work or self.journal.current_batch is not None:
                self._dropped_bytes += self.journal.dropped_size
                batch = self.journal.take_batch()
                self.progress.batches += 1
            self.flow_control.unblock(LOG_BEHIND)
            if on_batch_taken is not None:
                if batch is not None:
                    self.journal.encode(batch)  # The callback needs the messages' positions.
                on_batch_taken()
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
                self.journal.current_batch = None

    def _sync_is_urgent(self, batch: Batch | None) -> bool:
        """Return whether the fsync cannot be deferred: a thread waits for it, or the
        log needs it.
        """
        if self.sync_requested or (batch is not None and batch.confirms):
            return True
        return self.failed or self.log.broken or self._too_much_unsynced()

    def _too_much_unsynced(self) -> bool:
        """Return whether the data held in memory until the next fsync has reached a limit."""
        many = (
            len(self._unsynced) >= MAX_UNSYNCED_BATCHES or self._dropped_bytes >= MAX_DROPPED_BYTES
        )
        return many or self.log.unsynced >= MAX_UNSYNCED_BYTES

    def _retry_with_reserve(self, error: OSError) -> bool:
        """If the disk is full, release the disk reserve and retry. Return whether
        that succeeded.
        """
        if error.errno not in DISK_FULL_ERRNOS or not self.reserve.allocated:
            return False
        try:
            self.reserve.release()
            self.log.sync()
        except OSError:
            return False
        self.reserve.error = error
        return True

    def retry_failed_write(self) -> bool:
        """Retry a failed write, if any, and return whether the log is healthy.

        Only the committing thread may call this.
        """
        if self.failed:
            self.write()  # Writes only the data that failed.
        return not self.failed

    def _needs_sync(self) -> bool:
        policy, log = self.policy, self.log
        if self.failed or log.broken or self._too_much_unsynced():
            return True
        if not log.unsynced:
            return False
        if self.sync_requested or policy.always:
            return True
        return (policy.interval is not None or self.flow_control.blocked) and self.sync_due_in == 0

    @property
    def sync_due_in(self) -> float | None:
        """Seconds until the policy or a memory alarm requires an fsync, or `None` if
        neither does.
        """
        alarm = self.model.alarm
        if alarm is not None and alarm.active and self.log.unsynced:
            return 0  # Messages can only be paged out once they are on disk.
        if self.policy.interval is None or not self.log.unsynced:
            return None
        return max(0.0, self.synced_at + self.policy.interval - self.now())

    def _on_written(self, batch: Batch | None, defer_sync: bool = False) -> list[BaseQueue]:
        """Send confirms and update the accounting after a successful write.

        Returns:
            The queues that still have more entries to page out.
        """
        self.sync_deferred = defer_sync and self._needs_sync()
        if self.sync_deferred:
            return []
        self.error = None
        self.progress.commits += 1
        self.update_disk_alarm()
        if batch is not None:
            _send_confirms(batch.confirms, ok=True)
        if not defer_sync:  # A deferred sync implies that no confirms are pending.
            for each in self._unsynced[self._confirmed_batches :]:
                _send_confirms(each.confirms, ok=True)  # Confirms whose commit was interrupted.
            self._confirmed_batches = len(self._unsynced)
        if self.log.unsynced:
            return []
        self.synced_at = self.now()
        self.progress.syncs += 1
        done = self._unsynced
        for each in done:
            _update_segment_usage(self.log, each)
        self._confirmed_batches, self._dropped_bytes, self._unsynced = 0, 0, []
        return [queue for each in done for queue in each.queues if self._page_out(queue)]

    def _page_out(self, queue: BaseQueue) -> bool:
        return not queue.deleted and queue.page_out(self.log.synced)

    def update_disk_alarm(self) -> None:
        """Block publishers if the disk is full, and unblock them if not. Requires the
        broker lock.
        """
        if self.reserve.allocated:
            self.flow_control.unblock(DISK)
        else:
            self.flow_control.block(DISK, lambda: f"the disk is full: {self.reserve.error}")

    def _on_failed(self, error: OSError, batch: Batch | None) -> None:
        self.error = error
        self.progress.failures += 1
        if batch is not None:
            _send_confirms(batch.confirms, ok=False)
        self.flow_control.block(
            DISK, self.failure_reason, permanent=self.aborted or error.errno in PERMANENT_ERRNOS
        )

    def abort(self, error: BaseException) -> None:
        """Stop committing permanently, after an error that was not caused by the disk.

        From now on publishers are rejected. Consumers continue to receive the remaining messages.
        """
        if self.aborted:
            return
        with suppress(Exception):  # An application's logging handler may raise.
            logger.error(
                "storage has failed permanently; restart the broker to accept messages again",
                exc_info=error,
            )
        with self.lock:
            self.aborted = True
            self.owner_pid = NO_PROCESS
            taken = self.journal.current_batch
            self.journal.stop()
            self._on_failed(OSError(describe_error(error)), taken)
            for batch in self._unsynced:
                _send_confirms(batch.confirms, ok=False)
            _send_confirms(self.journal.confirms, ok=False)
            self.changed.notify_all()

    def failure_reason(self) -> str:
        """Return the reason why the log cannot be written, as a message for publishers
        and waiters.
        """
        reason = None if self.error is None else describe_error(self.error)
        if self.aborted:
            return f"the data directory cannot be written until the broker is restarted: {reason}"
        return f"the data directory cannot be written: {reason}"


def _update_segment_usage(log: Log, batch: Batch) -> None:
    """Update the segments' live entry and byte counts for a batch that is now on disk.

    Each change is applied exactly once, even if the function is interrupted and called again.
    """
    if batch.usage_changes is None:
        batch.usage_changes = list(_usage_changes(log, batch))
    changes = batch.usage_changes
    while changes:
        segment, entries, size = changes[-1]
        segment.live_entries += entries
        segment.live_bytes += size
        del changes[-1]


def _usage_changes(log: Log, batch: Batch) -> Iterator[tuple[Segment, int, int]]:
    """Yield each segment that a batch affects, with the change in its live entries and bytes."""
    if batch.entries:
        yield log.find(batch.position), batch.entries, batch.size
    for page in batch.dropped_pages:
        yield log.find(page.positions[0]), -len(page), -page.stored_size
    segment: Segment | None = None
    start = end = entries = size = 0
    for message in batch.dropped:
        # Messages are usually settled in order, so the segment rarely changes.
        if not start <= message.position < end:
            if segment is not None:
                yield segment, -entries, -size
            segment = log.find(message.position)
            start, end, entries, size = segment.base, segment.end, 0, 0
        entries += 1
        size += message.stored_size
    if segment is not None:
        yield segment, -entries, -size


def _send_confirms(confirms: dict[Channel | Commit, int], ok: bool) -> None:
    """Ack or nack the pending publishes, and clear `confirms` so that each is
    answered only once.
    """
    for each, tag in confirms.items():
        each.on_written(tag, ok)
    confirms.clear()
