"""A broker's timers, ordered by deadline. The current time is always passed in.

A `Timer` belongs to the object that needs it, for example a queue with an expiring head, an idle
queue, or a channel with unacked deliveries. `Timers` holds the timers that are set and runs them
when due. Setting and clearing are O(log n). Not thread-safe: callers must hold the broker lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from math import inf

from sortedcontainers import SortedList

RETRY_DELAY = 1000
"""Milliseconds after which a callback that raised an exception is retried."""


class Timer:
    """A deadline and its callback. Create one with `Timers.new`. Not thread-safe."""

    __slots__ = ("_callback", "_order", "_timers", "when")

    def __init__(self, timers: Timers, callback: Callable[[int], None]) -> None:
        self._timers = timers
        self._callback = callback
        self._order = 0
        self.when: int | None = None
        """The deadline in milliseconds since the epoch, or None if the timer is not set. Change it
        only through `set` and `clear`.
        """

    def set(self, when: int) -> None:
        """Set the deadline to `when`, in milliseconds since the epoch, replacing the old one.

        A deadline in the past fires at the next `run_next`. Setting the current deadline again has
        no effect, not even on the order among equal deadlines.
        """
        if self.when == when:
            return
        if self.when is not None:
            self.clear()
        self._timers._add(self, when)

    def clear(self) -> None:
        """Cancel the timer. Does nothing if it is not set."""
        if self.when is not None:
            self._timers._deadlines.remove((self.when, self._order, self))
            self.when = None

    @property
    def description(self) -> str:
        """The name of the callback and the object that it is bound to, for error messages."""
        owner = getattr(self._callback, "__self__", None)
        name = getattr(self._callback, "__qualname__", repr(self._callback))
        return name if owner is None else f"{name} of {owner!r}"

    def __repr__(self) -> str:
        return f"<Timer at {self.when} for {self._callback!r}>"


class Timers:
    """All set timers of one broker, ordered by deadline and then by when they were set."""

    def __init__(
        self,
        on_earlier: Callable[[int], bool] | None = None,
        on_error: Callable[[Timer, Exception], None] | None = None,
    ) -> None:
        """Create an empty collection.

        Args:
            on_earlier: Called with the earliest deadline, in milliseconds, whenever setting a timer
                moves that deadline earlier or creates it, so that a thread sleeping until `next`
                can wake up. If it returns False (no thread could be started), it is called again
                each time a timer is set.
            on_error: Called with the timer and the exception when a callback raises. If None, the
                exception propagates from `run_next`.
        """
        # The order number is unique, so `Timer` objects are never compared.
        self._deadlines: SortedList[tuple[int, int, Timer]] = SortedList()
        self._order = 0
        self._on_earlier = on_earlier
        self._on_error = on_error
        self._unattended = False
        self.backlog_until: int | None = None
        """The time that was passed to `start_backlog`, until all timers up to it have run."""
        self._after_backlog: frozenset[Timer] = frozenset()
        self._is_backlogs_turn = False

    def new(self, callback: Callable[[int], None]) -> Timer:
        """Create an unset timer. `callback` receives the time in milliseconds since the epoch."""
        return Timer(self, callback)

    @property
    def next(self) -> int | None:
        """The earliest deadline in milliseconds since the epoch, or None if no timer is set."""
        return self._deadlines[0][0] if self._deadlines else None

    def __len__(self) -> int:
        return len(self._deadlines)

    def __iter__(self) -> Iterator[Timer]:
        """Iterate over the set timers in firing order."""
        return (timer for _, _, timer in self._deadlines)

    def start_backlog(self, until: int, after: Iterable[Timer]) -> None:
        """Let the timers that are due at `until` take turns with later ones, except for `after`.

        In deadline order, a long backlog would suspend heartbeats and deferred deliveries.
        """
        self.backlog_until, self._after_backlog = until, frozenset(after)

    def _choose_during_backlog(self, until: int, now: int) -> int:
        """Return the index of the next timer to run."""
        deadlines = self._deadlines
        later: int = deadlines.bisect_left((until, inf))  # type: ignore[arg-type]  # only a bound
        if not later:
            self.backlog_until, self._after_backlog = None, frozenset()
        self._is_backlogs_turn = not self._is_backlogs_turn
        if not later or self._is_backlogs_turn or later == len(deadlines):
            return 0
        when, _, timer = deadlines[later]
        if when <= now and timer in self._after_backlog:
            timer.set(now + RETRY_DELAY)
            return 0
        return later if when <= now else 0

    def run_next(self, now: int) -> bool:
        """Run the first timer that is due at `now`. Returns False if none is.

        Timers run in deadline order, with ties in the order they were set. A timer is unset while
        its callback runs, and the callback may set it again, also for `now` or earlier.

        A callback that raises is retried after `RETRY_DELAY`, because the cause may be temporary.
        """
        deadlines = self._deadlines
        if not deadlines or deadlines[0][0] > now:
            return False
        until = self.backlog_until
        timer = deadlines.pop(0 if until is None else self._choose_during_backlog(until, now))[2]
        timer.when = None
        self.run(timer, now)
        return True

    def run(self, timer: Timer, now: int) -> None:
        """Unset a timer and run it as `run_next` does, even if it is not the first."""
        timer.clear()
        try:
            timer._callback(now)
        except BaseException as error:
            if timer.when is None:
                timer.set(now + RETRY_DELAY)
            if self._on_error is None or not isinstance(error, Exception):
                raise
            self._on_error(timer, error)

    def _add(self, timer: Timer, when: int) -> None:
        earlier = not self._deadlines or when < self._deadlines[0][0]
        self._order += 1
        timer.when, timer._order = when, self._order
        self._deadlines.add((when, self._order, timer))
        if (earlier or self._unattended) and self._on_earlier is not None:
            self._unattended = not self._on_earlier(self._deadlines[0][0])
