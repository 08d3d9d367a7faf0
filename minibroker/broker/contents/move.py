"""Moves messages out of a queue in small steps, between which clients are served.

Each message leaves its queue and enters the next one under a single acquisition of the lock, so
both changes are in the same log frame. After a crash, each message is therefore in exactly one of
the two locations.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice

from ...model.queues import BaseQueue, Stream
from ...model.queues.browsing import BEGINNING, Mark, SeenEntry, find, look
from ...model.vhost import VHost
from .targets import NOT_MEANT, MoveTarget

AT_ONCE = 16
"""The number of messages moved per step. Between steps, the lock may be released."""
REASONS = 20
"""Maximum number of distinct reasons for skipped messages that a result lists."""


@dataclass(slots=True)
class Moved:
    """The result of a move, copy, requeue or delete operation."""

    count: int = 0
    """The number of messages that were processed successfully."""
    left: dict[str, int] = field(default_factory=dict)
    """The number of skipped messages, by reason."""


class Move:
    """One move, copy or delete operation, which is carried out by calling `step` repeatedly."""

    def __init__(
        self,
        vhost: VHost,
        queue: BaseQueue,
        target: MoveTarget | None,
        numbers: Iterable[int] | None = None,
        limit: int | None = None,
        stays: bool = False,
    ) -> None:
        """Prepare the operation.

        Without a `target`, the messages are deleted. With `keep_source`, they are copied instead of
        moved. Without `numbers`, the operation covers all ready messages, or the first `limit` of
        them, but none that arrive later.
        """
        self.vhost = vhost
        self.queue = queue
        self.target = target
        self.numbers = None if numbers is None else deque(dict.fromkeys(numbers))
        self.limit = limit
        self.stays = stays
        self.moved = Moved()
        self._since = BEGINNING
        self._last = queue.offsets.next - 1 if isinstance(queue, Stream) else queue.seq

    def step(self) -> bool:
        """Process the next few messages, and return whether more remain. Requires the
        broker lock.
        """
        if self.queue.deleted or self._is_enough:
            return False
        if self.numbers is not None:
            return self._send_chosen(self.numbers)
        sights = self._next()
        for sight in sights:
            if self._is_enough:
                return False
            self._send(sight)
        return bool(sights)

    @property
    def _is_enough(self) -> bool:
        return self.limit is not None and self.moved.count >= self.limit

    def _next(self) -> list[SeenEntry]:
        """Return the next entries in order. All of them are loaded before the queue is changed."""
        found = list(islice(self._old_ones(), AT_ONCE))
        if found:
            self._since = found[-1].mark.behind
        return found

    def _old_ones(self) -> Iterator[SeenEntry]:
        """Yield the entries that were in the queue when the operation began.

        Numbers only increase, so newer entries are at the end of each rank and can be skipped.
        """
        since: Mark | None = self._since
        while since is not None:
            begin, since = since, None
            for sight in look(self.queue, begin, AT_ONCE):
                if sight.mark.number > self._last:
                    since = Mark(sight.mark.rank + 1, 0)
                    break
                yield sight

    def _send_chosen(self, numbers: deque[int]) -> bool:
        """Process a single selected message, because finding one in the middle of a long queue is
        slow.
        """
        if numbers:
            sight = find(self.queue, numbers.popleft())
            if sight is None:
                self._stay("the message is no longer in the queue, or is unacked")
            else:
                self._send(sight)
        return bool(numbers)

    def _send(self, sight: SeenEntry) -> None:
        queue = self.queue
        message = queue.original(sight.entry)
        planned = None if self.target is None else self.target(message)
        if isinstance(planned, str):
            if planned != NOT_MEANT:
                self._stay(planned)
            return
        entry = sight.entry if self.stays else queue.withdraw(sight.entry)
        if entry is None:
            return  # It was dropped to make room for a message that was moved earlier.
        watcher = self.vhost.broker.watcher
        if watcher is not None:
            sent, to = (message, ()) if planned is None else (planned.message, planned.queues)
            watcher.moved(entry, sent, to, self.stays)
        if planned is not None:
            planned.go()
        if not self.stays:
            queue.settle(entry)
        self.moved.count += 1

    def _stay(self, why: str) -> None:
        left = self.moved.left
        if why not in left and len(left) >= REASONS:
            why = "other reasons"
        left[why] = left.get(why, 0) + 1
