"""Moves messages out of a queue in small steps, between which clients are served.

Each message leaves its queue and enters the next one under a single acquisition of the lock, so
both changes are in the same log frame. After a crash, each message is therefore in exactly one of
the two locations.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from itertools import islice

from ...model.contents import Moved
from ...model.flow_control import MEMORY
from ...model.journal import has_space_to_copy
from ...model.queues import BaseQueue, Entry, Queue
from ...model.queues.browsing import BEGINNING, browse_up_to, find, last_number
from ...model.vhost import VHost
from ..refs import Ref
from .targets import NOT_SELECTED, MoveTarget, PlannedMove, full_reason

BATCH_SIZE = 16
"""The number of messages moved per step. Between steps, the lock may be released."""
MAX_REASONS = 20
"""Maximum number of distinct reasons for skipped messages that a result lists."""


class Move:
    """One move, copy or delete operation, which is carried out by calling `step` repeatedly."""

    def __init__(
        self,
        vhost: VHost,
        queue: BaseQueue,
        target: MoveTarget | None,
        numbers: Iterable[int] | None = None,
        limit: int | None = None,
        keep_source: bool = False,
    ) -> None:
        """Prepare the operation.

        Without a `target`, the messages are deleted. With `keep_source`, they are copied instead of
        moved. Without `numbers`, the operation covers all ready and held messages, or the first
        `limit` of them, but none that arrive later.
        """
        self.vhost = vhost
        self.queue = queue
        self.target = target
        self.numbers = None if numbers is None else deque(dict.fromkeys(numbers))
        self.limit = limit
        self.keep_source = keep_source
        self.dry_run = False
        """Whether the messages are only counted."""
        self.moved = Moved()
        self._predicted_bytes: Counter[str] = Counter()
        """The size of the messages that a dry run has counted, by target queue."""
        self._since = BEGINNING
        self._last = last_number(queue)
        self.bound = Ref(self._last, "")
        """The messages that the operation covers, without `numbers`."""

    def step(self) -> bool:
        """Process the next few messages, and return whether more remain.

        Requires the broker lock. After `AnswerPending`, the next call resumes at the same message.
        """
        if self.queue.deleted or self._limit_reached:
            return False
        if self.numbers is not None:
            return self._send_next_selected(self.numbers)
        if self.target is None and isinstance(self.queue, Queue) and self._covers_all_ready:
            self.moved.count += Queue.purge(self.queue)  # reads no message
        # The whole batch is loaded before the queue is changed.
        batch = list(islice(browse_up_to(self.queue, self._since, self._last), BATCH_SIZE))
        for seen in batch:
            if self._limit_reached:
                return False
            if self.bound.covers(seen.entry):
                self.send(seen.entry)
            self._since = seen.cursor.successor
        return bool(batch)

    @property
    def _limit_reached(self) -> bool:
        return self.limit is not None and self.moved.count >= self.limit

    @property
    def _covers_all_ready(self) -> bool:
        fits = self.limit is None or self.moved.count + self.queue.message_count <= self.limit
        return fits and self.queue.message_count > 0 and self.bound.covers_all(self.queue)

    def _send_next_selected(self, numbers: deque[int]) -> bool:
        """Process only one selected message, because finding it in a long queue is slow."""
        if numbers:
            seen = find(self.queue, numbers[0])
            if seen is None:
                self._record_skip("the message is no longer in the queue, or is unacked")
            else:
                self.send(seen.entry)
            numbers.popleft()
        return bool(numbers)

    def send(self, browsed: Entry) -> None:
        """Process one entry, which the caller has just read from the queue."""
        queue = self.queue
        message = queue.original_message(browsed)
        planned = None if self.target is None else self.target(message)
        if isinstance(planned, str):
            if planned != NOT_SELECTED or self.numbers is not None:
                self._record_skip(planned or "the message did not fail in the named queue")
            return
        if self.keep_source and MEMORY in (self.vhost.flow_control.blocked_reason or ""):
            self._record_skip("the broker's memory limit is reached")
            return
        if planned is not None and not has_space_to_copy(self.vhost.journal, message):
            self._record_skip("the disk is full")
            return
        if self.dry_run:
            assert planned is not None  # a delete has no dry run
            self._predict(planned)
            return
        entry = browsed if self.keep_source else queue.remove_entry(browsed)
        if entry is None:
            return  # It has left the queue since its batch was loaded.
        observer = queue.observer
        if observer is not None:
            sent, to = (message, ()) if planned is None else (planned.message, planned.queues)
            observer.on_move(entry, sent, to, self.keep_source)
        if planned is not None:
            planned.execute()
        if not self.keep_source:
            queue.settle(entry)
            self.vhost.dead_letters.flush()
        self._record(planned)

    def _predict(self, planned: PlannedMove) -> None:
        """Count a message of a dry run, unless the ones before it would have filled a target."""
        size, counts, sizes = len(planned.message.body), self.moved.targets, self._predicted_bytes
        for queue in planned.queues:
            if not queue.has_room(counts.get(queue.name, 0) + 1, sizes[queue.name] + size):
                self._record_skip(full_reason(queue))
                return
        sizes.update({queue.name: size for queue in planned.queues})
        self._record(planned)

    def _record(self, planned: PlannedMove | None) -> None:
        moved = self.moved
        moved.count += 1
        for queue in () if planned is None else planned.queues:
            moved.targets[queue.name] = moved.targets.get(queue.name, 0) + 1

    def _record_skip(self, reason: str) -> None:
        left = self.moved.left
        if reason not in left and len(left) >= MAX_REASONS:
            reason = "other reasons"
        left[reason] = left.get(reason, 0) + 1
