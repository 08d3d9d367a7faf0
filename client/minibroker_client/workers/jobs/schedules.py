"""Runs a handler at the times of its schedule, once for any number of workers.

The next run is a delayed job with the ID `SCHEDULE_ID`. A run is acked in the step that stores its
successor, so exactly one is unfinished. A worker's own unique job only starts or repairs that
chain. All times are in milliseconds since the epoch, on the broker's clock.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from functools import partial
from typing import Any

from minibroker.common.publish_roles import COPY
from minibroker.jobs.conditions import OUTCOME, RESCHEDULE, Condition
from minibroker.jobs.features import MAX_JOB_DELAY
from minibroker.jobs.headers import SCHEDULE, SCHEDULE_DUE, SCHEDULE_PREVIOUS, SCHEDULE_TIMEZONE
from minibroker.jobs.names import SCHEDULE_ID
from minibroker.jobs.requests import STATES, JobRequest
from minibroker.wire.properties import CONDITION

from ..common import logger
from ..handlers.timetable import Timetable, from_datetime, to_datetime
from ..messages.outgoing import OutgoingJob
from ..sessions.session import Session
from ..waits import until_unlocked
from .job import Job
from .queues import HandlerQueues

TOLERATED_DELAY = 2000
"""A run that would be later than this is sent again, as after the machine has been suspended."""
CLAIM_TIME = 120_000
"""How long a run waits for a worker that has its schedule, which repairs it once a minute."""


class Schedule:
    """The chain of one queue's scheduled runs."""

    def __init__(self, queues: HandlerQueues, timetable: Timetable) -> None:
        self._queues, self._queue, self._timetable = queues, queues.handler.queue, timetable
        self._headers = {SCHEDULE: timetable.text, SCHEDULE_TIMEZONE: str(timetable.zone)}

    async def repair(self, session: Session) -> None:
        """Send the next run if there is none, or replace it if it is waiting for a wrong time."""
        request = JobRequest("list", self._queue, SCHEDULE_ID, ("delayed",), count=1)
        found, _ = await session.dialect.job_requests().perform(request)
        if not found:
            await self._send(session, Condition("unfinished", self._queue), previous=0)
            return
        headers, now = found[0].properties.headers or {}, await self._now(session)
        due, previous = _time_in(headers, SCHEDULE_DUE), _time_in(headers, SCHEDULE_PREVIOUS)
        replacing = Condition(RESCHEDULE, self._queue, str(headers.get(SCHEDULE_DUE)))
        if SCHEDULE not in headers:  # see `leave_to_other_workers`
            await self._send(session, replacing, previous, latest=due)
        elif any(headers.get(name) != value for name, value in self._headers.items()):
            await self._send(session, replacing, previous)
        elif found[0].due > max(due, now) + TOLERATED_DELAY:
            await self._send(session, replacing, previous, latest=due)

    async def postpone_if_early(self, job: Job) -> bool:
        """Replace a run that is not due, as after the clock was set back, and return `True`."""
        headers = job.headers
        if is_early := await self._now(job.session) < (due := _time_in(headers, SCHEDULE_DUE)):
            previous = _time_in(headers, SCHEDULE_PREVIOUS)
            await self._send(job.session, job.condition(OUTCOME), previous, latest=due)
            job.is_replaced = True
        return is_early

    async def send_successor(self, job: Job) -> None:
        """Send the run that follows a finished one. Times that have passed are skipped."""
        session, due = job.session, _time_in(job.headers, SCHEDULE_DUE)
        if job.message.acknowledged:  # the broker may not have received the handler's ack yet
            await self._send(session, Condition("waiting", self._queue), due)
        else:
            await self._send(session, job.condition(OUTCOME), due)
            # The successor of a cancelled run has been dropped.
            await self._send(session, Condition("unfinished", self._queue), due)

    async def _send(
        self, session: Session, condition: Condition, previous: int, latest: int | None = None
    ) -> None:
        now = await self._now(session)
        due = self._timetable.after(now, previous)
        due = due if latest is None else min(due, latest)
        times = {SCHEDULE_DUE: due, SCHEDULE_PREVIOUS: previous}
        headers = {name: to_datetime(time).isoformat() for name, time in times.items() if time}
        headers |= self._headers | {CONDITION: str(condition)}
        body, delay = to_datetime(due, self._timetable.zone), min(max(due - now, 0), MAX_JOB_DELAY)
        await _send_run(session, self._queues, body, delay, headers)

    async def _now(self, session: Session) -> int:
        return int(await session.dialect.job_requests().perform(JobRequest("time", self._queue)))


async def leave_to_other_workers(job: Job) -> None:
    """Settle a run whose handler has no schedule, as during a deploy that adds or removes one.

    A copy without the schedule's headers waits for a repair. If it returns, the schedule has ended.
    """
    session, queue = job.session, job.handler.queue
    job.message.ack()  # first, because a kill must not leave two next runs
    if SCHEDULE not in job.headers:
        logger.info("the schedule of %r has ended, because no worker has it", queue)
        return
    await session.dialect.job_requests().perform(JobRequest("index", queue, states=STATES))
    headers = {SCHEDULE_DUE: job.headers[SCHEDULE_DUE], CONDITION: str(Condition("waiting", queue))}
    with job.handling(COPY):
        await _send_run(session, job.queues, job.message.payload, CLAIM_TIME, headers)


async def _send_run(
    session: Session, queues: HandlerQueues, body: Any, delay: int, headers: dict[str, Any]
) -> None:
    outgoing = OutgoingJob(queues.handler.queue, delay=delay, serializer="json", headers=headers)
    message, declare = outgoing.encode(body, SCHEDULE_ID), partial(queues.declare_work, session)
    await until_unlocked(session.send_later, outgoing, message, declare)


def _time_in(headers: Mapping[str, Any], name: str) -> int:
    return from_datetime(datetime.fromisoformat(headers[name])) if name in headers else 0
