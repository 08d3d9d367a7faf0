"""Where the time comes from: the system, or a test.

All times are milliseconds since the epoch, as integers.
"""

from __future__ import annotations

import math
import re
import sys
import threading
import time
from collections.abc import Callable, Collection
from datetime import timedelta
from functools import partial
from typing import Protocol, TypeAlias

__all__ = ["Clock", "Driver", "Duration", "ManualClock", "SystemClock", "parse_duration"]

Duration: TypeAlias = str | float | timedelta
"""Text such as "1h30m", seconds, or a timedelta; see `parse_duration`."""

_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))
# Each unit at most once, largest first: "1h30m", not "30m1h". [0-9] because \d takes any script.
_DURATION = re.compile("".join(rf"(?:([0-9]+(?:\.[0-9]+)?){unit})?" for unit, _ in _UNITS))


def parse_duration(duration: Duration) -> int:
    """A duration in milliseconds, rounded, from text such as "30m", a number of seconds, or a
    timedelta.

    Text is made of days `d`, hours `h`, minutes `m`, seconds `s` and milliseconds `ms`, largest
    first: "1h30m", "1.5s", "250ms". Raises ValueError that names what is negative or nonsense.
    """
    if isinstance(duration, str):
        match = _DURATION.fullmatch(duration)
        if match is None or not duration:
            raise ValueError(f"{duration!r} is not a duration such as '1h30m', '1.5s' or '250ms'")
        parts = zip(match.groups(), _UNITS, strict=True)
        return round(sum(float(number) * size for number, (_, size) in parts if number))
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        wanted = "seconds, text such as '30m' or a timedelta"
        raise ValueError(f"{duration!r} is no duration: {wanted}")
    if not math.isfinite(seconds) or seconds < 0:
        raise ValueError(f"{duration!r} is not a duration: time only goes forward")
    return round(seconds * 1000)


class Clock(Protocol):
    """What a broker asks for the time."""

    def now(self) -> int:
        """Milliseconds since the epoch. Never goes back. Thread-safe."""
        ...


class Driver(Protocol):
    """What a `ManualClock` moves forward: a broker with its timers."""

    def next_deadline(self) -> int | None:
        """When the next thing falls due, milliseconds since the epoch; None: nothing will."""
        ...

    def run_due(self, now: int) -> None:
        """Run all that is due at `now`, so that `next_deadline` is later, or None."""
        ...


def _elapsing() -> Callable[[], int]:
    """The monotonic clock, in nanoseconds, that goes on while the machine sleeps, if there is one.

    Linux's CLOCK_MONOTONIC stands still then, and CLOCK_BOOTTIME does not. On macOS it is Python's
    own monotonic clock that stands still, and CLOCK_MONOTONIC that does not.
    """
    names = {"linux": "CLOCK_BOOTTIME", "darwin": "CLOCK_MONOTONIC"}
    number = getattr(time, names.get(sys.platform, ""), None)
    if number is None:
        return time.monotonic_ns
    clock = partial(time.clock_gettime_ns, number)
    try:
        clock()
    except OSError:
        return time.monotonic_ns
    return clock


ELAPSING = _elapsing()


class SystemClock:
    """The system's time, read once and then carried on by a monotonic clock. Thread-safe.

    A wall clock that is set forward by an hour would expire an hour's worth of messages at once.
    """

    __slots__ = ("_monotonic", "_offset", "_wall")

    def __init__(
        self,
        wall: Callable[[], int] = time.time_ns,
        monotonic: Callable[[], int] = ELAPSING,
    ) -> None:
        """`now` reads both clocks, in nanoseconds, here, and after that only `monotonic`."""
        self._wall = wall
        self._monotonic = monotonic
        self._offset = wall() - monotonic()

    def now(self) -> int:
        """Milliseconds since the epoch."""
        return (self._monotonic() + self._offset) // 1_000_000

    def wall(self) -> int:
        """Milliseconds since the epoch as the wall clock has them, which can be set at any time."""
        return self._wall() // 1_000_000


class ManualClock:
    """A clock that stands still until `advance` moves it: time for tests. Thread-safe.

    Any number of brokers may share one; what falls due in them runs in the order of time.
    """

    __slots__ = (
        "_drivers",
        "_lock",
        "_now",
        "advancing",
        "before",
        "drive",
        "followers",
        "pauses",
    )

    def __init__(self, start: float = 1_767_225_600_000) -> None:
        """Starts at `start`, milliseconds since the epoch (the first instant of 2026, UTC).

        Raises ValueError for a time before the epoch, which AMQP has no timestamp for.
        """
        if start < 0:
            raise ValueError(f"the clock starts at {start}: no timestamp is before 1970")
        self._now = round(start)
        self.before: list[Callable[[], object]] = []
        """Called by each `advance` before the time moves: for what is on its way already."""
        self.pauses: list[Callable[[], bool]] = []
        """Called by `advance` at each moment at which it stops, when all that is due has run: they
        return when others have acted on it, and say whether there was anything to act on."""
        self.drive: Callable[[], object] | None = None
        """What the caller of `advance` wants to be called, for those who wait at `pauses`."""
        self.followers: list[Callable[[int], object]] = []
        """Called with the time, in milliseconds since the epoch, whenever it has moved."""
        self._drivers: list[Driver] = []
        self._lock = threading.Lock()
        self.advancing: int | None = None
        """The identifier of the thread that advances just now. Read only."""

    def now(self) -> int:
        """Milliseconds since the epoch."""
        return self._now

    def attach(self, driver: Driver) -> None:
        """From now on `advance` also runs what falls due in `driver`."""
        self._drivers.append(driver)

    def detach(self, driver: Driver) -> None:
        """`advance` leaves `driver` alone from now on. One that is not attached is ignored."""
        if driver in self._drivers:
            self._drivers.remove(driver)

    def advance(self, duration: Duration, *, drive: Callable[[], object] | None = None) -> None:
        """Move on by `duration` ("30m", "1h30m", "1.5s", "250ms", "2d", seconds or a timedelta).

        Whatever falls due on the way runs before this returns, in order, in this thread, with the
        clock standing exactly at its deadline; equal deadlines in the order in which their
        drivers were attached. 0 runs what is due now. The clock of a `TestBroker` also stands there
        until consumers in other threads, or behind sockets, have handled what they got. For one
        that runs in this very thread `drive` is called there, until that changes nothing:
        `lambda: connection.process_data_events(0)`.

        Raises ValueError for what is no duration, and RuntimeError when something that `advance`
        runs calls it again. What a driver raises goes to the caller, and the clock stays at the
        deadline where that happened. Two threads that advance take turns.
        """
        milliseconds = parse_duration(duration)
        if self.advancing == threading.get_ident():
            raise RuntimeError(
                "ManualClock.advance was called from something that ManualClock.advance is "
                "running: schedule it instead, or advance after the outer call returned"
            )
        with self._lock:
            self.advancing, self.drive = threading.get_ident(), drive
            try:
                for prepare in tuple(self.before):
                    prepare()
                self._advance_to(self._now + milliseconds, tuple(self.pauses))
            finally:
                self.advancing = self.drive = None

    async def advance_async(self, duration: Duration) -> None:
        """As `advance`, in a coroutine: consumers in its event loop work meanwhile, too."""
        import asyncio  # noqa: PLC0415 -- who has an event loop has it already

        await asyncio.to_thread(self.advance, duration)

    def catch_up(self) -> None:
        """Run what is due now, and wait for nobody; a thread that advances does it by itself."""
        if self._lock.acquire(blocking=False):
            try:
                self._advance_to(self._now, ())
            finally:
                self._lock.release()

    def _advance_to(self, target: int, pauses: Collection[Callable[[], bool]]) -> None:
        while True:
            waiting = list(pauses)
            for pause in waiting:
                if pause() and len(waiting) < len(pauses) ** 2:
                    waiting += pauses  # what it waited for may be new to the others
            earliest: int | None = None
            first: Driver | None = None
            for driver in tuple(self._drivers):
                deadline = driver.next_deadline()
                if deadline is not None and (earliest is None or deadline < earliest):
                    earliest, first = deadline, driver
            if first is None or earliest is None or earliest > target:
                break
            self._move_to(max(self._now, earliest))
            first.run_due(self._now)
        self._move_to(target)

    def _move_to(self, now: int) -> None:
        if now != self._now:
            self._now = now
            for follow in self.followers:
                follow(now)
