"""Clocks: the system clock, and a manual clock for tests.

All times are integer milliseconds since the epoch.
"""

from __future__ import annotations

import math
import re
import sys
import threading
import time
from collections.abc import Callable, Collection
from datetime import timedelta
from functools import cache, partial
from pathlib import Path
from typing import Protocol

from .common.interrupts import uninterruptible

type Duration = str | float | timedelta
"""A string such as "1h30m", a number of seconds, or a `timedelta`. See `parse_duration`."""

_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))
# Each unit may appear once, largest first: "1h30m", not "30m1h". Uses [0-9] because \d also matches
# non-ASCII digits.
_DURATION = "".join(rf"(?:([0-9]+(?:\.[0-9]+)?){unit})?" for unit, _ in _UNITS)


def parse_duration(duration: Duration) -> int:
    """Convert a duration to milliseconds.

    Args:
        duration: A number of seconds, a `timedelta`, or a string such as "1h30m", "1.5s" or
            "250ms". The units are `d`, `h`, `m`, `s` and `ms`, largest first.

    Returns:
        The duration, rounded to whole milliseconds.

    Raises:
        ValueError: The duration is negative or invalid.
    """
    if isinstance(duration, str):
        match = re.fullmatch(_DURATION, duration)
        if match is None or not duration:
            raise ValueError(f"{duration!r} is not a duration such as '1h30m', '1.5s' or '250ms'")
        parts = zip(match.groups(), _UNITS, strict=True)
        return round(sum(float(number) * size for number, (_, size) in parts if number))
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        wanted = "expected a number of seconds, a string such as '30m' or a timedelta"
        raise ValueError(f"{duration!r} is not a duration: {wanted}")
    if not math.isfinite(seconds) or seconds < 0:
        raise ValueError(f"{duration!r} is not a duration: it must be finite and not negative")
    return round(seconds * 1000)


class Clock(Protocol):
    """The interface through which a broker reads the time."""

    def now(self) -> int:
        """Return the current time, in milliseconds since the epoch.

        The time must never decrease, and the method must be thread-safe.
        """
        ...


class Driver(Protocol):
    """An object with timers that a `ManualClock` runs, such as a broker."""

    def _next_deadline(self) -> int | None:
        """Return when the next timer is due, in milliseconds since the epoch, or `None` without
        one.
        """
        ...

    def _run_due(self, now: int) -> None:
        """Run all timers that are due at `now`, so that `_next_deadline` is later or `None`."""
        ...


def _suspend_aware_clock() -> Callable[[], int]:
    """Return a monotonic nanosecond clock that keeps counting during system suspend, if available.

    On Linux, CLOCK_MONOTONIC stops during suspend and CLOCK_BOOTTIME does not. On macOS, Python's
    `time.monotonic` stops and CLOCK_MONOTONIC does not.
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


SUSPEND_AWARE_CLOCK = _suspend_aware_clock()
_WALL_CLOCK = time.time_ns


@cache
def _boot_id() -> str | None:
    """Return a random ID that changes at each boot, or `None` if the system has none.

    The system's monotonic clock is valid only within one boot.
    """
    try:
        if sys.platform == "darwin":
            return _read_sysctl(b"kern.bootsessionuuid")
        if sys.platform == "linux":
            return Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip() or None
    except OSError, ImportError:
        pass
    return None


def _read_sysctl(name: bytes) -> str | None:
    import ctypes  # noqa: PLC0415 -- slow to import

    value = ctypes.create_string_buffer(64)
    size = ctypes.c_size_t(len(value))
    failed = ctypes.CDLL(None).sysctlbyname(
        name, value, ctypes.byref(size), None, ctypes.c_size_t()
    )
    return None if failed else value.value.decode("ascii") or None


class SystemClock:
    """The default clock, which reads the system time once and then advances monotonically.

    Changes to the wall clock therefore have no effect on a running broker. Otherwise, setting the
    clock forward by an hour would expire an hour's worth of messages at once. Thread-safe.

    Args:
        wall: A function that returns the wall clock time, in nanoseconds since the epoch.
        monotonic: A function that returns a monotonic time, in nanoseconds.
    """

    __slots__ = ("_monotonic", "_offset", "_wall")

    def __init__(
        self,
        wall: Callable[[], int] = _WALL_CLOCK,
        monotonic: Callable[[], int] = SUSPEND_AWARE_CLOCK,
    ) -> None:
        self._wall = wall
        self._monotonic = monotonic
        self._offset = wall() - monotonic()

    def now(self) -> int:
        """Return the current time, in milliseconds since the epoch."""
        return (self._monotonic() + self._offset) // 1_000_000

    def wall(self) -> int:
        """Return the wall clock time, in milliseconds since the epoch. Unlike `now`,
        it can jump.
        """
        return self._wall() // 1_000_000

    def _uptime(self) -> tuple[str, int] | None:
        """Return the ID of the current boot and the milliseconds since it began, if known.

        They do not apply if the caller has replaced a clock, for example to simulate downtime.
        """
        is_real = self._wall is _WALL_CLOCK and self._monotonic is SUSPEND_AWARE_CLOCK
        boot = _boot_id() if is_real else None
        return None if boot is None else (boot, self._monotonic() // 1_000_000)


class ManualClock:
    """A clock for tests, which only moves when `advance` is called.

    The clock is thread-safe. Any number of brokers can share one, and their timers then run in
    chronological order.

    Args:
        start: The initial time, in milliseconds since the epoch. Defaults to 2026-01-01 00:00 UTC.

    Raises:
        ValueError: `start` is negative. AMQP cannot represent times before the epoch.
    """

    __slots__ = (
        "_advancing_thread",
        "_before_advance",
        "_drive",
        "_drivers",
        "_lock",
        "_now",
        "_settle_hooks",
        "_time_listeners",
    )

    def __init__(self, start: float = 1_767_225_600_000) -> None:
        if start < 0:
            raise ValueError(
                f"start must not be negative, got {start}: AMQP has no timestamps before 1970"
            )
        self._now = round(start)
        self._before_advance: list[Callable[[], object]] = []
        """Hooks that `advance` calls before it moves the time, so that work in flight
        can finish.
        """
        self._settle_hooks: list[Callable[[], bool]] = []
        """Hooks that `advance` calls at each point where it stops, after the due timers have run.

        Each hook blocks until clients have reacted, and returns whether there was any work to wait
        for.
        """
        self._drive: Callable[[], object] | None = None
        """The `drive` argument of the running `advance` call, for use by `_settle_hooks`."""
        self._time_listeners: list[Callable[[int], object]] = []
        """Callbacks that receive the new time, in milliseconds since the epoch, whenever it
        changes.
        """
        self._drivers: list[Driver] = []
        self._lock = threading.Lock()
        self._advancing_thread: int | None = None
        """The identifier of the thread that is running `advance`, if any. Read-only."""

    def now(self) -> int:
        """Return the current time, in milliseconds since the epoch."""
        return self._now

    def _attach(self, driver: Driver) -> None:
        """Register a driver, so that `advance` runs its timers."""
        self._drivers.append(driver)

    def _detach(self, driver: Driver) -> None:
        """Unregister a driver, if it is attached."""
        if driver in self._drivers:
            self._drivers.remove(driver)

    def advance(self, duration: Duration, *, drive: Callable[[], object] | None = None) -> None:
        """Move the clock forward, and run all timers that come due on the way.

        The timers run in order in the calling thread, each with the clock set to its exact
        deadline. Timers with equal deadlines run in the order in which their brokers were attached.
        The clock of a `TestBroker` also pauses at each deadline until consumers in other threads or
        on network connections have handled their messages.

        If a timer raises, the exception propagates and the clock stays at that timer's deadline.
        Calls from several threads run one after the other.

        Args:
            duration: A number of seconds, a `timedelta`, or a string such as "30m", "1h30m",
                "1.5s", "250ms" or "2d". 0 runs the timers that are due now.
            drive: A function that lets a consumer in the calling thread process its messages, such
                as `lambda: connection.process_data_events(0)`. The clock of a `TestBroker` calls it
                at each pause until it has no further effect.

        Raises:
            ValueError: The duration is negative or invalid.
            NotSettled: A consumer of a `TestBroker` is still busy after the default timeout.
            RuntimeError: `advance` was called from code that `advance` is running.
        """
        milliseconds = parse_duration(duration)
        if self._advancing_thread == threading.get_ident():
            raise RuntimeError(
                "ManualClock.advance was called from code that ManualClock.advance is "
                "running: schedule the call instead, or make it after the outer call returns"
            )
        with self._lock:
            self._advancing_thread, self._drive = threading.get_ident(), drive
            try:
                for prepare in tuple(self._before_advance):
                    prepare()
                self._advance_to(self._now + milliseconds, tuple(self._settle_hooks))
            finally:
                self._advancing_thread = self._drive = None

    async def advance_async(self, duration: Duration) -> None:
        """Move the clock forward without blocking the event loop, so that its consumers keep
        running.

        This runs `advance` in a worker thread.

        Args:
            duration: A number of seconds, a `timedelta`, or a string such as "30m".

        Raises:
            ValueError: The duration is negative or invalid.
        """
        import asyncio  # noqa: PLC0415 -- an async caller has already loaded it

        await asyncio.to_thread(self.advance, duration)

    @uninterruptible
    def _run_due_now(self) -> None:
        """Run the timers that are due now, without waiting for clients.

        Does nothing if a thread is running `advance`, which runs them anyway.
        """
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
                    waiting += pauses  # That work may have created work for the other hooks.
            earliest: int | None = None
            first: Driver | None = None
            for driver in tuple(self._drivers):
                deadline = driver._next_deadline()
                if deadline is not None and (earliest is None or deadline < earliest):
                    earliest, first = deadline, driver
            if first is None or earliest is None or earliest > target:
                break
            self._move_to(max(self._now, earliest))
            first._run_due(self._now)
        self._move_to(target)

    def _move_to(self, now: int) -> None:
        if now != self._now:
            self._now = now
            for follow in self._time_listeners:
                follow(now)
