"""Receives a queue's messages, and holds those for which no slot is free.

RabbitMQ has a prefetch limit only for each consumer, so a worker can receive more messages than it
has slots. They wait in the worker, and the limit stops further deliveries. Handing them back is the
last resort. The consumer is then paused, because they would return at once, and the queue is read
with `basic.get`, one message for each free slot, until waits are short again.

A policy may expire a queue that has no consumer, so the worker keeps using a paused one. A quorum
queue counts only consumers and fetches as use. Its last consumer stays, with a limit of one job.

Under a `SharedPrefetch`, only a few messages are held, such as the one that follows an early ack.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from minibroker.jobs.names import WORKER_TAG_PREFIX

from ...exceptions import AccessRefused
from ..common import HOLD_FRACTION, MAX_PREFETCH, POLL_INTERVAL
from ..jobs.crashes import CrashRecords
from ..jobs.job import Job
from ..jobs.policy import Action, Overdue
from ..jobs.queues import HandlerQueues
from ..jobs.tracking import Tracking
from ..sessions.subscriptions import Subscription
from ..waits import first_of
from .slots import Fetch

if TYPE_CHECKING:
    from ...aio.async_channel import Channel
    from ...aio.async_message import IncomingMessage
    from ..handlers.handler import Handler
    from ..jobs.reports import Runs
    from ..sessions.session import Session
    from .runner import JobRunner

REQUEST_WAIT = 1.0
"""Seconds that a caller waits for a busy worker, if another worker may be idle."""
JOB_WAIT = 5.0
"""The default for a job without a caller. The other worker may be just as busy."""
KEEPALIVE_INTERVAL = 1.0
"""Seconds between the uses of a paused queue."""
KEEPALIVE_WAIT = 180.0
"""Seconds for which a paused queue's last consumer holds a job, a tenth of the default consumer
timeout. Handing it back costs one of the job's deliveries, and no other worker could receive it.
"""


class Source:
    """A handler's consumer, which fetches single messages while it is paused."""

    def __init__(self, handler: Handler, jobs: JobRunner) -> None:
        self.handler, self.queues = handler, HandlerQueues(handler)
        self._jobs, self._scheduler, self._loop = jobs, jobs.scheduler, jobs.scheduler.loop
        self._limits = limits = jobs.scheduler.limits
        self._job_wait = JOB_WAIT if limits.has_default_wait else limits.max_wait
        # The next batch fills while the others run.
        wanted = handler.batch * (handler.concurrency + 1) or handler.concurrency
        self.prefetch = min(wanted + limits.prefetch, MAX_PREFETCH)
        is_tracked = handler.keep or handler.schedule
        self.tracking = Tracking(self.queues, jobs.reporters) if is_tracked else None
        self._runs: Runs | None = None
        self.crashes = CrashRecords(self.queues, self.prefetch)
        self.subscription = Subscription(
            f"queue {handler.queue!r}", self._prepare, self._receive, self.prefetch,
            handler.consumer_arguments, on_started=jobs.scheduler.dispatch,
            supervise=self._supervise, tag_prefix=WORKER_TAG_PREFIX,
        )  # fmt: skip
        jobs.add_source(self)
        self._next_check = inf
        self._timer: asyncio.TimerHandle | None = None
        self._check_due, self._paused = asyncio.Event(), asyncio.Event()
        self._is_keeping_alive = False
        """Whether the consumer exists only so that its paused queue does not expire."""
        self._tolerated_wait = inf
        """The wait that caused the pause. The consumer resumes once waits are shorter."""

    def hold(self, job: Job) -> None:
        """Limit the wait of a job that has no slot."""
        job.was_held = True
        self._check_at(self._deadline(job))

    def hand_back(self) -> None:
        """Return the waiting jobs to the queue, if that is safe. The consumer must be cancelled."""
        if self.queues.pause_obstacle is None:
            for job in self._scheduler.withdraw(self.handler):
                self._jobs.hand_back(job)

    def exceed_prefetch(self) -> None:
        """Fetch further messages, because finished jobs are using up the prefetch limit."""
        if not self._scheduler.held(self.handler) and self._may_pause():
            self._tolerated_wait = self._limits.max_wait
            self._paused.set()

    async def _prepare(self, session: Session) -> str:
        if self.tracking is not None:
            self.tracking.check_support(session)
        session.dialect.admit_job_output()
        await self.crashes.before_consuming(session)
        queue = await self.queues.declare(session)
        async with session.pool.channel() as channel:
            self._jobs.pipeline.on_consuming(session, channel)
        await self._jobs.prefetch.prepare(session.dialect)
        if self.tracking is not None:
            self._runs = await self.tracking.before_consuming(session, channel._directory_id)
            self.subscription.tag_prefix = f"{self._runs.name}."
        return queue

    def _receive(self, session: Session, message: IncomingMessage) -> None:
        sent, now = message._delivery, self._loop.time()
        self._jobs.admit(Job(self.handler, self.queues, session, message, sent, now, self._runs))

    async def _get(self, session: Session, channel: Channel) -> Job | None:
        if (message := await channel.get(self.handler.queue)) is None:
            return None
        sent, now, runs = message._delivery, self._loop.time(), self._runs
        return Job(self.handler, self.queues, session, message, sent, now, runs, is_fetched=True)

    def _deadline(self, job: Job) -> float:
        """Return the time from which a held job is handed back if another worker may be idle."""
        # A job that was handed back may pass through several busy workers.
        is_urgent = job.message.reply_to or (job.is_redelivery and self._limits.has_default_wait)
        if (wait := self._longest_wait(job)) < inf:  # half of the TTL is left for the other worker
            wait = min(wait, REQUEST_WAIT if is_urgent else self._job_wait, job.ttl / 2)
        return job.received + self.handler.batch_wait + wait

    def _longest_wait(self, job: Job) -> float:
        """Return the seconds after which a held job is handed back even without another worker."""
        if (wait := self._limits.max_wait) == inf:
            return wait
        if self._is_keeping_alive:
            wait = max(wait, KEEPALIVE_WAIT)
        limit = self.queues.consumer_timeout
        if self._limits.has_default_wait:  # only the broker has the time at which a job expires
            limit = min(limit, self.queues.message_ttl if job.message.reply_to else job.ttl)
        return min(wait, max(limit * HOLD_FRACTION, POLL_INTERVAL))

    def _check_at(self, time: float) -> None:
        if time < self._next_check:
            if self._timer is not None:
                self._timer.cancel()
            self._next_check, self._timer = time, self._loop.call_at(time, self._check_due.set)

    def _may_pause(self) -> bool:
        if (obstacle := self.queues.pause_obstacle) is not None:
            self.queues.warn_once(
                f"messages from {self.handler.queue!r} may wait in this busy worker, so give that "
                f"queue a worker of its own. Its consumer cannot be paused, because {obstacle}"
            )
        return obstacle is None

    async def _supervise(self, session: Session, channel: Channel) -> None:
        try:
            await first_of(
                partial(self._limit_waits, session),
                partial(self._fetch_while_paused, session, channel),
                self.crashes.maintain,
                *([partial(self.tracking.maintain, session)] if self.tracking else []),
            )
        finally:
            self._is_keeping_alive = False
            self._paused.clear()
            if not self._scheduler.is_stopping:  # the broker redelivers them
                self._scheduler.withdraw(self.handler)

    async def _limit_waits(self, session: Session) -> None:
        while await self._check_due.wait():
            self._check_due.clear()
            self._next_check = inf
            if job := min(self._scheduler.held(self.handler), key=self._deadline, default=None):
                await self._check_wait(session, job)

    async def _check_wait(self, session: Session, job: Job) -> None:
        if self._loop.time() < self._deadline(job):
            self.hold(job)
            return
        own = self.subscription.is_consuming
        has_idle_consumer = await session.dialect.has_idle_consumer(self.handler.queue, own)
        now = self._loop.time()
        held = self._scheduler.held(self.handler)
        left = min(each.received + self._longest_wait(each) for each in (job, *held)) - now
        left += self.handler.batch_wait
        if job not in held:
            self._check_due.set()
        elif job.decide(Overdue(has_idle_consumer, left <= 0)) is Action.HOLD:
            interval = min(max(now - job.received, POLL_INTERVAL), self._job_wait)  # it doubles
            self._check_at(now + (min(interval, left) if left > 0 else interval))
        elif self._may_pause():
            await self._jobs.prefetch.update()  # or another queue's job would take its place
            await self.subscription.cancel()
            self.hand_back()
            self._tolerated_wait = self._deadline(job) - job.received
            self._paused.set()

    async def _fetch_while_paused(self, session: Session, channel: Channel) -> None:
        while await self._paused.wait():
            await self.subscription.cancel()
            while await self._fetch_some(session, channel) >= self._tolerated_wait:
                pass
            self._paused.clear()
            await self.subscription.consume(session, channel)

    async def _fetch_some(self, session: Session, channel: Channel) -> float:
        """Return how long the next messages had to wait for slots, or -1 to stop fetching."""
        waited = 0.0
        for _ in range(2 * self.handler.concurrency):  # as many as run and wait with a consumer
            fetch, since = Fetch(self.handler, self._loop.create_future()), self._loop.time()
            self._scheduler.submit(fetch)
            try:
                jobs = await self._keep_queue_alive(session, channel, fetch.granted)
                waited += self._loop.time() - since
                if not await self._fill_slot(session, channel, jobs):
                    return -1
            finally:
                fetch.granted.cancel()
                self._scheduler.release(fetch)
        return waited

    async def _fill_slot(self, session: Session, channel: Channel, jobs: list[Job]) -> bool:
        """Fetch and admit the jobs for one slot, and return whether to keep fetching."""
        # Under an exact limit, a fetched job would take the slot of a delivered one.
        may_consume = self._jobs.prefetch.is_exact and not self._scheduler.parked
        size = 0 if may_consume else self.handler.batch or 1
        while len(jobs) < size and (job := await self._get(session, channel)):
            jobs.append(job)
        for job in reversed(jobs):  # each one goes ahead of the waiting jobs
            self._jobs.admit(job)
        return 0 < size <= len(jobs)

    async def _keep_queue_alive(
        self, session: Session, channel: Channel, until: asyncio.Future[None]
    ) -> list[Job]:
        """Use the paused queue until a slot is free, and return the job that this has received."""
        subscription, name = self.subscription, self.handler.queue
        interval = KEEPALIVE_INTERVAL if session.dialect.has_policies else None
        while not (await asyncio.wait([until], timeout=interval))[0]:
            with suppress(AccessRefused):
                consumers = (await session.pool.declare(name, passive=True)).consumer_count
                if self.queues.is_quorum and not (consumers or subscription.is_consuming):
                    self._is_keeping_alive = True
                    await channel.qos(1)
                    await subscription.consume(session, channel)
                    await channel.qos(self.prefetch)
                elif consumers > 1 and subscription.is_consuming:
                    await subscription.cancel()
                    self.hand_back()
        if not self._is_keeping_alive:
            return []
        await subscription.cancel()
        self._is_keeping_alive = False
        return [replace(job, is_fetched=True) for job in self._scheduler.withdraw(self.handler)]
