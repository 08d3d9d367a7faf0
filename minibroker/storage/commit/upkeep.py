"""Compaction: writes checkpoints, deletes unused segments and rewrites mostly unused ones.

The committing thread does this work between commits, one slice at a time.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from itertools import chain

from ...common.failures import describe_error
from ...common.signals import raised_by_signal_handler
from ...errors import LogCorrupt
from ..journal import checkpoint as checkpoints
from ..journal.capture import capture, needed
from ..journal.facts import Fact, fact
from ..journal.kinds import NEXT_PLACE
from ..journal.log_clock import is_timed
from ..journal.opening import OpenedLog
from ..segments.reclaim import Rewrite, worth_rewriting
from ..segments.space import Sizes, room_of
from .writer import LogWriter

RATE = 32 << 20
"""Maximum rewrite rate, in bytes per second, while the log is within its size target."""
AT_ONCE = 4 << 20
"""Bytes rewritten between two commits while the log is too large. Equals the maximum batch size."""
ENCODED_AT_ONCE = 2000
"""Maximum number of records in a checkpoint's batch, which is encoded with the broker lock held.

A larger batch is committed separately first.
"""
PAUSE = 0.05
"""Minimum time between two compaction runs, in seconds."""
RETRY = 1.0
"""Seconds before failed compaction is retried."""

logger = logging.getLogger("minibroker.log")


class Upkeep:
    """The checkpoint writer and space reclaimer of one log.

    Only the committing thread may use it, unless a docstring says otherwise.
    """

    def __init__(
        self, writer: LogWriter, storage: OpenedLog, segment_size: int, now: Callable[[], float]
    ) -> None:
        """Initialize the compactor. `segment_size` is an upper limit; a small disk gets smaller
        segments.
        """
        self.writer = writer
        self.log = writer.log
        self.files = writer.log.files
        self.segment_size = segment_size
        self.now = now
        self.checkpoint = storage.checkpoint
        """The position of the latest checkpoint."""
        self._checkpoint_size = storage.checkpoint_size
        self._checkpoint_due = 0
        self._set_due()
        self._rewrite: Rewrite | None = None
        self._steps: Generator[int, None, None]
        self._next_step = 0.0
        self._next_relief = 0.0
        self._seen = -1
        """The number of fsyncs at the time of the last compaction run."""
        self._deletable: list[str] = []
        self._told: set[str] = set()
        """The warnings logged since the last checkpoint, so that retries do not repeat them."""

    # -- Checkpoints

    def _set_due(self) -> None:
        # The interval grows with the checkpoint's size, which keeps checkpoints a bounded fraction
        # of all writes.
        self._checkpoint_due = self.checkpoint + max(
            self.log.segment_size, 2 * self._checkpoint_size
        )

    def commit(self) -> None:
        """Write the next batch, write a checkpoint if one is due, and then compact the log."""
        self.attempt(self._commit)

    def _commit(self) -> None:
        if not self.writer.failed and (self.log.end >= self._checkpoint_due or self._needs_room()):
            self.make_checkpoint()
        else:
            self.writer.write()
        if not self.writer.failed:
            self.tidy()

    def attempt(self, work: Callable[[], None]) -> None:
        """Run a compaction task. If it fails, log a warning and retry later.

        The log keeps working without compaction.
        """
        try:
            work()
        except Exception as error:
            if raised_by_signal_handler(error):
                raise
            self._postpone()
            self._give_up()
            self._tell("compaction failed and will be retried: %s", error)

    def make_checkpoint(self) -> None:
        """Commit a batch and write a checkpoint of the resulting state.

        A disk error is logged, not raised, and the checkpoint is retried later: the previous
        checkpoint and the records after it describe the same state.
        """
        taken = self.write_and_capture()
        if taken is None:
            return
        position, facts = taken
        try:
            # Start a new segment, so that all segments before the checkpoint can be reclaimed.
            self.log.roll()
            older = checkpoints.find(self.files)
            size = checkpoints.write(self.files, position, self.log.identity, facts)
        except OSError as error:
            self._tell("cannot write a checkpoint: %s", error)
            self._postpone()
            return
        self._told.clear()
        self.checkpoint, self._checkpoint_size = position, size
        # Other programs may have used or freed disk space in the meantime.
        self.log.segment_size = Sizes.suiting(room_of(self.files), self.segment_size).segment
        self._set_due()
        kept = checkpoints.checkpoint_name(position)
        self._delete(name for name in older if name != kept)

    def write_and_capture(self) -> tuple[int, list[Fact]] | None:
        """Commit, and capture the broker's state at that commit.

        Returns:
            The log position and the records of a checkpoint, or `None` if the commit failed.
        """
        facts: list[Iterable[Fact]] = []
        wrong: list[Exception] = []
        if len(self.writer.journal.items) > ENCODED_AT_ONCE:
            self.writer.write()
        if not self.writer.healed():
            return None

        def captured() -> None:
            try:
                facts.append([fact(NEXT_PLACE, self.writer.journal.next_place)])
                if is_timed(self.writer.model):
                    facts.append([self.writer.journal.clock.fact()])
                facts.append(capture(self.writer.model))
            except Exception as error:
                if raised_by_signal_handler(error):
                    raise
                wrong.append(error)  # The batch must still be written.

        self.writer.write(sync=True, captured=captured)
        if self.writer.failed:
            return None
        if wrong:
            raise wrong[0]
        return self.log.end, [*chain(*facts)]

    def _postpone(self) -> None:
        """Delay the next checkpoint. The previous one and the records after it describe the same
        state.
        """
        self._checkpoint_due = self.log.end + self.log.segment_size // 4

    def _tell(self, what: str, error: Exception) -> None:
        if what not in self._told:
            self._told.add(what)
            expected = isinstance(error, OSError | LogCorrupt)
            logger.warning(what, describe_error(error), exc_info=None if expected else error)

    # -- Reclaiming space

    def _needs_room(self) -> bool:
        """Return whether the disk is full and a checkpoint might allow segments to be deleted."""
        if self.writer.reserve.held or self.now() < self._next_relief:
            return False
        self._next_relief = self.now() + RETRY
        return self.log.end > self.checkpoint

    @property
    def due(self) -> float | None:
        """Seconds until compaction is due, or `None` if no work is known. Requires the
        broker lock.
        """
        if self.writer.failed:
            return None
        if self.log.end >= self._checkpoint_due:
            return 0
        if self._rewrite is None and self._seen == self.writer.progress.syncs:
            return None
        return max(0.0, self._next_step - self.now())

    @property
    def _is_too_large(self) -> bool:
        taken = self.log.size + self._checkpoint_size + self.writer.reserve.size
        return taken > 2 * self.log.weight + 2 * self.log.segment_size

    def tidy(self) -> None:
        """Delete unused segments, and rewrite a slice of the mostly unused ones."""
        if self.now() < self._next_step:
            return
        self._seen = self.writer.progress.syncs
        self._delete_dead()
        copied = 0
        while not copied or (self._is_too_large and copied < AT_ONCE):
            size = self._step()
            if not size:
                break
            copied += size
        # Ignore the rate limit while the log is too large and rewriting makes progress.
        hurries = copied and self._is_too_large
        pause = 0 if hurries else max(copied / RATE, PAUSE)
        # Keep the longer delay after a failure.
        self._next_step = max(self._next_step, self.now() + pause)

    def finish(self) -> None:
        """Do the final compaction when the broker closes, and discard any unfinished rewrite."""
        self._delete_dead()
        while self._is_too_large and self._step():
            pass
        self.close()
        self._delete_dead()

    def _delete_dead(self) -> None:
        busy = [] if self._rewrite is None else self._rewrite.old
        with self.writer.lock:
            dead = self.log.take_dead(self.checkpoint, busy)
        self._delete(segment.name for segment in dead)

    def _delete(self, names: Iterator[str]) -> None:
        self._deletable += names
        kept: list[str] = []
        for name in self._deletable:
            try:
                self.files.delete(name)
            except OSError as error:
                self._tell(f"cannot delete {name}: %s", error)
                kept.append(name)
        self._deletable = kept

    def _step(self) -> int:
        """Rewrite one slice. Return the number of bytes copied, or 0 if there is nothing to do."""
        try:
            if self._rewrite is None and not self._begin_rewrite():
                return 0
            return next(self._steps, 0) or self._finish_rewrite()
        except (OSError, LogCorrupt) as error:
            if raised_by_signal_handler(error):
                raise
            self._tell("cannot rewrite segments: %s", error)
            self._give_up()
            return 0

    def _begin_rewrite(self) -> bool:
        with self.writer.lock:
            # On a full disk, only the space from the disk reserve is available.
            most = None if self.writer.reserve.held else self.writer.reserve.size // 2
            old = worth_rewriting(self.log, self.checkpoint, most)
        if not old:
            return False
        # Sync first: after a power failure, messages whose acks were not on disk are needed again.
        self.writer.write(sync=True)
        if self.writer.failed:
            return False
        with self.writer.lock:
            positions = needed(self.writer.model, self.writer.journal, old[0].base, old[-1].end)
        self._rewrite = Rewrite(self.log, old, list(positions))
        self._steps = iter(self._rewrite)
        return True

    def _finish_rewrite(self) -> int:
        rewrite = self._rewrite
        assert rewrite is not None
        old, new = rewrite.old, rewrite.new
        with self.writer.lock:
            self.log.replace(old, new, rewrite.file_name)
        self._rewrite = None
        self._delete(segment.name for segment in old[1:])
        return max(new.size, 1)

    def _give_up(self) -> None:
        self._next_step = self.now() + RETRY
        self.close()

    def close(self) -> None:
        """Discard any unfinished rewrite. The log does not refer to its temporary file yet."""
        rewrite, self._rewrite = self._rewrite, None
        if rewrite is not None:
            self._steps.close()
            with suppress(OSError):
                self.files.delete(rewrite.file_name)
