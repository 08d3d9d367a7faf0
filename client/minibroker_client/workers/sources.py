"""Receives a queue's messages, and holds those for which no slot is free.

Each queue has a consumer with a prefetch limit of its own, so a worker can receive more messages
than it has slots. They wait in the worker, and the limit stops further deliveries. Handing them
back is the last resort. The consumer is then paused, because they would return at once, and the
queue is read with `basic.get`, one message for each free slot, until waits are short again.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from typing import TYPE_CHECKING

from ..exceptions import AccessRefused, NotFound
from ..support.reply_texts import is_queue_unavailable
from .common import RETRY_INTERVAL, first_of
from .crashes import CrashRecords
from .policy import Action, Overdue
from .queues import HandlerQueues
from .scheduling import Fetch, Job
from .subscriptions import Subscription

if TYPE_CHECKING:
    from ..aio.async_channel import Channel
    from ..aio.async_message import IncomingMessage
    from .handlers import Handler
    from .jobs import Jobs
    from .sessions import Session

REQUEST_WAIT = 1.0
"""Seconds that a caller waits for a busy worker, if another worker may be idle."""
QUORUM_KEEPALIVE_ROUNDS = 120
"""A quorum queue counts only a fetch as use. That costs a delivery, so it is done rarely."""


class Source:
    """A handler's consumer, which fetches single messages while it is paused."""

    def __init__(self, handler: Handler, jobs: Jobs) -> None:
        self.handler, self.queues = handler, HandlerQueues(handler)
        self.limit = handler.concurrency or jobs.scheduler.limit
        self.running = 0
        self.later_steps: set[Source] = set()
        """The queues that must be drained before this one starts another job; see `Pipeline`."""
        self.session: Session | None = None
        """The session of the latest delivery."""
        self.is_last_step = False
        """Whether the latest job has published nothing to a full data directory."""
        self.is_growing = False
        """Whether the latest job on a full directory has sent the next step more than it took."""
        jobs.pipeline.steps[handler.queue] = self
        self.crashes = CrashRecords(self.queues, self.limit)
        self.subscription = Subscription(
            f"queue {handler.queue!r}", self.queues.declare, self._receive, self.limit,
            None if handler.definition is None else handler.definition.consumer_arguments,
            on_started=jobs.scheduler.dispatch, supervise=self._supervise, is_worker=True,
        )  # fmt: skip
        self._jobs, self._scheduler, self._loop = jobs, jobs.scheduler, jobs.scheduler.loop
        self._next_check = inf
        self._timer: asyncio.TimerHandle | None = None
        self._check_due, self._paused = asyncio.Event(), asyncio.Event()
        self.later_steps_changed = asyncio.Event()
        self._tolerated_wait = inf
        """The wait that caused the pause. The consumer resumes once waits are shorter."""

    def may_start(self) -> bool:
        """Return whether the queue may take a free slot."""
        return self.running < self.limit and not self._jobs.pipeline.holds_back(self)

    def hold(self, job: Job) -> None:
        """Limit the wait of a job that has no slot."""
        self._check_at(self._deadline(job))

    def hand_back(self) -> None:
        """Return the waiting jobs to the queue, if that is safe. The consumer must be cancelled."""
        if self.queues.pause_obstacle is None:
            for job in self._scheduler.withdraw(self):
                self._jobs.hand_back(job)

    def exceed_prefetch(self) -> None:
        """Fetch further messages, because finished jobs are using up the prefetch limit."""
        if not self._scheduler.held(self) and self._may_pause():
            self._tolerated_wait = self._scheduler.max_wait
            self._paused.set()

    def _receive(self, session: Session, message: IncomingMessage, first: bool = False) -> None:
        self.session = session
        self._jobs.admit(Job(self, session, message, self._loop.time()), first)

    def _deadline(self, job: Job) -> float:
        message, wait = job.message, self._scheduler.max_wait
        if wait < inf and message.reply_to:
            wait = min(wait, REQUEST_WAIT)
        if wait < inf and (ttl := message.expiration) and str(ttl).isdecimal():
            wait = min(wait, int(ttl) / 1000 / 2)  # the other half is left for another worker
        return job.received + wait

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
                partial(self._jobs.pipeline.supervise, self, session),
            )
        except NotFound as error:
            if self._paused.is_set() and session.dialect.has_policies:
                self._report_expiry(error)
            raise
        finally:
            self._paused.clear()
            self.crashes.on_consumer_lost()
            if not self._scheduler.is_stopping:  # the broker redelivers them
                self._scheduler.withdraw(self)

    async def _limit_waits(self, session: Session) -> None:
        while await self._check_due.wait():
            self._check_due.clear()
            self._next_check = inf
            if job := min(self._scheduler.held(self), key=self._deadline, default=None):
                await self._check_wait(session, job)

    async def _check_wait(self, session: Session, job: Job) -> None:
        if self._loop.time() < self._deadline(job):
            self.hold(job)
            return
        own = self.subscription.is_consuming
        has_idle_consumer = await session.dialect.has_idle_consumer(self.handler.queue, own)
        now, max_wait = self._loop.time(), self._scheduler.max_wait
        held = self._scheduler.held(self)
        waited = now - min(each.received for each in (job, *held))
        if job not in held:
            self._check_due.set()
        elif job.decide(Overdue(has_idle_consumer, waited >= max_wait)) is Action.HOLD:
            # The interval doubles, but a check is due at each multiple of `max_wait`.
            self._check_at(now + min(waited, max_wait - waited % max_wait))
        elif self._may_pause():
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
        """Return how long the next messages had to wait for slots, or -1 if the queue is empty."""
        waited = 0.0
        for _ in range(2 * self.limit):  # as many as run and wait with a consumer
            fetch, since = Fetch(self, self._loop.create_future()), self._loop.time()
            self._scheduler.submit(fetch)
            try:
                await self._keep_queue_alive(session, channel, fetch.granted)
                waited += self._loop.time() - since
                if (message := await channel.get(self.handler.queue)) is None:
                    return -1
                self._receive(session, message, first=True)
            finally:
                fetch.granted.cancel()
                self._scheduler.release(fetch)
        return waited

    async def _keep_queue_alive(
        self, session: Session, channel: Channel, until: asyncio.Future[None]
    ) -> None:
        """Use the paused queue until a slot is free, because a policy may expire unused queues."""
        name = self.handler.queue
        interval = RETRY_INTERVAL if session.dialect.has_policies else None
        for rounds in count(1):
            if (await asyncio.wait([until], timeout=interval))[0]:
                return
            with suppress(AccessRefused):
                is_unused = not (await session.pool.declare(name, passive=True)).consumer_count
                is_due = self.queues.is_quorum and not rounds % QUORUM_KEEPALIVE_ROUNDS
                if is_due and is_unused and (message := await channel.get(name)):
                    self._jobs.hand_back(Job(self, session, message, self._loop.time()))

    def _report_expiry(self, error: NotFound) -> None:
        if not is_queue_unavailable(error):
            self.queues.warn_once(
                f"queue {self.handler.queue!r} and its messages were deleted while this busy "
                "worker had paused its consumer. If an `expires` policy applies to it, allow at "
                "least 15 minutes, or use the queue argument x-expires instead"
            )
