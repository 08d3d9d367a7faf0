"""Drops the oldest messages of the `drop_oldest` queues when the directory nears its size limit.

Space is reclaimed a segment at a time, so each round drops the messages of one segment, and the
compactor then deletes or rewrites it. See "Full disks" in docs/design/storage.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from math import inf

from ...common.time_slices import run_in_slices
from ...model.queues import BaseQueue, Queue
from ...model.queues.paged import Page
from ..segments.segment import Segment
from .writer import LogWriter, logger

LOG_INTERVAL = 60.0
"""The minimum time between two warnings about drops, and between two about obstacles."""
BATCH_BYTES = 16 << 10
"""The bytes that a queue drops before its dead-letter targets are checked again."""


@dataclass(slots=True)
class _Round:
    segment: Segment
    bytes_left: int
    dropped: int = 0


class Dropper:
    """The `drop_oldest` queues of one log. Only the committing thread may use it."""

    def __init__(self, writer: LogWriter) -> None:
        self._writer, self._log, self._space = writer, writer.log, writer.space
        self._unlogged: Counter[str] = Counter()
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

    def drop_round(self) -> Segment | None:
        """Drop messages from the oldest segment that has any, and return it, or else `None`."""
        with self._writer.lock:
            queues, segment = self._choose()
        if segment is None:
            return None
        # A segment from before the limit was set can be much larger than the others.
        current = _Round(segment, max(self._space.live_excess, self._log.segment_size))
        for queue in queues:
            run_in_slices(self._writer.lock, partial(self._drop_batch, queue, current))
        if self._writer.now() >= self._drops_logged_at + LOG_INTERVAL:
            self.log_drops()
        return segment if current.dropped else None

    def log_drops(self) -> None:
        """Log the drops that have not been logged yet."""
        for queue, count in self._unlogged.items():
            logger.warning("dropped the %d oldest messages of %s at the disk_limit", count, queue)
            self._drops_logged_at = self._writer.now()
        self._unlogged.clear()

    def _choose(self) -> tuple[list[Queue], Segment | None]:
        """Return the queues that can free space, and the segment of their oldest message."""
        found: dict[Queue, int] = {}
        obstacles: list[str] = []
        for name in sorted(self._space.limits.drop_oldest):
            queues = list(self._queues_named(name))
            if not queues:
                obstacles.append(f"there is no durable classic or quorum queue {name!r}")
            for queue in queues:
                if (position := _oldest_position(queue)) is None:
                    obstacles.append(f"queue {name!r} has no stored message that is ready")
                elif self._dead_letters_pile_up(queue):
                    obstacles.append(f"the dead letters of {name!r} stay in the same directory")
                else:
                    found[queue] = position
        if (
            found
            and (excess := self._space.claim_excess) > 0
            and excess > sum(map(_stored_size, found))
        ):
            found, obstacles = {}, ["the message would not fit even after dropping everything"]
        if not found:
            self._report("; ".join(obstacles))
            return [], None
        self._space.drop_obstacle = ""
        segment = self._log.find(min(found.values()))
        if segment is self._log.segments[-1] and self._space.shortage is None:
            return [], None  # The newest messages are kept for as long as they fit.
        return sorted(found, key=found.__getitem__), segment

    def _queues_named(self, name: str) -> Iterator[Queue]:
        for vhost in self._writer.model.vhosts.values():
            if isinstance(queue := vhost.queues.get(name), Queue) and queue.store is not None:
                yield queue

    def _report(self, obstacle: str) -> None:
        self._space.drop_obstacle, now = obstacle, self._writer.now()
        if self._space.shortage is not None and now >= self._obstacle_logged_at + LOG_INTERVAL:
            self._obstacle_logged_at = now
            logger.warning("drop_oldest cannot free any space: %s", obstacle)

    def _drop_batch(self, queue: Queue, current: _Round) -> bool:
        """Drop some of a queue's messages, and return whether the round has more for that queue."""
        if queue.deleted or self._dead_letters_pile_up(queue):
            return False
        stop_at, name = max(current.bytes_left - BATCH_BYTES, 0), str(queue.declaration)
        while current.bytes_left > stop_at and (entry := queue.ready.oldest()) is not None:
            message = queue.original_message(entry)
            if not 0 <= message.position < current.segment.end:  # 0 is an older transient message
                return False
            current.bytes_left -= message.stored_size if message.position else 0
            current.dropped += 1
            self._unlogged[name] += 1
            queue.drop_oldest()
        return current.bytes_left > 0 and bool(queue.ready)

    def _dead_letters_pile_up(self, queue: Queue) -> bool:
        """Return whether dropping would only move messages to another place in the directory."""
        if queue.settings.dead_letter_exchange is None:
            return False
        if queue.held_count or queue.vhost.dead_letters.postponed:
            return True
        targets = _stored_dead_letter_targets(queue)
        if targets and not self._space.may_grow(0):
            return any(each.message_count or each.unacked for each in targets)
        return any(each.message_count and not _has_length_limit(each) for each in targets)


def _oldest_position(queue: Queue) -> int | None:
    """Return the lowest log position of a queue's ready messages, without loading any of them."""
    firsts: list[int] = []
    for run in queue.ready.runs():
        for piece in run.pieces_from(0):
            if isinstance(piece, Page):
                position = piece.positions[0]
            else:
                position = queue.original_message(piece).position
            if position > 0:
                firsts.append(position)
                break
    return min(firsts, default=None)


def _stored_size(queue: Queue) -> int:
    """Return the bytes that a queue's ready messages take in the log."""
    size = 0
    for _, _, piece in queue.ready.pieces():
        stored = piece if isinstance(piece, Page) else queue.original_message(piece)
        size += stored.stored_size if isinstance(stored, Page) or stored.position > 0 else 0
    return size


def _stored_dead_letter_targets(queue: Queue) -> list[BaseQueue]:
    vhost, entry = queue.vhost, queue.ready.oldest()
    exchange = vhost.exchanges.get(queue.settings.dead_letter_exchange or "")
    if entry is None or exchange is None:
        return []
    letter = vhost.dead_letters.get_letter(queue, queue.original_message(entry), "maxlen")
    targets = vhost.router.plan(exchange, letter).queues
    return [
        each
        for each in targets
        if each.store is not None and not vhost.dead_letters.cycles(each, letter)
    ]


def _has_length_limit(queue: BaseQueue) -> bool:
    return queue.settings.max_length is not None or queue.settings.max_length_bytes is not None
