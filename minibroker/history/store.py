"""The trails of the most recent messages, bounded in number and in size."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Reversible

from ..model.message import Message
from .records import TaskReport
from .trail import Step, Trail

TRAIL_BYTES = 1000
"""The estimated size of a trail in bytes, excluding its steps and the message's content."""
STEP_BYTES = 200
MAX_REPORTS = 20
"""The number of reports per message. A task that is requeued in a loop has one per delivery."""
DELAYED = object()
"""The index key of the delayed messages that are not indexed by their log position yet."""


class TrailIndex:
    """Groups of stored trails by arbitrary keys. Each operation takes constant time."""

    def __init__(self) -> None:
        self._groups: dict[Hashable, OrderedDict[Trail, None]] = {}
        self._keys: dict[Trail, set[Hashable]] = {}

    def get(self, key: Hashable) -> Reversible[Trail]:
        """Return a key's trails, in the order in which they were added."""
        return self._groups.get(key, ())

    def add(self, key: Hashable, trail: Trail) -> None:
        """Add a trail to a key's group."""
        self._groups.setdefault(key, OrderedDict())[trail] = None
        self._keys.setdefault(trail, set()).add(key)

    def discard(self, key: Hashable, trail: Trail) -> None:
        """Remove a trail from a key's group, if it is there."""
        if trail in self._groups.get(key, ()):
            self._keys[trail].remove(key)
            self._leave(key, trail)

    def release(self, trail: Trail) -> None:
        """Remove a trail from all groups."""
        for key in self._keys.pop(trail, ()):
            self._leave(key, trail)

    def _leave(self, key: Hashable, trail: Trail) -> None:
        del self._groups[key][trail]
        if not self._groups[key]:
            del self._groups[key]


class TrailStore:
    """Stores trails, and evicts the oldest when there are more than `limit` or their estimated size
    exceeds `max_bytes`.

    Adding and evicting take constant time. Not thread-safe; use it with the broker's lock held.
    """

    def __init__(self, limit: int, max_bytes: int) -> None:
        self.limit = limit
        self.max_bytes = max_bytes
        self.trails: OrderedDict[Message, Trail] = OrderedDict()
        """The trails by message, oldest first."""
        self.size = 0
        """The estimated size of all trails, in bytes."""
        self.changes = 0
        """The number of the newest step. It only increases."""
        self.last_number = 0
        """The number of the newest trail."""
        self.evicted = 0
        """The number of messages that have been evicted."""
        self.index = TrailIndex()
        """The trails that a later message may refer to: workers' deliveries, Celery tasks and
        delayed messages.
        """
        self.examined = 0
        """The number of the newest trail that has been examined for Celery's reports."""

    def find_trail(self, message: Message) -> Trail | None:
        """Return the trail of a message, or `None` if there is none."""
        return self.trails.get(message)

    def add_delayed(self, trail: Trail) -> None:
        """Note that a delayed exchange holds a trail's message."""
        if trail.stored:
            self.index.add(DELAYED, trail)

    def find_delayed(self, message: Message) -> Trail | None:
        """Return the trail of a delayed message, even if it was paged out and loaded again."""
        trail, index = self.find_trail(message), self.index
        if trail is not None or message.position <= 0:
            return trail
        for each in [each for each in index.get(DELAYED) if each.message.position >= 0]:
            index.discard(DELAYED, each)
            index.add((DELAYED, each.message.position), each)
        return next(reversed(index.get((DELAYED, message.position))), None)

    def add_trail(self, message: Message, vhost: str, size: int, payload_bytes: int) -> Trail:
        """Start the trail of a message whose content uses `size` bytes."""
        self.last_number += 1
        size += TRAIL_BYTES
        trail = Trail(message, vhost, self.last_number, payload_bytes, size, True)
        self.trails[message] = trail
        self.size += size
        return trail

    def add(self, trail: Trail, step: Step) -> None:
        """Number a step, add it to a trail, and evict the oldest trails beyond the limits."""
        if not trail.stored:
            return
        self.changes = step.number = self.changes + 1
        more = STEP_BYTES * trail.add(step)
        trail.size += more
        self.size += more
        if self.size > self.max_bytes or len(self.trails) > self.limit:
            self.evict(self.limit, self.max_bytes, keep=1)

    def add_report(self, trail: Trail, report: TaskReport, carrier: Trail) -> None:
        """Attach a report to a task's trail, and give its journey a new revision."""
        self.changes = report.revision = trail.ensure_journey().revision = self.changes + 1
        trail.reports = (*trail.reports, (report, carrier))[-MAX_REPORTS:]
        failure, more = report.failure, STEP_BYTES
        if failure is not None:
            more += len(failure.exception) + len(failure.traceback or "")
        trail.size += more
        self.size += more
        self.evict(self.limit, self.max_bytes, keep=1)

    def evict(self, limit: int, max_bytes: int, keep: int = 0) -> None:
        """Evict the oldest trails until both limits are met, or only `keep` trails remain."""
        trails = self.trails
        while len(trails) > keep and (len(trails) > limit or self.size > max_bytes):
            self.on_evicted(trails.popitem(last=False)[1])

    def on_evicted(self, trail: Trail) -> None:
        """Account for a trail that no longer fits."""
        self.evicted += 1
        self.release(trail)

    def skip(self, count: int) -> None:
        """Account for messages that were evicted before they got a trail."""
        self.last_number += count
        self.changes += count  # the gap shows readers that steps were lost
        self.evicted += count

    def forget(self, vhost: str) -> None:
        """Discard the history of one virtual host."""
        for trail in [each for each in self.trails.values() if each.vhost == vhost]:
            self.release(self.trails.pop(trail.message))

    def release(self, trail: Trail) -> None:
        """Remove all references to a trail that has been taken out of `trails`."""
        self.size -= trail.size
        self.index.release(trail)
        trail.unlink()
