"""The additional work for a handler that has `keep` or `schedule`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from minibroker.common.publish_roles import COPY, Handling
from minibroker.jobs.requests import STATES, JobRequest

from ...exceptions import MessageNacked
from ...transport.steps import TRANSPORT_ERRORS
from ..common import logger
from ..execution.results import Result
from ..handlers.failures import Failure
from ..sessions.session import Session
from .job import Job
from .queues import HandlerQueues
from .reports import Runs

if TYPE_CHECKING:
    from .schedules import Schedule

INTERVAL = 60.0
"""Seconds after which a worker notices a deleted run, another schedule or a changed clock."""


class Tracking:
    """Keeps the broker prepared for one handler, and skips its cancelled or early jobs."""

    def __init__(self, queues: HandlerQueues, tasks: set[asyncio.Task[None]]) -> None:
        self._handler, self._tasks = queues.handler, tasks
        self._directory_id, self._is_repaired = "", False
        self.schedule: Schedule | None = None
        if (timetable := queues.handler.schedule) is not None:
            from . import schedules  # noqa: PLC0415 -- slow to import

            self.schedule = schedules.Schedule(queues, timetable)

    def check_support(self, session: Session) -> None:
        """Raise `NotSupported` unless the broker has job requests."""
        session.dialect.job_requests("schedule=" if self.schedule else "keep=")

    async def before_consuming(self, session: Session, directory_id: str) -> Runs:
        """Prepare the broker, start the schedule, and return the jobs of the next channel."""
        self._directory_id = directory_id
        await self._prepare(session)
        # Only the worker's consumers may be able to end an alarm, or to empty a full queue.
        self._is_repaired = False
        with suppress(TimeoutError, MessageNacked):
            async with asyncio.timeout(session.dialect.publish_timeout):
                await self._repair(session)
                self._is_repaired = True
        return Runs(session, self._handler.queue, self._tasks)

    async def watch(
        self, job: Job, call: Callable[[], Awaitable[Result]], can_interrupt: bool
    ) -> Result | None:
        """Return the handler's result, or `None` if the job is cancelled or is not due yet."""
        runs, tag = job.runs, job.delivery.tag
        assert runs is not None
        if job.was_held and await runs.is_cancelled(tag, job.received):
            return None
        if self.schedule and job.is_scheduled and await self.schedule.postpone_if_early(job):
            return None
        result = await runs.watch(tag, call, can_interrupt)
        if isinstance(result, Failure) and await runs.is_cancelled(tag, job.received):
            return None  # the broker would drop its retry, but the log would announce it
        return result

    async def maintain(self, session: Session) -> None:
        """Repair the schedule and delete expired results regularly, until this is cancelled."""
        pause = INTERVAL if self._is_repaired else 0
        while True:
            await asyncio.sleep(pause)
            pause = INTERVAL
            try:
                await self._prepare(session)
                await self._repair(session)
            except TRANSPORT_ERRORS as error:
                text = "cannot maintain the schedule or the results of %r, retrying in %g s: %s"
                logger.warning(text, self._handler.queue, INTERVAL, error)

    async def _prepare(self, session: Session) -> None:
        requests, queue = session.dialect.job_requests(), self._handler.queue
        await requests.perform(JobRequest("maintain", queue))
        if self.schedule is not None:
            await requests.perform(JobRequest("index", queue, states=STATES))

    async def _repair(self, session: Session) -> None:
        if self.schedule is not None:
            with Handling(self._directory_id, COPY):  # the run may be the one that frees the disk
                await self.schedule.repair(session)
