"""Enforces a stop's deadline from outside the event loop, which a handler may be blocking."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from traceback import walk_stack
from typing import Protocol

from minibroker.common.real_time import call_soon_unless_closed, monotonic

from ..common import POLL_INTERVAL, logger

GRACE = 3.0
"""Seconds without progress, after the deadline, until a stop counts as stuck."""
CLEANUP_GRACE = 0.5
"""Seconds that the leftover tasks and threads of a finished run have, after the deadline."""
EXIT_WAITS = {("asyncio.runners", "close"), ("concurrent.futures.thread", "_python_exit")}
"""The functions in which Python waits for leftover tasks and threads at the end of a program."""


class Stoppable(Protocol):
    """A started worker."""

    loop: asyncio.AbstractEventLoop
    finished: bool
    stop_deadline: float
    """The `real_time.monotonic` time at which handlers are abandoned. Infinite before a stop."""

    @property
    def is_stopping(self) -> bool:
        """Whether a stop has been requested."""
        ...

    @property
    def has_leftovers(self) -> bool:
        """Whether a handler may still be running after its time limit or the stop's deadline."""
        ...

    def request_stop(self, timeout: float | None = None, is_signal: bool = False) -> None:
        """Begin a graceful stop."""
        ...


class StopWatcher:
    """Detects a stop that makes no progress after its deadline. It must be polled regularly."""

    def __init__(self, run: Stoppable) -> None:
        self.run = run
        self._last_progress = monotonic()

    def is_stuck(self) -> bool:
        """Return whether the loop is blocked, or the run has had time to clean up after its end."""
        if monotonic() < self.run.stop_deadline:
            self._record_progress()
            return False
        if not self.run.finished:  # a responsive loop enforces its own time limits
            call_soon_unless_closed(self.run.loop, self._record_progress)
        return monotonic() > self._last_progress + (CLEANUP_GRACE if self.run.finished else GRACE)

    def is_pending(self) -> bool:
        """Return whether the run has not finished, but still can."""
        return not (self.run.finished or self.run.loop.is_closed() or self.is_stuck())

    def _record_progress(self) -> None:
        self._last_progress = monotonic()


def exit_if_stuck(runs: Collection[Stoppable], main_loop: asyncio.AbstractEventLoop | None) -> None:
    """End the process if handlers that a signal has failed to stop are holding its main thread.

    That thread is either blocked by a coroutine, or waits in `asyncio.run` or at exit for an
    abandoned handler. The application's own shutdown code has no time limit.
    """
    pending, overdue = [StopWatcher(run) for run in runs], False
    while pending:
        time.sleep(POLL_INTERVAL)
        ended = [each for each in pending if not each.is_pending()]
        pending = [each for each in pending if each not in ended]
        overdue = overdue or any(each.run.has_leftovers for each in ended)
    if not overdue:
        return

    def is_held() -> bool:
        if any(monotonic() < run.stop_deadline for run in runs):
            return False
        is_blocked = any(run.loop is main_loop and not run.finished for run in runs)
        return is_blocked or _is_waiting_to_exit()

    _wait_until_lasting(is_held)
    logger.critical("exiting at once, because a handler is still running after the stop timeout")
    with suppress(AttributeError, OSError, ValueError):  # there may be no usable stdout
        sys.stdout.flush()
    os._exit(1)


def _wait_until_lasting(condition: Callable[[], bool]) -> None:
    since = monotonic()
    while monotonic() < since + GRACE:
        time.sleep(POLL_INTERVAL)
        if not condition():
            since = monotonic()


def _is_waiting_to_exit() -> bool:
    top = sys._current_frames().get(threading.main_thread().ident or 0)
    return top is not None and any(
        (frame.f_globals.get("__name__"), frame.f_code.co_name) in EXIT_WAITS
        for frame, _ in walk_stack(top)
    )
