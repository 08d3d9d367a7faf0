"""What keeps a log small: checkpoints, deleting segments nobody needs, rewriting sparse ones.

Done by the one who commits, between commits, a slice at a time.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from itertools import chain

from ...common.failures import reason_of
from ...common.signals import raised_by_signal_handler
from ...errors import LogDamaged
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
"""Bytes per second that rewriting copies at the most, while the log is not too large."""
AT_ONCE = 4 << 20
"""Bytes that are copied between two commits when it is: as much as a commit can write."""
ENCODED_AT_ONCE = 2000
"""Records in the batch of a checkpoint, which is encoded under the lock: more are written first."""
PAUSE = 0.05
"""Seconds between two looks at the segments, at the least."""
RETRY = 1.0
"""Seconds after which upkeep that failed is tried again."""

logger = logging.getLogger("minibroker.log")


class Upkeep:
    """Checkpoints and space of one log. All but what says otherwise is for the one who commits."""

    def __init__(
        self, writer: LogWriter, storage: OpenedLog, segment_size: int, now: Callable[[], float]
    ) -> None:
        """`segment_size` is how large segments may be where the disk has room for many."""
        self.writer = writer
        self.log = writer.log
        self.files = writer.log.files
        self.segment_size = segment_size
        self.now = now
        self.checkpoint = storage.checkpoint
        """The position of the last checkpoint."""
        self._checkpoint_size = storage.checkpoint_size
        self._checkpoint_due = 0
        self._set_due()
        self._rewrite: Rewrite | None = None
        self._steps: Generator[int, None, None]
        self._next_step = 0.0
        self._next_relief = 0.0
        self._seen = -1
        """How many commits there had been when it was looked at the last time."""
        self._deletable: list[str] = []
        self._told: set[str] = set()
        """What was logged as failing since the last checkpoint: it is tried again and again."""

    # -- checkpoints

    def _set_due(self) -> None:
        # In proportion to its size, so that what checkpoints cost stays a part of what is written.
        self._checkpoint_due = self.checkpoint + max(
            self.log.segment_size, 2 * self._checkpoint_size
        )

    def commit(self) -> None:
        """Write the next batch, and a checkpoint behind it if one is due; then look after space."""
        self.attempt(self._commit)

    def _commit(self) -> None:
        if not self.writer.failed and (self.log.end >= self._checkpoint_due or self._needs_room()):
            self.make_checkpoint()
        else:
            self.writer.write()
        if not self.writer.failed:
            self.tidy()

    def attempt(self, work: Callable[[], None]) -> None:
        """Do some upkeep. If that fails it is told, and tried again: the log does without."""
        try:
            work()
        except Exception as error:
            if raised_by_signal_handler(error):
                raise
            self._postpone()
            self._give_up()
            self._tell("the log is not kept small for now: %s", error)

    def make_checkpoint(self) -> None:
        """Write a batch, and a checkpoint of what the log amounts to with it.

        A disk that does not take it is not an error: the old one and the log after it say the
        same, and it is tried again.
        """
        taken = self.write_and_capture()
        if taken is None:
            return
        position, facts = taken
        try:
            self.log.roll()  # so that all of what is behind the checkpoint can be given up
            older = checkpoints.find(self.files)
            size = checkpoints.write(self.files, position, self.log.identity, facts)
        except OSError as error:
            self._tell("no checkpoint could be written: %s", error)
            self._postpone()
            return
        self._told.clear()
        self.checkpoint, self._checkpoint_size = position, size
        # Others may have taken room since, or given it back.
        self.log.segment_size = Sizes.suiting(room_of(self.files), self.segment_size).segment
        self._set_due()
        kept = checkpoints.checkpoint_name(position)
        self._delete(name for name in older if name != kept)

    def write_and_capture(self) -> tuple[int, list[Fact]] | None:
        """Commit, and give what the log amounts to, up to which position; None: it failed."""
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
                wrong.append(error)  # the batch is written all the same

        self.writer.write(sync=True, captured=captured)
        if self.writer.failed:
            return None
        if wrong:
            raise wrong[0]
        return self.log.end, [*chain(*facts)]

    def _postpone(self) -> None:
        """No checkpoint for now: the last one and the log behind it say the same."""
        self._checkpoint_due = self.log.end + self.log.segment_size // 4

    def _tell(self, what: str, error: Exception) -> None:
        if what not in self._told:
            self._told.add(what)
            expected = isinstance(error, OSError | LogDamaged)
            logger.warning(what, reason_of(error), exc_info=None if expected else error)

    # -- space

    def _needs_room(self) -> bool:
        """Whether the disk is full: a checkpoint now may let segments be deleted."""
        if self.writer.reserve.held or self.now() < self._next_relief:
            return False
        self._next_relief = self.now() + RETRY
        return self.log.end > self.checkpoint

    @property
    def due(self) -> float | None:
        """Seconds until there is something to do; None: nothing is known of. Under the lock."""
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
        """Delete what nobody needs, and rewrite a slice of what hardly anybody needs."""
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
        # While it is too large, and something can be done about it, space goes before pace.
        hurries = copied and self._is_too_large
        pause = 0 if hurries else max(copied / RATE, PAUSE)
        self._next_step = max(self._next_step, self.now() + pause)  # what failed waits longer

    def finish(self) -> None:
        """What is left to do of it when the broker closes; then give up what is half done."""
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
                self._tell(f"{name} cannot be deleted: %s", error)
                kept.append(name)
        self._deletable = kept

    def _step(self) -> int:
        """Rewrite a slice; how many bytes, 0 if there is nothing to do."""
        try:
            if self._rewrite is None and not self._begin_rewrite():
                return 0
            return next(self._steps, 0) or self._finish_rewrite()
        except (OSError, LogDamaged) as error:
            if raised_by_signal_handler(error):
                raise
            self._tell("segments cannot be rewritten: %s", error)
            self._give_up()
            return 0

    def _begin_rewrite(self) -> bool:
        with self.writer.lock:
            # On a full disk there is only the room that was kept free for this.
            most = None if self.writer.reserve.held else self.writer.reserve.size // 2
            old = worth_rewriting(self.log, self.checkpoint, most)
        if not old:
            return False
        # What was settled and is not on the disk yet is needed, should the power fail.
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
        """Give up what is half done: nothing of it is in use."""
        rewrite, self._rewrite = self._rewrite, None
        if rewrite is not None:
            self._steps.close()
            with suppress(OSError):
                self.files.delete(rewrite.file_name)
