"""One run of a worker, from connecting to the graceful stop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from math import inf

from minibroker.common.forks import on_fork
from minibroker.common.real_time import call_soon_unless_closed, monotonic
from minibroker.common.stop_flag import StopFlag

from ...lifecycle.reconnect import TEMPORARY_ERRORS
from ..common import GRACE, current_run, logger
from ..handlers.handler import Handler
from ..jobs.job import Job
from ..sessions.session import Sessions
from ..sessions.subscriptions import Consumers
from ..stopping.causes import is_process_ending
from ..waits import first_of
from .runner import JobRunner
from .sources import Source

EXIT_WAIT = 0.5
"""Seconds that an exit waits for the outcome of a job that has been acked early."""


class WorkerRun:
    """The state of a started worker."""

    def __init__(
        self, sessions: Sessions, handlers: Iterable[Handler], jobs: JobRunner, stop_timeout: float
    ) -> None:
        self.loop = jobs.scheduler.loop
        self.finished = False
        """Whether `serve` has ended."""
        self.stop_deadline = inf
        self.stop_flag = StopFlag()
        """Set by the first stop request, for a thread outside the event loop."""
        self._sessions = sessions
        self._stop_timeout = stop_timeout
        self._jobs, self._scheduler, self._executor = jobs, jobs.scheduler, jobs.executor
        self._executor.on_capacity = self._scheduler.set_capacity
        self._sources = [Source(each, jobs) for each in handlers]
        self._subscriptions = [each.subscription for each in self._sources]
        self._consumers, self._stop = Consumers(sessions, self._subscriptions), jobs.stop
        on_fork(self._forked)

    def _forked(self, parent: int) -> None:
        """End the run in a forked child, which has neither its thread nor its connections."""
        self.finished = self._scheduler.is_stopping = True

    @property
    def is_stopping(self) -> bool:
        """Whether a stop has been requested."""
        return self._scheduler.is_stopping

    @property
    def healthy(self) -> bool:
        """Whether the worker is connected to all of its queues, and can run handlers."""
        is_connected = all(each.is_ready for each in self._subscriptions)
        is_changing = self._consumers.is_starting or self.is_stopping
        can_run = self._executor.healthy and self.loop.is_running()
        return is_connected and can_run and not is_changing

    @property
    def has_leftovers(self) -> bool:
        """Whether a handler may still be running after its time limit or the stop's deadline."""
        return self._executor.has_leftovers or self.stop_deadline <= monotonic()

    async def serve(self, wait_for_broker: bool, on_ready: Callable[[], object]) -> None:
        """Handle messages until a stop is requested or an error ends the worker."""
        self._jobs.context = copy_context()
        self._jobs.context.run(current_run.set, self)
        try:
            await first_of(
                partial(self._consume, wait_for_broker, on_ready), self._stop.requested.wait,
                self._jobs.prefetch.maintain, self._jobs.pipeline.supervise,
            )  # fmt: skip
        finally:
            try:
                self.request_stop()
                await asyncio.sleep(0)  # a job that has ended the event loop records its crash
                for source in self._sources:  # at once, because SIGKILL may follow the signal
                    source.crashes.on_stop()
                await first_of(self._finish_handlers, self._stop.timed_out.wait)
                await self._abandon_handlers()
            finally:
                self._scheduler.end_isolation()
                await self._jobs.close()
                await self._executor.close()
                await first_of(self._sessions.close, self._wait_past_stop_timeout)
                self.finished = True

    def request_stop(self, timeout: float | None = None, is_signal: bool = False) -> None:
        """Begin a graceful stop. Any thread or signal handler may call this, more than once.

        The earliest deadline applies. A `timeout` of `None` sets the default one, unless the worker
        is already stopping.
        """
        if is_signal or is_process_ending():
            self._stop.ends_process = True
        if timeout is None:  # an earlier request is repeated: a signal may have interrupted it
            timeout = self.stop_deadline - monotonic() if self.is_stopping else self._stop_timeout
        self.stop_deadline = min(self.stop_deadline, monotonic() + timeout)
        self._scheduler.is_stopping = True
        self.stop_flag.set()
        call_soon_unless_closed(self.loop, self._stop.requested.set)
        call_soon_unless_closed(self.loop, self.loop.call_later, timeout, self._stop.timed_out.set)

    @property
    def is_inside_handler(self) -> bool:
        """Whether the caller is one of this run's handlers, and so cannot wait for the stop."""
        return current_run.get() is self

    @property
    def is_blocked_by_caller(self) -> bool:
        """Whether the stop cannot end before the calling thread has returned."""
        return self.is_inside_handler or self._sessions.is_locked_by_caller

    async def before_exit(self) -> None:
        """Keep the end of the process from counting as a crash or a failure of the running jobs.

        The worker keeps running, because the application's own exit handler may still stop it.
        """
        self._stop.ends_process = self._consumers.is_final = True
        for source in self._sources:
            source.crashes.on_stop()
        await asyncio.gather(*(each.crashes.flush() for each in self._sources))
        running = (each for each in self._scheduler.running if isinstance(each, Job))
        if any(each.message.acknowledged for each in running):
            await asyncio.wait(self._jobs.tasks, timeout=EXIT_WAIT)

    async def _consume(self, wait_for_broker: bool, on_ready: Callable[[], object]) -> None:
        await self._executor.start()
        await self._consumers.start(TEMPORARY_ERRORS if wait_for_broker else ())
        for each in self._subscriptions:
            if each.lost is not None:  # otherwise a full backend has rejected its queue
                logger.info("consuming from %s", each.description)
        on_ready()
        try:
            await self._consumers.keep_alive()
        except Exception:  # after `start`, there is no caller to receive the error
            logger.exception("the worker is stopping because it cannot restore a consumer")
            raise

    async def _finish_handlers(self) -> None:
        logger.info("stopping after the running handlers have finished")
        await asyncio.gather(*(each.stop() for each in self._subscriptions))
        self._stop.consumers_cancelled.set()
        for each in self._sources:
            each.hand_back()
        while tasks := [each for each in self._jobs.tasks if not each.done()]:
            await asyncio.wait(tasks)

    async def _abandon_handlers(self) -> None:
        """Cancel the handlers that are still running, and requeue all unacked messages."""
        self._stop.is_abandoned = True
        with suppress(TimeoutError):
            async with asyncio.timeout(GRACE):
                if tasks := self._jobs.tasks:
                    logger.warning("stopping with unfinished messages: %d", len(tasks))
                    for task in tasks:
                        task.cancel()
                    await asyncio.wait(tasks)
                for each in self._subscriptions:
                    await each.close()

    async def _wait_past_stop_timeout(self) -> None:
        await self._stop.timed_out.wait()
        await asyncio.sleep(GRACE)
