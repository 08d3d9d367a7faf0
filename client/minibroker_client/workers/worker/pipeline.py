"""Runs the later steps of a pipeline first while its data directory is full.

A step whose output is larger than its input would otherwise use up the space for jobs, and then
wait for more in every slot, although only the next step can free any. So it pauses after each such
job, and leaves a slot for each other queue.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field

from minibroker.common.publish_roles import Handling

from ...aio.async_channel import Channel
from ...transport.steps import TRANSPORT_ERRORS
from ..common import POLL_INTERVAL
from ..handlers.handler import Handler
from ..jobs.job import Job
from ..sessions.session import Session
from .slots import Scheduler


@dataclass(slots=True, eq=False)
class Step:
    """One queue of a pipeline."""

    handler: Handler
    later_steps: set[Step] = field(default_factory=set)
    """The queues that must be drained before this one starts another job."""
    is_last: bool = False
    """Whether the latest job has published nothing to a full data directory."""
    is_growing: bool = False
    """Whether the latest job on a full directory has sent the next step more than it took."""


class Pipeline:
    """The order of a worker's queues, as far as their jobs publish to each other."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.steps: dict[str, Step] = {}
        """The steps, by queue name."""
        self.session: Session | None = None
        """The consumers' session, if there are several queues in a data directory."""
        self._scheduler = scheduler
        self._paused: set[Step] = set()
        self._check_due = asyncio.Event()

    def on_consuming(self, session: Session, channel: Channel) -> None:
        """Record the session of a consumer that is starting."""
        self.session = session if len(self.steps) > 1 and channel._directory_id else None

    def holds_back(self, handler: Handler) -> bool:
        """Return whether a queue must leave a free slot to the others."""
        if self.session is None:
            return False
        step, used = self.steps[handler.queue], self._scheduler.used
        if step.later_steps:
            return True
        if step.is_last or not used[handler]:
            return False
        if not (step.is_growing or _is_full(self.session)):  # its next jobs may fill it again
            return False
        free = self._scheduler.capacity - len(self._scheduler.running)
        return free <= sum(not used[each.handler] for each in self.steps.values())

    def on_finished(self, job: Job, output: Handling) -> None:
        """Pause the queue of a job that has grown a full directory, until its output is gone."""
        if len(self.steps) > 1 and _is_full(job.session):
            step = self.steps[job.handler.queue]
            step.is_last = not output.routing_keys
            fed = [*filter(None, map(self.steps.get, output.routing_keys))]
            size = len(job.delivery.message.body)
            step.is_growing = bool(fed) and output.published_bytes > size
            if step.is_growing:
                step.later_steps.update(each for each in fed if not _leads_to(each, step))
                self._paused.add(step)
        if self._paused:
            self._check_due.set()

    async def supervise(self) -> None:
        """Resume paused queues whenever their later steps are drained, until this is cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL if self._paused else None):
                    await self._check_due.wait()
            self._check_due.clear()
            for step in list(self._paused):
                for later in list(step.later_steps):
                    if not await self._has_backlog(later.handler):
                        step.later_steps.discard(later)
                if not step.later_steps:
                    self._paused.remove(step)
            self._scheduler.dispatch()

    async def _has_backlog(self, handler: Handler) -> bool:
        if (session := self.session) is None or not _is_full(session):
            return False
        if self._scheduler.held(handler):
            return True
        try:
            declared = await session.pool.declare(handler.queue, passive=True)
        except TRANSPORT_ERRORS:
            return False
        return bool(declared.message_count or self._scheduler.held(handler))


def _is_full(session: Session) -> bool:
    """Return whether a session's data directory has reported that it is full."""
    if not session.connection.connected:
        return False
    return (session.shell.blocked or "").startswith("low on disk: ")


def _leads_to(step: Step, end: Step) -> bool:
    """Return whether `step` waits for `end`, which must then not wait for `step`."""
    return step is end or any(_leads_to(each, end) for each in step.later_steps)
