"""By which time a broker with a log goes: what the log knows of it, and the clocks of the system.

The time of a log goes on while a broker has it open, whatever becomes of the wall clock. What
passed between two brokers is counted as the wall clock tells it, if that can be right: not if it
says less than the log knows. Then nothing passed, until the wall clock gets the right time. See
decision 29.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import astuple, dataclass, field
from operator import attrgetter
from typing import Any, Self

from ...model.broker_model import BrokerModel
from ...model.exchanges import DelayedExchange
from ...model.queues.entry import MarkedEntry
from . import facts, kinds
from .facts import Fact
from .opening import OpenedLog

YOUNGEST = 1_767_225_600_000
"""2026-01-01, UTC. A wall clock that says less is wrong: this library is younger."""
SLIGHT = 100
"""Milliseconds that the wall clock may be off: a log goes by it where there is no more."""
OFTEN = 1000
"""Milliseconds after which a log is told the time again, if it is written at all."""
LOOK = 1000
"""Milliseconds between two looks at a wall clock that has to be set yet."""


@dataclass(slots=True)
class ClockReading:
    """When a log ended at a position: its own time, and what the wall clock said."""

    position: int
    time: int
    wall: int


@dataclass(slots=True)
class Step:
    """Entries below a position are due so many milliseconds earlier than was written."""

    position: int
    earlier: int


@dataclass(slots=True, eq=False)
class LogTime:
    """The time of one log. All times are milliseconds since the epoch.

    `time` and `wall` are what its own and the wall clock said when it was told the last time.
    """

    time: int = YOUNGEST
    wall: int = YOUNGEST
    doubts: list[ClockReading] = field(default_factory=list)
    """Ends of the log at which the wall clock said more than it did later, oldest first, each
    before the one that came after it: what passed since then is not known yet."""
    steps: list[Step] = field(default_factory=list)
    """In the order of their positions."""
    opened: int = 0
    """When the log was opened: `open` sets it."""
    special: bool = False
    """Whether the log needs all this, because its time does not follow from the wall clock."""
    _known: tuple[int, int] = field(init=False)
    """What the log was told the last time."""
    _is_told: bool = False
    """Whether that was since it was opened."""

    def __post_init__(self) -> None:
        self._known = self.time, self.wall

    @classmethod
    def restored(cls, known: list[Any] | None) -> Self:
        """From what `values` gave; None: of a log that was written by the wall clock."""
        if known is None:
            return cls()
        time, wall, doubts, steps = known
        return cls(
            time, wall, [ClockReading(*each) for each in doubts], [Step(*each) for each in steps]
        )

    @classmethod
    def of(cls, known: list[Any] | None, wall: int, end: int) -> Self:
        """As `restored`, for a log that ends at a position and is opened at `wall`."""
        if known is None and not end and wall < YOUNGEST:
            return cls(wall, wall, [ClockReading(0, wall, YOUNGEST)])
        return cls.restored(known)

    def moved(self) -> list[Any]:
        """As `values`, for a log that has the same messages at other positions.

        Those about which there are doubts go on from their next opening.
        """
        doubts = [[0, moment.time, moment.wall] for moment in self.doubts]
        return [self.time, self.wall, doubts, []]

    def values(self) -> list[Any]:
        """All there is to know, as lists of numbers."""
        doubts = [list(astuple(each)) for each in self.doubts]
        return [self.time, self.wall, doubts, [list(astuple(each)) for each in self.steps]]

    # -- what passed while nobody had it open

    def open(self, wall: int, begin: int, end: int) -> int:
        """The log is opened, and has the positions from `begin` to `end`: what time is it there?"""
        self.steps = [each for each in self.steps if each.position > begin]
        if len(self.doubts) > 1 and self.doubts[-1].wall < YOUNGEST:
            self.doubts.pop()
        if not self.doubts or self.wall < self.doubts[-1].wall:
            self.doubts.append(ClockReading(end, self.time, self.wall))
        place = self._believed(wall)
        if place is not None and self.doubts[place].position == end:
            # All there is was there by then, so the time itself goes on.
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
        """Whether the wall clock got the right time meanwhile, and what follows from it."""
        place = self._believed(wall - (time - self.opened))
        self.time, self.wall = time, wall
        return None if place is None else self._catch_up(place, wall)

    def _believed(self, wall: int) -> int | None:
        """The first end of the log that does not lie after `wall`, when it was opened."""
        for place, moment in enumerate(self.doubts):
            # Of two clocks that are both behind, one from 1970 tells nothing about the other.
            if moment.wall <= wall and not (place and moment.wall < YOUNGEST <= wall):
                return place
        return None

    def _catch_up(self, place: int, wall: int) -> Step | None:
        """What is older than a moment is due by the wall clock: it has been right since then.

        Of what came later, under a clock that was wrong, nobody knows how long it was there.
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

    # -- what was written

    def read(self, position: int, time: int) -> int:
        """The time that a record at a position tells, as it counts now."""
        for step in reversed(self.steps):
            if step.position <= position:
                break
            time -= step.earlier
        return max(time, 1)  # 0 means never

    def is_news(self, time: int, wall: int) -> bool:
        """Whether the log, which is written anyway, should be told what time it is."""
        return not self._is_told or self.went_on(time, wall)

    def went_on(self, time: int, wall: int) -> bool:
        """Whether the log knows another time by more than it may."""
        before, wall_before = self._known
        return time - before >= OFTEN or abs((wall - time) - (wall_before - before)) > SLIGHT

    def tell(self, time: int, wall: int) -> list[Any]:
        """What to write down now: see `of`."""
        self._known = self.time, self.wall = time, wall
        self._is_told = True
        return self.values()


class LogClock:
    """The clock of one broker's log. Called under the broker's lock."""

    def __init__(self, storage: OpenedLog, model: BrokerModel) -> None:
        """Lets `model` go by the log's time. Nothing of the log may be in it yet."""
        self.model = model
        clock = model.now
        self._wall = clock if model.wall is None else model.wall
        log, said = storage.log, self._wall()
        begin = log.segments[0].base if log.segments else log.end
        self.times = LogTime.of(storage.state.times, said, log.end)
        ahead = self.times.open(said, begin, log.end) - clock()
        self.ahead = ahead if abs(ahead) > SLIGHT else 0
        """Milliseconds that the log's time is ahead of the broker's clock."""
        if self.ahead:
            model.now = lambda: clock() + ahead
        self._timer = model.timers.new(self._look)
        self._watch()

    def _both(self) -> tuple[int, int]:
        return self.model.now(), self._wall()

    def when(self, position: int, time: int) -> int | None:
        """The time that a record at a position tells, as it counts now; None: there is none."""
        return self.times.read(position, time) if time else None

    def fact(self) -> Fact:
        """What time it is, for the log to know."""
        return facts.fact(kinds.TIME, *self.times.tell(*self._both()))

    def is_news(self, timed: bool) -> bool:
        """Whether the next batch should say what time it is; `timed`: something in it has one."""
        return (timed or self.times.special) and self.times.is_news(*self._both())

    @property
    def has_news(self) -> bool:
        """Whether the log has to be told the time, though nothing happened."""
        return is_timed(self.model) and self.times.went_on(*self._both())

    def _watch(self) -> None:
        """Look again soon, while the wall clock may still get the right time."""
        if self.model.wall is not None and self.times.doubts:
            self._timer.set(self.model.now() + LOOK)

    def _look(self, now: int) -> None:
        step = self.times.look(now, self._wall())
        if step is not None:
            _bring_forward(self.model, step)
            assert self.model.journal is not None
            self.model.journal.append(self.fact())
        self._watch()


def is_timed(model: BrokerModel) -> bool:
    """Whether anything expires, is due or has an age, so that the log has to know the time."""
    for vhost in model.vhosts.values():
        for exchange in vhost.exchanges.values():
            if isinstance(exchange, DelayedExchange) and exchange.held:
                return True
        for queue in vhost.queues.values():
            if queue.place is not None and queue.timed:
                return True
        if any(entry.expires is not None for entry in vhost.handed_out()):
            return True
    return False


def _bring_forward(model: BrokerModel, step: Step) -> None:
    """Let everything that a step is about, and is held as objects, be due as much earlier.

    What is not held gets the right time when it is loaded.
    """
    for vhost in model.vhosts.values():
        for exchange in vhost.exchanges.values():
            if isinstance(exchange, DelayedExchange):
                exchange.bring_forward(step.position, step.earlier)
        for entry in vhost.handed_out():
            # Whoever has it does not see when it would expire.
            if isinstance(entry, MarkedEntry):
                entry.bring_forward(step.position, step.earlier)
        for queue in list(vhost.queues.values()):
            if queue.place is not None:
                queue.bring_forward(step.position, step.earlier)
