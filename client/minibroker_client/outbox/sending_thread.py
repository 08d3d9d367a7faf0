"""The thread that sends a blocking client's stored messages between the application's calls."""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from queue import SimpleQueue

from minibroker.common import threads
from minibroker.common.green import new_queue

logger = logging.getLogger(__name__)
CONFIRM_INTERVAL = 0.05
"""Seconds before the first step, and between two steps while messages are in flight."""
RETRY_INTERVAL = 0.25
"""The longest time between two steps, in seconds. No event announces that a retry is due."""
BACKLOG_INTERVAL = 0.005
"""The shortest time between two steps, in seconds, which lets the application take the lock."""
ERROR_INTERVAL = 10.0
"""Seconds after a step that has raised."""


class SendingThread:
    """Repeats a step until the buffer is empty, and then waits for `wake` without a timer.

    Args:
        lock: The lock that protects the stored messages.
        step: Does the work that is due, and returns the seconds until the next step.
        is_finished: Called with the lock held. Returns whether the buffer is empty.
    """

    def __init__(
        self, lock: threading.RLock, step: Callable[[], float], is_finished: Callable[[], bool]
    ) -> None:
        self._lock, self._step, self._is_finished = lock, step, is_finished
        self._thread: threading.Thread | None = None
        self._is_idle = True
        self._stopped = threads.Latch()
        self._wakeups: SimpleQueue[SendingThread | None] = new_queue()
        self._end = weakref.finalize(self, self._wakeups.put, None)
        self._end.atexit = False

    def wake(self) -> None:
        """Begin the steps, unless they are in progress. The caller must hold the lock."""
        if not self._is_idle:
            return
        if self._thread is None or self._thread.ident is None:  # Ctrl-C may have ended the start
            self._thread = threading.Thread(
                target=self._run, args=(self._wakeups,), name="minibroker-outbox", daemon=True,
                context=Context(),
            )  # fmt: skip
            with suppress(PythonFinalizationError):  # the exit handler sends the messages
                threads.start(self._thread)
        self._wakeups.put(self)
        self._is_idle = False

    def stop(self) -> None:
        """End the thread for good, without waiting for a connection attempt in progress."""
        self._stopped.set()
        self._end()

    @staticmethod
    def _run(wakeups: SimpleQueue[SendingThread | None]) -> None:
        while (owner := wakeups.get()) is not None:
            owner._repeat_steps()
            del owner  # so that an idle connection can be garbage-collected

    def _repeat_steps(self) -> None:
        delay = CONFIRM_INTERVAL
        while not self._stopped.wait(delay):
            try:
                delay = max(BACKLOG_INTERVAL, min(self._step(), RETRY_INTERVAL))
            except Exception:
                logger.exception("the publish buffer failed to send its messages, and will retry")
                delay = ERROR_INTERVAL
            with self._lock:
                if self._is_finished():
                    self._is_idle = True
                    return
