"""Writing batches: what the journal has goes into the log, is synced, and is confirmed.

One thread at a time writes, without the broker's lock while the disk works. Everything that happens
meanwhile is the next batch. Which thread that is, and when, is for `committer` to say.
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

from ...common.failures import Outage, reason_of
from ...common.signals import raised_by_signal_handler
from ...common.turns import in_turns
from ...model.channel import Channel
from ...model.commits import Commit
from ...model.gate import BEHIND, DISK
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
"""Errors that do not pass unless somebody does something: publishers do not wait for that."""
UNSYNCED = 8 << 20
"""Bytes that a log is behind the disk at the most, whatever the policy: they are held in memory to
be written again should the sync fail."""
BATCHES = 1000
"""The same, in batches: one that was written out for a single message is small."""
DROPPED = 32 << 20
"""The same, in bytes of messages that are done with: of a backlog far more than what says so."""
NOBODY = -1
"""Who may write a log that is closed or given up."""
logger = logging.getLogger("minibroker.log")


@dataclass(slots=True)
class Progress:
    """How often something happened so far."""

    taken: int = 0
    """Batches taken out of the journal."""
    turns: int = 0
    """Writes that succeeded, with the sync that the policy wants."""
    syncs: int = 0
    failures: int = 0


class LogWriter:
    """Writes the batches of one journal. Thread-safe; nothing here is called under the lock, but
    where it says so.
    """

    def __init__(
        self,
        journal: Journal,
        lock: threading.RLock,
        reserve: Reserve,
        policy: SyncPolicy,
        now: Callable[[], float],
    ) -> None:
        """`now` gives seconds."""
        self.journal = journal
        self.log = journal.log
        self.model = journal.clock.model
        self.gate = self.model.gate
        self.lock = lock
        self.policy = policy
        self.reserve = reserve
        """While it is not held the disk is full: what happens is written, publishers wait."""
        self.now = now
        self.changed = threading.Condition(lock)
        """Told when a commit has ended, and when none will follow."""
        self.busy = False
        """Whether somebody commits."""
        self.error: OSError | None = None
        """Why the log could not be written the last time it was tried."""
        self.ended = False
        """Whether it will never be written again."""
        self.synced_at = now()
        """When the log was synced, in seconds of `now`."""
        self._unsynced: list[Batch] = []
        self._dropped = 0
        """Bytes of the messages that these are done with, about."""
        self._answered = 0
        """How many of them are known to have no publisher who waits."""
        self.progress = Progress()
        self.sync_asked = False
        """Whether somebody waits for a sync, whatever the policy."""
        self.owing = False
        """Whether something was written out that the policy wants to be synced."""
        self.process = os.getpid()
        """The only process that may write, or `NOBODY`."""
        self.outage = Outage(
            logger,
            "the log cannot be written, publishers have to wait: %s",
            "the log is written again, publishers go on after %.1f seconds",
            now,
        )

    @property
    def failed(self) -> bool:
        """Whether the log could not be written the last time it was tried."""
        return self.error is not None

    @contextmanager
    def exclusively(self) -> Iterator[bool]:
        """Be the one who commits, for a while; False: nobody commits any more, or not here."""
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
        """Write the next batch, and sync if the policy wants that, or `sync`; for the one who
        commits. `captured` is called under the lock at the moment that the batch is taken. With
        `later` the sync is left to the next commit, if nobody waits for it.

        What is no fault of the disk ends the log: see `give_up`.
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
            self.outage.begin(self.reserve.error or OSError(errno.ENOSPC, "there is no room"))
        elif self.outage.since is not None:
            self.outage.end()

    def _write(self, sync: bool, captured: Callable[[], None] | None, later: bool) -> None:
        batch: Batch | None = None
        try:
            while (found := self._take(sync, captured)) is None:
                in_turns(self.lock, self.model.commits.go_on)
            sync, batch = found
            if batch is not None:
                self._append(batch)
            later = later and not (sync or self._is_awaited(batch))
            if sync or (self._has_to_sync() and not later):
                self.log.sync()
        except BaseException as error:
            if not isinstance(error, OSError) or raised_by_signal_handler(error):
                # Such as an interrupt from the keyboard: the next one who commits does this again.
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
            in_turns(self.lock, partial(self._page_out, queue))

    def _take(
        self, sync: bool, captured: Callable[[], None] | None
    ) -> tuple[bool, Batch | None] | None:
        """Whether to sync, and the next batch, if there is one.

        None: a transaction is carried out in part, and a batch has all of it or nothing.
        """
        with self.lock:
            if self.model.commits.begun:
                return None
            # What is asked for from here on is for the next one: this batch may not have it.
            sync, self.sync_asked = sync or self.sync_asked, False
            # After a failure nothing new is taken; what an interrupt has left is.
            if self.failed and self.journal.taken is None:
                return sync, None
            batch: Batch | None = None
            if self.journal.has_work or self.journal.taken is not None:
                self._dropped += self.journal.dropped_size
                batch = self.journal.take()
                self.progress.taken += 1
            self.gate.open(BEHIND)
            if captured is not None:
                if batch is not None:
                    self.journal.encode(batch)  # what is captured are positions
                captured()
            return sync, batch

    def _append(self, batch: Batch) -> None:
        """Put a batch into the log. Raises OSError; the log has it all the same."""
        if not batch.position:
            self.journal.encode(batch)
        try:
            if batch.parts:
                self.log.append(batch.parts)
        finally:
            # Here again there is no call: an interrupt comes before it, and the batch is taken
            # again, or after it.
            if not batch.parts or self.log.end != batch.position:
                if batch.parts or batch.queues or batch.confirms:
                    self._unsynced += [batch]
                self.journal.taken = None

    def _is_awaited(self, batch: Batch | None) -> bool:
        """Whether somebody waits for the disk to have everything, or the log cannot go on so."""
        if self.sync_asked or (batch is not None and batch.confirms):
            return True
        return self.failed or self.log.broken or self._is_far_behind()

    def _is_far_behind(self) -> bool:
        """Whether too much is held in memory until the disk has it."""
        many = len(self._unsynced) >= BATCHES or self._dropped >= DROPPED
        return many or self.log.unsynced >= UNSYNCED

    def _written_into_reserve(self, error: OSError) -> bool:
        """The disk is full: whether it can be written into the room that was kept for that."""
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
        """Whether nothing is wrong, after trying again what failed; for the one who commits."""
        if self.failed:
            self.write()  # what failed, and nothing else
        return not self.failed

    def _has_to_sync(self) -> bool:
        policy, log = self.policy, self.log
        if self.failed or log.broken or self._is_far_behind():
            return True
        if not log.unsynced:
            return False
        if self.sync_asked or policy.always:
            return True
        return (policy.interval is not None or self.gate.on) and self.sync_due == 0

    @property
    def sync_due(self) -> float | None:
        """Seconds until the policy or the memory limit wants a sync; None: neither does."""
        alarm = self.model.alarm
        if alarm is not None and alarm.on and self.log.unsynced:
            return 0  # only what is on the disk leaves the memory
        if self.policy.interval is None or not self.log.unsynced:
            return None
        return max(0.0, self.synced_at + self.policy.interval - self.now())

    def _written(self, batch: Batch | None, later: bool = False) -> list[BaseQueue]:
        """A batch is written. Returns the queues of which more can be held on the disk alone."""
        self.owing = later and self._has_to_sync()
        if self.owing:
            return []
        self.error = None
        self.progress.turns += 1
        self.tell_low()
        if batch is not None:
            _answer(batch.confirms, ok=True)
        if not later:  # else nobody waits
            for each in self._unsynced[self._answered :]:
                _answer(each.confirms, ok=True)  # those whose commit was interrupted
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
        """Let publishers wait while the disk is full, and no longer. Under the lock."""
        if self.reserve.held:
            self.gate.open(DISK)
        else:
            self.gate.shut(DISK, lambda: f"the disk is full: {self.reserve.error}")

    def _failed(self, error: OSError, batch: Batch | None) -> None:
        self.error = error
        self.progress.failures += 1
        if batch is not None:
            _answer(batch.confirms, ok=False)
        self.gate.shut(DISK, self.what_failed, lasting=self.ended or error.errno in LASTING)

    def give_up(self, error: BaseException) -> None:
        """Commit nothing any more: something is wrong that is no fault of the disk.

        Publishers are refused from now on; consumers go on with what there is.
        """
        if self.ended:
            return
        with suppress(Exception):  # a handler of the application's
            logger.error("the log cannot be written any more", exc_info=error)
        with self.lock:
            self.ended = True
            self.process = NOBODY
            taken = self.journal.taken
            self.journal.stop()
            self._failed(OSError(reason_of(error)), taken)
            for batch in self._unsynced:
                _answer(batch.confirms, ok=False)
            _answer(self.journal.confirms, ok=False)
            self.changed.notify_all()

    def what_failed(self) -> str:
        """Why the log cannot be written, for publishers and whoever waits."""
        reason = None if self.error is None else reason_of(self.error)
        if self.ended:
            return f"the log cannot be written until the broker is opened again: {reason}"
        return f"the log cannot be written: {reason}"


def _account(log: Log, batch: Batch) -> None:
    """Tell the segments how many places need them, now that a batch is on the disk.

    Once, though an interrupt may come between two of them, and this is called again.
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
    """How many places more need each segment, or fewer, and how many bytes."""
    if batch.entries:
        yield log.find(batch.position), batch.entries, batch.weight
    for page in batch.dropped_pages:
        yield log.find(page.positions[0]), -len(page), -page.weight
    segment: Segment | None = None
    start = end = entries = weight = 0
    for message in batch.dropped:
        # Nearly always in the segment of the one before: what is dropped came in order.
        if not start <= message.position < end:
            if segment is not None:
                yield segment, -entries, -weight
            segment = log.find(message.position)
            start, end, entries, weight = segment.base, segment.end, 0, 0
        entries += 1
        weight += message.share
    if segment is not None:
        yield segment, -entries, -weight


def _answer(confirms: dict[Channel | Commit, int], ok: bool) -> None:
    """Tell publishers what became of their messages, once."""
    for each, tag in confirms.items():
        each.answer(tag, ok)
    confirms.clear()
