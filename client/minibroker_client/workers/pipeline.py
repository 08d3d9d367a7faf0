"""Runs the later steps of a pipeline first while its data directory is full.

A step whose output is larger than its input would otherwise use up the space for jobs, and then
wait for more in every slot, although only the next step can free any. So it pauses after each such
job, and leaves a slot for each other queue.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from minibroker.common.jobs import Handling

from ..exceptions import ChannelException
from .common import POLL_INTERVAL

if TYPE_CHECKING:
    from .scheduling import Job, Scheduler
    from .sessions import Session
    from .sources import Source


class Pipeline:
    """The order of a worker's queues, as far as their jobs publish to each other."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.steps: dict[str, Source] = {}
        """The worker's sources, by queue name."""
        self._scheduler = scheduler

    def holds_back(self, source: Source) -> bool:
        """Return whether a queue must leave a free slot to the others."""
        if source.later_steps:
            return True
        if len(self.steps) == 1 or source.is_last_step or not source.running:
            return False
        if not (source.is_growing or _is_full(source.session)):  # its next jobs may fill it again
            return False
        free = self._scheduler.limit - len(self._scheduler.running)
        return free <= sum(not each.running for each in self.steps.values())

    def on_finished(self, job: Job, output: Handling) -> None:
        """Pause the queue of a job that has grown a full directory, until its output is gone."""
        source = job.source
        if len(self.steps) > 1 and _is_full(job.session):
            source.is_last_step = not output.routing_keys
            fed = [*filter(None, map(self.steps.get, output.routing_keys))]
            size = len(job.message._delivery.message.body)
            source.is_growing = bool(fed) and output.published_bytes > size
            if source.is_growing:
                source.later_steps.update(each for each in fed if not _leads_to(each, source))
        for each in self.steps.values():
            if each.later_steps:
                each.later_steps_changed.set()

    async def supervise(self, source: Source, session: Session) -> None:
        """Resume a paused queue whenever its later steps are drained, until this is cancelled."""
        try:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_INTERVAL if source.later_steps else None):
                        await source.later_steps_changed.wait()
                source.later_steps_changed.clear()
                for step in list(source.later_steps):
                    if not await self._has_backlog(step, session):
                        source.later_steps.discard(step)
                self._scheduler.dispatch()
        finally:
            source.later_steps.clear()

    async def _has_backlog(self, step: Source, session: Session) -> bool:
        if not _is_full(session):
            return False
        if self._scheduler.held(step):
            return True
        try:
            declared = await session.pool.declare(step.handler.queue, passive=True)
        except ChannelException:
            return False
        return bool(declared.message_count or self._scheduler.held(step))


def _is_full(session: Session | None) -> bool:
    """Return whether a session's data directory has reported that it is full."""
    if session is None or not session.connection.connected:
        return False
    return (session.connection._shell.blocked or "").startswith("low on disk: ")


def _leads_to(step: Source, end: Source) -> bool:
    """Return whether `step` waits for `end`, which must then not wait for `step`."""
    return step is end or any(_leads_to(each, end) for each in step.later_steps)
