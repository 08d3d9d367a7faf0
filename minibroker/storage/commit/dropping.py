"""Drops the oldest messages of the `drop_oldest` queues when the directory nears its size limit.

Space is reclaimed a segment at a time, so each round drops about one segment's worth of messages,
and the compactor then deletes or rewrites their segments. See "Full disks" in
docs/design/storage.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from math import inf

from ...common.time_slices import run_in_slices
from ...jobs.names import dead_queue
from ...model.eviction import as_job_of, evict
from ...model.queues import BaseQueue, Entry
from ..segments.segment import Segment
from .drop_order import Backlog, RetryFinder
from .usage import describe_holder, largest_holder, stored_size
from .writer import LogWriter, logger

LOG_INTERVAL = 60.0
"""The minimum time between two warnings about drops, and between two about obstacles."""
BATCH_BYTES = 16 << 10
"""The bytes that a queue drops before its dead-letter targets are checked again."""
MIN_READ_BYTES = 16 << 20
"""The bytes that a round may always read to find retries. Commits wait in the meantime."""


@dataclass(slots=True)
class _Round:
    bytes_left: int
    freed: Counter[Segment] = field(default_factory=Counter[Segment])
    """The bytes of the dropped messages in each segment."""


class Dropper:
    """The `drop_oldest` queues of one log. Only the committing thread may use it."""

    def __init__(self, writer: LogWriter) -> None:
        self._writer, self._log, self._space = writer, writer.log, writer.space
        self._retries = RetryFinder()
        self._unlogged: Counter[BaseQueue] = Counter()
        self._drops_logged_at = self._obstacle_logged_at = -inf
        self._served = 0
        """The number of publishes for which room has been made, as far as that was possible."""

    @property
    def is_needed(self) -> bool:
        """Whether publishers need room. Otherwise messages stay, however near the limit is."""
        if not self._space.must_drop:
            return False
        return self._space.shortage is not None or self._count_publishes() != self._served

    def on_done(self) -> None:
        """Note that nothing more must or can be dropped for the publishes so far."""
        self._served = self._count_publishes()

    def _count_publishes(self) -> int:
        with self._writer.lock:
            vhosts = self._writer.model.vhosts.values()
            return sum(each.published for vhost in vhosts for each in vhost.exchanges.values())

    def drop_round(self) -> list[Segment]:
        """Drop the oldest messages, and return the segments in which that has freed the most."""
        with self._writer.lock:
            positions, segment = self._choose()
        if segment is None:
            return []
        # A segment from before the limit was set can be much larger than the others.
        current = _Round(max(self._space.live_excess, self._log.segment_size))
        self._retries.readable_bytes = max(MIN_READ_BYTES, 4 * self._log.segment_size)
        for backlog, entries in self._in_drop_order(positions, segment):
            steps = self._drop(backlog, entries, current)
            run_in_slices(self._writer.lock, partial(next, steps, False))
        if self._unlogged and self._writer.now() >= self._drops_logged_at + LOG_INTERVAL:
            self.log_drops()
            self._warn_about_dead_letters()
        # A few scattered retries are not worth a rewrite each.
        freed = current.freed
        least = freed.total() / (2 * len(freed) or 1)
        return [each for each, size in freed.items() if size >= least]

    def _in_drop_order(
        self, positions: dict[Backlog, int], segment: Segment
    ) -> Iterator[tuple[Backlog, Iterator[Entry | None]]]:
        """Yield the entries of the backlogs that begin in a segment, with failed jobs first."""
        by_name = {(each.work_queue.vhost, each.work_queue.name): each for each in positions}
        for backlog in sorted(positions, key=positions.__getitem__):
            if positions[backlog] >= segment.end:
                return
            queue = backlog.work_queue
            if (dead := by_name.get((queue.vhost, dead_queue(queue.name)))) is not None:
                yield dead, dead.before(inf)
            yield backlog, self._retries.oldest_first(backlog)
            yield backlog, backlog.before(segment.end)

    def _drop(
        self, backlog: Backlog, entries: Iterator[Entry | None], current: _Round
    ) -> Iterator[bool]:
        """Drop entries until the round is over, and yield wherever the lock may be released."""
        work_queue, check_at = backlog.work_queue, current.bytes_left
        for entry in entries if current.bytes_left > 0 else ():
            if entry is not None:
                if current.bytes_left <= check_at:
                    if self._dead_letters_pile_up(work_queue, entry):
                        return
                    check_at = current.bytes_left - BATCH_BYTES
                if evict(entry, work_queue):
                    self._count_drop(entry, current)
            if current.bytes_left <= 0 or (entry and self._keeps_last_retry(backlog)):
                return
            yield True

    def _count_drop(self, entry: Entry, current: _Round) -> None:
        self._unlogged[entry.queue] += 1
        if size := stored_size(entry):
            current.bytes_left -= size
            current.freed[self._log.find(entry.queue.original_message(entry).position)] += size

    def log_drops(self) -> None:
        """Log the drops that have not been logged yet."""
        for queue, count in self._unlogged.items():
            name = str(queue.declaration)
            logger.warning("dropped the %d oldest messages of %s at the disk_limit", count, name)
            self._drops_logged_at = self._writer.now()
        self._unlogged.clear()

    def _warn_about_dead_letters(self) -> None:
        """Warn if new jobs are being dropped to keep failed ones."""
        named = self._space.limits.drop_oldest
        with self._writer.lock:
            largest = largest_holder(self._writer.model)
        if largest and largest[0].name in {*map(dead_queue, named)} - named:
            logger.warning("jobs are dropped, while %s", describe_holder(*largest, named))

    def _choose(self) -> tuple[dict[Backlog, int], Segment | None]:
        """Return the first position of each backlog that can free space, and the oldest segment."""
        found: dict[Backlog, int] = {}
        obstacles: list[str] = []
        vhosts = self._writer.model.vhosts.values()
        for name in sorted(self._space.limits.drop_oldest):
            backlogs = [each for vhost in vhosts if (each := Backlog.named(vhost, name))]
            if not backlogs:
                obstacles.append(f"there is no durable classic or quorum queue {name!r}")
            for backlog in backlogs:
                if (position := backlog.oldest_position()) is None:
                    obstacles.append(f"queue {name!r} has no stored message that is ready")
                elif self._keeps_last_retry(backlog):
                    obstacles.append(f"queue {name!r} has only its newest job")
                elif self._is_piled_up(backlog):
                    obstacles.append(f"the dead letters of {name!r} stay in the same directory")
                else:
                    found[backlog] = position
        if (
            found
            and (excess := self._space.claim_excess) > 0
            and excess > sum(stored_size(piece) for each in found for _, piece in each.pieces())
        ):
            found, obstacles = {}, ["the message would not fit even after dropping everything"]
        if not found:
            self._report("; ".join(obstacles))
            return {}, None
        self._space.drop_obstacle = ""
        segment = self._log.find(min(found.values()))
        if segment is self._log.segments[-1] and self._space.shortage is None:
            return {}, None  # The newest messages are kept for as long as they fit.
        return found, segment

    def _report(self, obstacle: str) -> None:
        self._space.drop_obstacle, now = obstacle, self._writer.now()
        if self._space.shortage is not None and now >= self._obstacle_logged_at + LOG_INTERVAL:
            self._obstacle_logged_at = now
            logger.warning("drop_oldest cannot free any space: %s", obstacle)

    def _keeps_last_retry(self, backlog: Backlog) -> bool:
        """Return whether a backlog is down to one retry, and no large message needs its space.

        If other queues fill the directory, each send would otherwise succeed and lose its job.
        """
        if backlog.work_queue.message_count or backlog.queues == [backlog.work_queue]:
            return False
        count = sum(each.message_count + each.held_count for each in backlog.queues)
        return count == 1 and self._space.claim_excess <= 0

    def _is_piled_up(self, backlog: Backlog) -> bool:
        if backlog.work_queue.settings.dead_letter_exchange is None:
            return False
        heads = filter(None, (each.ready.oldest() for each in backlog.queues))
        entry = next(backlog.withheld(), None) or next(heads)
        return self._dead_letters_pile_up(backlog.work_queue, entry)

    def _dead_letters_pile_up(self, queue: BaseQueue, entry: Entry) -> bool:
        """Return whether dropping would only move messages to another place in the directory."""
        if queue.settings.dead_letter_exchange is None:
            return False
        if queue.held_count or queue.vhost.dead_letters.postponed:
            return True
        targets = _stored_dead_letter_targets(queue, entry)
        if targets and not self._space.may_grow(0):
            return any(each.message_count or each.unacked for each in targets)
        return any(each.message_count and not _has_length_limit(each) for each in targets)


def _stored_dead_letter_targets(queue: BaseQueue, entry: Entry) -> list[BaseQueue]:
    vhost = queue.vhost
    exchange = vhost.exchanges.get(queue.settings.dead_letter_exchange or "")
    if exchange is None:
        return []
    letter = vhost.dead_letters.get_letter(queue, as_job_of(queue, entry), "maxlen")
    targets = vhost.router.plan(exchange, letter).queues
    return [
        each
        for each in targets
        if each.store is not None and not vhost.dead_letters.cycles(each, letter)
    ]


def _has_length_limit(queue: BaseQueue) -> bool:
    return queue.settings.max_length is not None or queue.settings.max_length_bytes is not None
