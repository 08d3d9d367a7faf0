"""Decides when a data directory is full, and keeps enough space in reserve to drain it.

A directory is full while its disk reserve is incomplete, a limit is reached, or a large message is
waiting for space. A limit only blocks publishers and never fails a write, so a directory that is
already over its limit can still be drained.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from ...common.lazy_imports import LazyModule
from ...errors import PublisherRefused
from ...model.connection import Connection
from ..journal.journal import MAX_BATCH_BYTES, Journal
from ..journal.opening import OpenedLog
from ..segments.log import MAX_PREALLOCATION
from ..segments.reserve import BLOCK, DiskReserve, FilesWithReserve
from ..segments.space import Sizes, capacity_of, free_space
from .options import NO_LIMITS, DiskLimits, DurabilityOptions

if TYPE_CHECKING:
    from . import usage
else:
    usage = LazyModule("minibroker.storage.commit.usage")

UNLIMITED = 1 << 62
CHECK_INTERVAL, FULL_CHECK_INTERVAL = 1.0, 0.2
"""Seconds between measurements of the free space: normally, and while the directory is full."""
FASTEST_FILL, MAX_IDLE_DELAY = 10**9, 600
"""An idle broker delays its measurement by the seconds that other programs need to reach the limit
at this many bytes per second, up to the maximum.
"""
CLAIM_DURATION = 1.0
"""Seconds for which a large message counts as waiting for space, unless it asks again."""
CHECKPOINT_BYTES_PER_ENTRY = 16
"""The space for an entry in two checkpoints: the old one is deleted after the new one exists."""
COPY_OVERHEAD = 512
"""The approximate size of a dead letter's record with its `x-death` headers, without the body."""
MIN_CLOSED_RESERVE = 256 << 10
QUEUE_SHARE_DIVISOR = 32
"""A queue that holds less than this part of the reserve accepts any job's message."""
LIMIT_DIVISOR = 8
"""The reserve takes at most an eighth of a size limit."""


class DiskSpace:
    """The disk reserve and the limits of one log.

    Only the committing thread may call the methods, unless a docstring says otherwise.
    """

    def __init__(
        self,
        journal: Journal,
        storage: OpenedLog,
        options: DurabilityOptions,
        now: Callable[[], float],
    ) -> None:
        """Choose the sizes. No file is changed before `refill_reserve` is called."""
        self._journal = journal
        self._log = log = journal.log
        self._files = log.files
        self._max_segment_size = options.segment_size
        self._now = now
        self.limits = options.limits
        self.checkpoint_size = storage.checkpoint_size
        self.working_space = self.choose_sizes().reserve
        """The size of the reserve, unless a large backlog requires more for its checkpoint."""
        self.reserve = DiskReserve(log.files, self.working_space, self._on_reserve_used)
        log.files = FilesWithReserve(self.reserve)
        self.shortage: str | None = None
        """The reason why the directory is full, or `None` if it is not."""
        self.drop_obstacle = ""
        """The reason why the `drop_oldest` queues cannot free any space, if they cannot."""
        self._is_at_limit = False
        self._holder: tuple[usage.Holder, int] | None = None
        """The result of `largest_holder`, which each blocked publisher requests."""
        self._holder_expires = 0.0
        journal.clock.model.flow_control.explain_space = self.explain
        self.commit_at = UNLIMITED
        """The log position from which a direct write must measure, and commit if space is short."""
        self._measure_at = 0, 0.0
        """The log position and the time, either of which makes the next measurement due."""
        self._idle_delay = 0.0
        """The additional seconds until then if nothing is written."""
        self._claim = 0, 0.0
        """The size of the largest message that is waiting for space, and when that expires."""
        self._batch_size = MAX_BATCH_BYTES
        self._max_backlog = 0
        """The size to which jobs may grow the backlog while the directory is full."""
        self._copy_budget = 0
        """The bytes that the broker may write for dead letters and delayed messages."""

    def choose_sizes(self) -> Sizes:
        """Adapt the segment size to the available space, and return the sizes for that space."""
        capacity, limit = capacity_of(self._files), self.limits.size
        sizes = Sizes.for_capacity(capacity, self._max_segment_size)
        if limit:
            segment = Sizes.for_capacity(limit, sizes.segment).segment
            sizes = Sizes(segment, min(sizes.reserve, limit // LIMIT_DIVISOR))
        self._log.segment_size = sizes.segment
        return sizes

    def set_limits(self, limits: DiskLimits) -> None:
        """Replace the limits. They take effect at the next measurement."""
        self.limits = limits
        self.working_space = self.choose_sizes().reserve

    # -- The reserve

    def refill_reserve(self) -> None:
        """Size the reserve for the current backlog, and allocate as much of it as possible."""
        step = self.working_space // 8
        for_checkpoint = self._log.live_entries * CHECKPOINT_BYTES_PER_ENTRY
        if self._log.live_entries:  # Delayed messages take more, which the last checkpoint shows.
            for_checkpoint = max(for_checkpoint, self.checkpoint_size)
        self.reserve.size = self.working_space + for_checkpoint // step * step
        self.reserve.allocate()

    def _on_reserve_used(self) -> None:
        self._log.max_preallocation = BLOCK
        if self.shortage is None:
            self.commit_at, self._measure_at, self._idle_delay = 0, (0, 0.0), 0.0

    @property
    def _reserve_for_backlog(self) -> int:
        needed = MIN_CLOSED_RESERVE + 2 * (self._log.live_bytes + self.checkpoint_size)
        return min(self.reserve.size, needed)

    def close(self) -> None:
        """Keep as much of the reserve as the backlog needs, because the disk may fill up later."""
        reserve, log = self.reserve, self._log
        if log.live_entries:
            reserve.size = self._reserve_for_backlog
            reserve.allocate()
        else:
            with suppress(OSError):
                reserve.release()

    # -- Measuring

    @property
    def needs_measuring(self) -> bool:
        """Whether the last measurement may be out of date."""
        position, time = self._measure_at
        return self._log.end >= position or self._now() >= time or not self.reserve.allocated

    @property
    def due_in(self) -> float | None:
        """Seconds until an idle broker must measure, or `None`. Requires the broker lock."""
        if self.shortage is None and not self.limits.free:
            return None
        return max(0.0, self._measure_at[1] + self._idle_delay - self._now())

    def measure(self) -> None:
        """Update `shortage`. Any thread that holds the broker lock may call this."""
        log, limits, now, free = self._log, self.limits, self._now(), self._free()
        above_free = free - limits.free if limits.free else UNLIMITED
        below_size = self._usable_size - log.size - self.checkpoint_size
        room = min(free, above_free, below_size)
        if self.shortage is None:
            self._set_job_allowance()
            self._holder_expires = 0.0
        claimed = self._claimed
        self._is_at_limit = below_size <= claimed
        if not self.reserve.allocated:
            self.shortage = f"the disk is full: {self.reserve.error}"
        elif self._is_at_limit:
            self.shortage = f"the data directory has reached its disk_limit of {limits.size} bytes"
        elif above_free <= claimed:
            self.shortage = f"the free space has reached the disk_free_limit of {limits.free} bytes"
        elif free < claimed:
            self.shortage = f"the disk is full: {claimed} bytes are required, and {free} are free"
        else:
            self.shortage = None
        least = self.working_space // 8
        if self.shortage is None:
            self.commit_at = UNLIMITED if limits == NO_LIMITS else log.end + max(room // 2, least)
            self._measure_at = log.end + min(room // 4, self.working_space), now + CHECK_INTERVAL
        else:
            room, self.commit_at = 0, log.end + least
            self._measure_at = 0, now + FULL_CHECK_INTERVAL
        self._idle_delay = min(room // FASTEST_FILL, MAX_IDLE_DELAY)
        self._limit_batches(max(room // 4, least))
        log.max_preallocation = min(max(room // 4, least // 4), MAX_PREALLOCATION)
        pending = self._journal.size + COPY_OVERHEAD * len(self._journal.items)
        self._copy_budget = free + self.reserve.held - self._reserve_for_backlog // 2 - pending

    def explain(self, client: Connection | None) -> list[str]:
        """Say what fills the directory, most useful part first. Requires the broker lock."""
        if self.shortage is None:
            return []
        if (now := self._now()) >= self._holder_expires:
            self._holder = usage.largest_holder(self._journal.clock.model)
            self._holder_expires = now + CHECK_INTERVAL
        parts: list[str] = []
        if self._holder is not None and usage.is_visible(self._holder[0], client):
            named = self.limits.drop_oldest if self._is_at_limit else None
            parts.append(usage.describe_holder(*self._holder, named))
        if self._is_at_limit and self.drop_obstacle:
            parts.append(f"drop_oldest cannot help: {self.drop_obstacle}")
        return parts

    def admit_copy(self, size: int) -> bool:
        """Return whether a stored message can be written again without endangering acks.

        Requires the broker lock. Limits do not apply, because the original is removed.
        """
        if self._now() >= self._measure_at[1]:
            self.measure()
        if size + COPY_OVERHEAD > self._copy_budget:
            return False
        self._copy_budget -= size + COPY_OVERHEAD
        return True

    def may_grow(self, size: int, waiting: int | None = None) -> bool:
        """Return whether a job may add `size` bytes to a full directory. Requires the broker lock.

        All jobs share one allowance. A queue with few `waiting` messages gets more, or the first
        step of a pipeline could take the space that the later steps need to drain it. The last
        message may exceed the allowance, so a job can always replace itself with one of its size.
        """
        if waiting is not None and waiting * size <= self.working_space // QUEUE_SHARE_DIVISOR:
            return self._backlog_size <= 2 * self._max_backlog
        return self._backlog_size <= self._max_backlog

    def _set_job_allowance(self) -> None:
        backlog = self._backlog_size
        self._max_backlog = backlog + self.working_space // 2
        # Reopening must not renew the allowance forever. A larger backlog predates the limit.
        if backlog <= self.limits.size:
            self._max_backlog = min(self._max_backlog, self._usable_size + self.working_space)

    def _limit_batches(self, size: int) -> None:
        """Keep the data that is accepted but not yet written small enough to fit."""
        journal, size = self._journal, min(size, MAX_BATCH_BYTES)
        journal.large_size = self.working_space // 4
        if size != self._batch_size:
            journal.bytes_left += size - journal.max_bytes
            journal.max_bytes = self._batch_size = size

    def claim(self, size: int) -> None:
        """Count the directory as full unless `size` more bytes fit. Requires the broker lock.

        Raises:
            PublisherRefused: They would not fit into an empty directory either.
        """
        limit = self.limits.size
        largest = limit - 2 * (self.working_space + self._log.segment_size)
        if limit and size > largest:
            raise PublisherRefused(
                f"a disk_limit of {limit} bytes allows a message or transaction of at most "
                f"{largest} bytes, not {size}"
            )
        now, journal = self._now(), self._journal
        batch = journal.current_batch
        size += journal.size + (0 if batch is None else batch.pending_size)
        if size >= self._claim[0] or now >= self._claim[1]:
            self._claim = size, now + CLAIM_DURATION
        self.measure()
        if self.shortage is None:
            self._claim = 0, 0.0

    @property
    def must_shrink(self) -> bool:
        """Whether the log is about to exceed the size limit, and the disk has room for a rewrite.

        A full directory admits retries, and each one leaves an unused copy in the log.
        """
        excess = self._log.size + self.checkpoint_size - self._usable_size
        return excess > self.working_space // 2 and self._free() > 2 * self._log.segment_size

    @property
    def must_drop(self) -> bool:
        """Whether the `drop_oldest` queues must make room. They start a segment early."""
        return bool(self.limits.drop_oldest) and self._log.size > self._drop_threshold

    @property
    def live_excess(self) -> int:
        """The bytes of messages that must be dropped, even after a complete compaction."""
        return self._log.live_bytes - self._drop_threshold

    @property
    def claim_excess(self) -> int:
        """The bytes of messages that must go before a waiting large message fits, if one waits."""
        return self.live_excess - self._log.segment_size if self._claimed else 0

    @property
    def _drop_threshold(self) -> int:
        return self._usable_size - self.checkpoint_size - self._claimed - self._log.segment_size

    @property
    def _claimed(self) -> int:
        size, until = self._claim
        return size if self._now() < until else 0

    @property
    def _usable_size(self) -> int:
        """The part of the size limit that leaves room for the reserve, acks and compaction."""
        if not self.limits.size:
            return UNLIMITED
        return self.limits.size - 2 * self.reserve.size - self._log.segment_size

    @property
    def _backlog_size(self) -> int:
        return self._log.live_bytes + self._log.unsynced + self._journal.size

    def _free(self) -> int:
        free = free_space(self._files)
        return UNLIMITED if free is None else free
