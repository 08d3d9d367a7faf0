"""Messages that are sent on out of a queue, in small steps between which others are served.

Each message leaves its queue and enters the next one under one lock, so the log has both in one
frame or neither: whenever the broker ends, each message is in one place.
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
"""Messages that are sent on before it is asked whether it is the turn of others."""
REASONS = 20
"""Different reasons that are told."""


@dataclass(slots=True)
class Moved:
    """What came of sending messages on."""

    count: int = 0
    """How many went."""
    left: dict[str, int] = field(default_factory=dict)
    """Why others stay, and how many."""


class Move:
    """One call of an administrator, until `step` has done all of it."""

    def __init__(
        self,
        vhost: VHost,
        queue: BaseQueue,
        target: MoveTarget | None,
        numbers: Iterable[int] | None = None,
        limit: int | None = None,
        stays: bool = False,
    ) -> None:
        """Without a target the messages are deleted; `stays`: copies go, and they stay.

        Without `numbers` it is about all that are ready, or the first ones up to a limit; what
        comes in meanwhile is not.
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
        """Send some more on, under the lock; whether there is more to do."""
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
        """The next ones in order. They are all loaded before anything changes."""
        found = list(islice(self._old_ones(), AT_ONCE))
        if found:
            self._since = found[-1].mark.behind
        return found

    def _old_ones(self) -> Iterator[SeenEntry]:
        """What was there when it began; numbers grow, so what came since is at the end of a run."""
        since: Mark | None = self._since
        while since is not None:
            begin, since = since, None
            for sight in look(self.queue, begin, AT_ONCE):
                if sight.mark.number > self._last:
                    since = Mark(sight.mark.rank + 1, 0)
                    break
                yield sight

    def _send_chosen(self, numbers: deque[int]) -> bool:
        """One alone: in the middle of a long queue it takes long to get at."""
        if numbers:
            sight = find(self.queue, numbers.popleft())
            if sight is None:
                self._stay("it is not there any more, or a consumer has it")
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
            return  # it was given up, to make room for one that went before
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
            why = "for other reasons"
        left[why] = left.get(why, 0) + 1
