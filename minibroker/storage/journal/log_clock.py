"""The log's own clock, which keeps expiry times and delays correct when the wall clock is wrong.

While a broker has the log open, log time advances steadily, regardless of changes to the wall
clock. The time during which the log was closed is measured with the wall clock. If the wall clock
is earlier than its last recorded reading, it must be wrong, and no time is considered to have
passed until it is corrected. See docs/design/storage.md.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import astuple, dataclass, field
from operator import attrgetter
from typing import Any, Self

from ...model.broker_model import BrokerModel
from ...model.exchanges import DelayedExchange
from ...model.queues.entry import ExtendedEntry
from . import facts, kinds
from .facts import Fact
from .opening import OpenedLog

YOUNGEST = 1_767_225_600_000
"""2026-01-01 UTC. An earlier wall clock reading must be wrong, because it predates this library."""
SLIGHT = 100
"""The clock difference, in milliseconds, up to which the log simply follows the wall clock."""
OFTEN = 1000
"""Milliseconds after which the time is recorded again, if the log is being written anyway."""
LOOK = 1000
"""Milliseconds between checks of a wall clock that has not been corrected yet."""


@dataclass(slots=True)
class ClockReading:
    """The log time and the wall clock time at the moment the log ended at `position`."""

    position: int
    time: int
    wall: int


@dataclass(slots=True)
class Step:
    """A correction that makes entries below `position` due `earlier` milliseconds before their
    stored time.
    """

    position: int
    earlier: int


@dataclass(slots=True, eq=False)
class LogTime:
    """The time state of one log. All times are in milliseconds since the epoch.

    `time` and `wall` are the last recorded readings of the log's own clock and of the wall clock.
    """

    time: int = YOUNGEST
    wall: int = YOUNGEST
    doubts: list[ClockReading] = field(default_factory=list)
    """Readings taken when the log was closed, after which the wall clock was found to be earlier.

    The time that has passed since these readings is not known yet. They are ordered oldest first,
    and each has a later wall clock time than the next.
    """
    steps: list[Step] = field(default_factory=list)
    """The corrections to stored times, ordered by position."""
    opened: int = 0
    """The log time at which the log was opened. Set by `open`."""
    special: bool = False
    """Whether log time cannot be derived from the wall clock, so that it must always
    be recorded.
    """
    _known: tuple[int, int] = field(init=False)
    """The log time and wall clock time in the most recent time record."""
    _is_told: bool = False
    """Whether a time record has been written since the log was opened."""

    def __post_init__(self) -> None:
        self._known = self.time, self.wall

    @classmethod
    def restored(cls, known: list[Any] | None) -> Self:
        """Create the state from the result of `values`, or from `None` if the log has no time
        record.
        """
        if known is None:
            return cls()
        time, wall, doubts, steps = known
        return cls(
            time, wall, [ClockReading(*each) for each in doubts], [Step(*each) for each in steps]
        )

    @classmethod
    def of(cls, known: list[Any] | None, wall: int, end: int) -> Self:
        """Create the state for a log that ends at position `end` and is opened at wall clock time
        `wall`.

        `known` is the log's last time record, as for `from_values`.
        """
        if known is None and not end and wall < YOUNGEST:
            return cls(wall, wall, [ClockReading(0, wall, YOUNGEST)])
        return cls.restored(known)

    def moved(self) -> list[Any]:
        """Return the values of a time record for a rebuilt log, whose messages have new positions.

        For messages whose elapsed time is unresolved, time resumes when the log is next opened.
        """
        doubts = [[0, moment.time, moment.wall] for moment in self.doubts]
        return [self.time, self.wall, doubts, []]

    def values(self) -> list[Any]:
        """Return the whole state as the values of a time record."""
        doubts = [list(astuple(each)) for each in self.doubts]
        return [self.time, self.wall, doubts, [list(astuple(each)) for each in self.steps]]

    # -- Time that passed while the log was closed

    def open(self, wall: int, begin: int, end: int) -> int:
        """Account for the time since the log was closed, and return the current log time.

        `wall` is the wall clock time. The log covers the positions from `begin` to `end`.
        """
        self.steps = [each for each in self.steps if each.position > begin]
        if len(self.doubts) > 1 and self.doubts[-1].wall < YOUNGEST:
            self.doubts.pop()
        if not self.doubts or self.wall < self.doubts[-1].wall:
            self.doubts.append(ClockReading(end, self.time, self.wall))
        place = self._believed(wall)
        if place is not None and self.doubts[place].position == end:
            # No record is newer than this reading, so log time itself can advance.
            moment = self.doubts[place]
            self.time = max(self.time, moment.time + wall - moment.wall)
            del self.doubts[place:]
        elif place is not None:
            self._catch_up(place, wall)
        if abs(self.time - wall) <= SLIGHT:
            self.time = wall
        self.opened, self.wall = self.time, wall
        self.special = bool(self.doubts or self.steps) or self.time != wall
        return self.time

    def look(self, time: int, wall: int) -> Step | None:
        """Check whether the wall clock has been corrected, and return the resulting correction, if
        any.
        """
        place = self._believed(wall - (time - self.opened))
        self.time, self.wall = time, wall
        return None if place is None else self._catch_up(place, wall)

    def _believed(self, wall: int) -> int | None:
        """Return the index of the first unresolved reading that is not later than `wall`.

        `wall` is the wall clock time at which the log was opened.
        """
        for place, moment in enumerate(self.doubts):
            # A reading from 1970 cannot be compared with a plausible one, even if both are behind.
            if moment.wall <= wall and not (place and moment.wall < YOUNGEST <= wall):
                return place
        return None

    def _catch_up(self, place: int, wall: int) -> Step | None:
        """Resolve a reading now that the wall clock is correct, and return the correction, if any.

        Entries older than the reading become due according to the wall clock. Newer entries were
        written under a wrong clock, so their true age is unknown and they are not corrected.
        """
        moment = self.doubts[place]
        del self.doubts[place:]
        earlier = (wall - moment.wall) - (self.time - moment.time)
        if earlier <= SLIGHT or not moment.position:
            return None
        for older in self.doubts:
            older.time -= earlier
        step = Step(moment.position, earlier)
        self.steps.insert(bisect_right(self.steps, step.position, key=attrgetter("position")), step)
        return step

    # -- Stored times

    def read(self, position: int, time: int) -> int:
        """Return a time stored in the record at `position`, with all corrections applied."""
        for step in reversed(self.steps):
            if step.position <= position:
                break
            time -= step.earlier
        return max(time, 1)  # 0 would mean "never".

    def is_news(self, time: int, wall: int) -> bool:
        """Return whether a batch that is being written anyway should include a time record."""
        return not self._is_told or self.went_on(time, wall)

    def went_on(self, time: int, wall: int) -> bool:
        """Return whether the last time record is too old, or the wall clock has been
        changed since.
        """
        before, wall_before = self._known
        return time - before >= OFTEN or abs((wall - time) - (wall_before - before)) > SLIGHT

    def tell(self, time: int, wall: int) -> list[Any]:
        """Store the given readings and return the values for a new time record."""
        self._known = self.time, self.wall = time, wall
        self._is_told = True
        return self.values()


class LogClock:
    """The connection between a broker's model and its log's time. Requires the broker lock."""

    def __init__(self, storage: OpenedLog, model: BrokerModel) -> None:
        """Switch `model` to log time. The log's contents must not have been restored
        into it yet.
        """
        self.model = model
        clock = model.now
        self._wall = clock if model.wall_clock is None else model.wall_clock
        log, said = storage.log, self._wall()
        begin = log.segments[0].base if log.segments else log.end
        self.times = LogTime.of(storage.state.times, said, log.end)
        ahead = self.times.open(said, begin, log.end) - clock()
        self.ahead = ahead if abs(ahead) > SLIGHT else 0
        """The number of milliseconds by which log time is ahead of the broker's clock."""
        if self.ahead:
            model.now = lambda: clock() + ahead
        self._timer = model.timers.new(self._look)
        self._watch()

    def _both(self) -> tuple[int, int]:
        return self.model.now(), self._wall()

    def when(self, position: int, time: int) -> int | None:
        """Return a time stored in the record at `position`, corrected, or `None` if `time` is 0."""
        return self.times.read(position, time) if time else None

    def fact(self) -> Fact:
        """Build a time record with the current log time and wall clock time."""
        return facts.fact(kinds.TIME, *self.times.tell(*self._both()))

    def is_news(self, timed: bool) -> bool:
        """Return whether the next batch needs a time record.

        `timed` is true if the batch affects entries that have an expiry time, a due time or an age.
        """
        return (timed or self.times.special) and self.times.is_news(*self._both())

    @property
    def has_news(self) -> bool:
        """Whether a new time record is needed even though there are no other changes."""
        return is_timed(self.model) and self.times.went_on(*self._both())

    def _watch(self) -> None:
        """Schedule another check of the wall clock while unresolved readings remain."""
        if self.model.wall_clock is not None and self.times.doubts:
            self._timer.set(self.model.now() + LOOK)

    def _look(self, now: int) -> None:
        step = self.times.look(now, self._wall())
        if step is not None:
            _bring_forward(self.model, step)
            assert self.model.journal is not None
            self.model.journal.append(self.fact())
        self._watch()


def is_timed(model: BrokerModel) -> bool:
    """Return whether any entry has an expiry time, a due time or an age, and so depends on log
    time.
    """
    for vhost in model.vhosts.values():
        for exchange in vhost.exchanges.values():
            if isinstance(exchange, DelayedExchange) and exchange.held:
                return True
        for queue in vhost.queues.values():
            if queue.store is not None and queue.has_timed_entries:
                return True
        if any(entry.expires is not None for entry in vhost.unacked_entries()):
            return True
    return False


def _bring_forward(model: BrokerModel, step: Step) -> None:
    """Apply a time correction to all affected entries that are in memory.

    Paged-out entries are corrected when they are loaded.
    """
    for vhost in model.vhosts.values():
        for exchange in vhost.exchanges.values():
            if isinstance(exchange, DelayedExchange):
                exchange.shift_times_earlier(step.position, step.earlier)
        for entry in vhost.unacked_entries():
            # Safe to change while unacked: the consumer cannot see the expiry time.
            if isinstance(entry, ExtendedEntry):
                entry.shift_times_earlier(step.position, step.earlier)
        for queue in list(vhost.queues.values()):
            if queue.store is not None:
                queue.shift_times_earlier(step.position, step.earlier)
