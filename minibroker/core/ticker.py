"""The timer thread of a broker that uses the system clock.

The thread starts when the first timer is set and sleeps until the next deadline. It also exits if
the broker is garbage collected without being closed.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from math import inf

from ..clock import Clock, Driver

MAX_SLEEP = 5.0
"""Maximum time between clock checks while a timer is pending, in seconds."""
RETRY_DELAY = 1.0
"""Seconds before the timers are run again after a failure."""


class Ticker:
    """A thread that runs a driver's timers when they are due. Thread-safe."""

    def __init__(
        self, driver: Driver, clock: Clock, report_failure: Callable[[str, BaseException], None]
    ) -> None:
        """Initialize the ticker without starting its thread.

        `report_failure` is called with the operation and the error after a failure; the timers keep
        running.
        """
        self._wakeup = threading.Event()
        self._driver = weakref.ref(driver, lambda _: self._wakeup.set())
        self._clock = clock
        self._report_failure = report_failure
        self._thread: threading.Thread | None = None
        self._stopped = False
        self._wakes_at = inf
        """The time by which the sleeping thread checks the timers again, in milliseconds."""

    @property
    def running(self) -> bool:
        """Whether the thread is alive."""
        return self._thread is not None and self._thread.is_alive()

    def on_earlier_deadline(self, deadline: int) -> bool:
        """Wake the thread, starting it if necessary, because there is a new earliest deadline.

        Called with the broker lock held, so that two callers cannot both start a thread.

        Returns:
            False if the thread could not be started, in which case this must be called again.
        """
        # A busy queue with a TTL sets its timer constantly, so avoid needless wake-ups. The next
        # check is overdue after a system suspend, which pauses the thread's wait.
        if not self._clock.now() <= self._wakes_at <= deadline:
            self._wakeup.set()
        if self._thread is None and not self._stopped:
            thread = threading.Thread(target=self._run, name="minibroker-ticker", daemon=True)
            try:
                thread.start()
            except RuntimeError as error:  # The system cannot start another thread right now.
                self._report_failure("starting the timer thread", error)
                return False
            self._thread = thread
        return True

    def stop(self) -> None:
        """Stop the thread and wait for it to exit. Must be called without the broker lock."""
        self._stopped = True
        self._wakeup.set()
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join()

    def forked(self) -> None:
        """Disable the ticker in a forked child, which does not inherit the thread."""
        self._stopped, self._thread = True, None
        self._wakeup = threading.Event()  # The old event's lock may be held forever.

    def _run(self) -> None:
        while not self._stopped and self._driver() is not None:
            try:
                wait = self._run_due()
            except BaseException as error:  # noqa: BLE001 -- logged; the thread has no caller
                self._report_failure("running timers", error)
                wait = RETRY_DELAY
            if wait is None or wait > 0:
                self._wakeup.wait(wait)
            self._wakes_at = inf
            self._wakeup.clear()  # Before the loop's checks, or a wakeup from `stop` could be lost.

    def _run_due(self) -> float | None:
        """Run the due timers, and return the seconds to sleep, or `None` if no timer is set."""
        driver = self._driver()
        if driver is None:
            return None
        driver._run_due(self._clock.now())
        deadline = driver._next_deadline()
        if deadline is None:
            return None
        # Cap the wait, because it is paused during system suspend but deadlines are not.
        now = self._clock.now()
        self._wakes_at = min(deadline, now + 1000 * MAX_SLEEP)
        return (self._wakes_at - now) / 1000
