"""Deadlines of one broker, in order. The time is a number that is passed in.

A `Timer` belongs to whoever waits for something (a queue's head that expires, an idle queue, an
unacked delivery); `Timers` holds those that are set and runs what falls due. Setting and clearing
cost O(log n) of the timers that are set. Nothing here is thread-safe: the broker's lock is held.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from sortedcontainers import SortedList

RETRY = 1000
"""Milliseconds after which a callback that raised is called again."""


class Timer:
    """One deadline and what is called at it, made by `Timers.new`. Not thread-safe."""

    __slots__ = ("_callback", "_order", "_timers", "when")

    def __init__(self, timers: Timers, callback: Callable[[int], None]) -> None:
        self._timers = timers
        self._callback = callback
        self._order = 0
        self.when: int | None = None
        """The deadline in milliseconds since the epoch, None while the timer is not set. Read only:
        change it with `set` and `clear`."""

    def set(self, when: int) -> None:
        """Call back at `when` (milliseconds since the epoch), instead of when it was set for.

        A deadline in the past falls due at the next `run_due`. Setting the deadline that is set
        already changes nothing, not even the order among equal deadlines.
        """
        if self.when == when:
            return
        if self.when is not None:
            self.clear()
        self._timers._add(self, when)

    def clear(self) -> None:
        """Do not call back. Clearing a timer that is not set does nothing."""
        if self.when is not None:
            self._timers._deadlines.remove((self.when, self._order, self))
            self.when = None

    @property
    def purpose(self) -> str:
        """What is called, and of whom."""
        owner = getattr(self._callback, "__self__", None)
        name = getattr(self._callback, "__qualname__", repr(self._callback))
        return name if owner is None else f"{name} of {owner!r}"

    def __repr__(self) -> str:
        return f"<Timer at {self.when} for {self._callback!r}>"


class Timers:
    """All timers of one broker that are set, in order of deadline and then of setting."""

    def __init__(
        self,
        on_earlier: Callable[[int], bool] | None = None,
        on_error: Callable[[Timer, Exception], None] | None = None,
    ) -> None:
        """`on_earlier` is called with the earliest deadline (milliseconds) when setting a timer
        made it earlier than it was, or made it the only one: whoever sleeps until `next` has to
        wake up. False: nobody does, for want of a thread; then each setting is told.

        `on_error` is called with what a callback raised. Without it the caller of `run_due` gets
        that.
        """
        # The order is unique, so two timers are never compared with each other.
        self._deadlines: SortedList[tuple[int, int, Timer]] = SortedList()
        self._order = 0
        self._on_earlier = on_earlier
        self._on_error = on_error
        self._unattended = False

    def new(self, callback: Callable[[int], None]) -> Timer:
        """A timer that is not set yet; `callback` gets the time at which it is run, in
        milliseconds since the epoch.
        """
        return Timer(self, callback)

    @property
    def next(self) -> int | None:
        """The earliest deadline in milliseconds since the epoch, None when nothing is set."""
        return self._deadlines[0][0] if self._deadlines else None

    def __len__(self) -> int:
        return len(self._deadlines)

    def __iter__(self) -> Iterator[Timer]:
        """Those that are set, in the order in which they will run."""
        return (timer for _, _, timer in self._deadlines)

    def run_due(self, now: int) -> int | None:
        """Call back everything that is due at `now` (milliseconds since the epoch).

        In order of deadline, and of setting among equal ones, including what the callbacks set
        for `now` or earlier. A timer counts as not set while its callback runs, which may set it
        again. Returns the next deadline or None.

        A callback that raises is called again after `RETRY`: what it missed may be there by then.
        """
        while self.run_next(now):
            pass
        return self.next

    def run_next(self, now: int) -> bool:
        """Call back the first that is due at `now`; False: nothing is. See `run_due`."""
        deadlines = self._deadlines
        if not deadlines or deadlines[0][0] > now:
            return False
        timer = deadlines.pop(0)[2]
        timer.when = None
        try:
            timer._callback(now)
        except BaseException as error:
            if timer.when is None:
                timer.set(now + RETRY)
            if self._on_error is None or not isinstance(error, Exception):
                raise
            self._on_error(timer, error)
        return True

    def _add(self, timer: Timer, when: int) -> None:
        earlier = not self._deadlines or when < self._deadlines[0][0]
        self._order += 1
        timer.when, timer._order = when, self._order
        self._deadlines.add((when, self._order, timer))
        if (earlier or self._unattended) and self._on_earlier is not None:
            self._unattended = not self._on_earlier(self._deadlines[0][0])

    def _check(self) -> None:
        entries = list(self._deadlines)
        assert entries == sorted(entries, key=lambda entry: entry[:2]), "out of order"
        for when, order, timer in entries:
            assert timer._timers is self, f"{timer!r} is a stranger"
            assert (timer.when, timer._order) == (when, order), f"{timer!r} is not at {when}"
