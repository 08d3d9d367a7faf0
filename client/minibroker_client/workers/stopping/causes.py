"""Distinguishes the effects of a stop from the failures and crashes of a job."""

from __future__ import annotations

import asyncio
import signal
import sys
from contextlib import suppress
from math import inf
from traceback import walk_tb

from ..common import POLL_INTERVAL, current_run
from ..handlers.failures import STOP_LAG, Failure

SIGNAL_LAG = 0.1
"""Seconds by which a signal may reach the worker later than a program that its handler runs."""
SHORTEST_PROGRAM = 0.001
"""A job that fails within this many seconds has not been waiting for another program."""


class Stop:
    """The progress of a worker's stop."""

    def __init__(self) -> None:
        self.requested, self.timed_out = asyncio.Event(), asyncio.Event()
        self.consumers_cancelled = asyncio.Event()
        self.ends_process = False
        """Whether the cause is a signal or an exit, which can make any job fail."""
        self.is_abandoned = False
        """Whether the stop timeout has expired, so that exceptions no longer count as failures."""
        self._first_interruption = inf

    async def may_have_caused(self, failure: Failure, started: float, limit: float = inf) -> bool:
        """Return whether a stop explains a failure. The failure can arrive first, so this waits."""
        now = asyncio.get_running_loop().time()
        lag = failure.stop_lag or min(now - started, SIGNAL_LAG)  # quick failures stay quick
        lag = min(lag, limit)
        while lag > SHORTEST_PROGRAM and not (self._is_ending() or self.requested.is_set()):
            await asyncio.sleep(min(lag, POLL_INTERVAL))
            lag -= POLL_INTERVAL
        # If the worker keeps running for a while, the signal cannot explain the later jobs.
        if self._is_ending() and started <= self._first_interruption:
            self._first_interruption = min(self._first_interruption, now)
            return True
        return failure.stop_lag is not None and self.requested.is_set()

    def _is_ending(self) -> bool:
        # Uvicorn ends the lifespan only after its open requests, long after the signal.
        server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
        return self.ends_process or getattr(server, "should_exit", False) is True

    async def before_requeue(self) -> None:
        """Wait until a requeued job would not return to this worker, unless the stop is delayed."""
        with suppress(TimeoutError):
            async with asyncio.timeout(STOP_LAG):
                await self.consumers_cancelled.wait()


def is_process_ending() -> bool:
    """Return whether the caller is handling an exit or Ctrl-C. In asyncio, that cancels a task."""
    return isinstance(sys.exception(), KeyboardInterrupt | SystemExit | asyncio.CancelledError)


def has_job_ended_the_loop() -> bool:
    """Return whether the event loop is being torn down after a `sys.exit` in a job's subtask."""
    if not isinstance(error := sys.exception(), SystemExit | KeyboardInterrupt):
        return False
    for frame, _ in walk_tb(error.__traceback__):
        if isinstance(callback := frame.f_locals.get("self"), asyncio.Handle):
            return callback.get_context().get(current_run) is not None
    return isinstance(error, SystemExit)  # a native event loop does not reveal the task
