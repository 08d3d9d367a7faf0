"""Shares a worker's concurrency between its queues, without holding messages that cannot start.

Each queue has a consumer with a prefetch limit of its own, so a worker can receive more messages
than it has slots. With quick handlers they start within milliseconds. If a message would wait for
longer than `MAX_WAIT`, its consumer is paused and the message is requeued. A paused queue is read
with `basic.get`, one message for each free slot, until it is empty or handlers are quick again.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from ..aio.async_channel import Channel
from ..aio.async_message import IncomingMessage
from ..exceptions import NotFound
from ..lifecycle.steps import TRANSPORT_ERRORS
from ..support.reply_texts import is_queue_unavailable
from .handlers import Handler
from .queues import HandlerQueues
from .sessions import Session, Sessions, Subscription, logger

MAX_WAIT = 0.5
"""Seconds for which a message may wait for a slot."""
MAX_WAIT_WITH_TTL = 0.05
"""The limit for a message such as an RPC request, which can expire only in its queue."""
CHECK_INTERVAL = 0.05
QUICK_WAIT, QUICK_FETCHES = 0.01, 20
"""A consumer resumes when this many fetches beyond its limit have waited less than this long."""
KEEPALIVE_INTERVAL = 5.0
"""Seconds between passive declarations of a paused queue, which a policy could otherwise expire."""
QUORUM_KEEPALIVE_ROUNDS = 10
"""A quorum queue counts only a fetch as use. That costs a delivery, so it is done less often."""


@dataclass(slots=True, eq=False)
class Job:
    """A delivered message, from its arrival until it is settled."""

    source: Source
    session: Session
    message: IncomingMessage
    received: float
    is_suspect: bool = False
    """Whether the message may have crashed a worker. No other job starts until that is checked."""
    is_parked: bool = False
    """Whether the job has given up its slot while the broker blocks its retry or reply."""

    @property
    def deadline(self) -> float:
        """The time after which the message should no longer wait for a slot."""
        return self.received + (MAX_WAIT_WITH_TTL if self.message.expiration else MAX_WAIT)


@dataclass(slots=True, eq=False)
class Fetch:
    """A paused queue's request for a slot."""

    source: Source
    granted: asyncio.Future[None]


class Scheduler:
    """Assigns slots in the order of arrival, within the worker's and each handler's limit."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, limit: int, start: Callable[[Job], object]
    ) -> None:
        self.loop, self.limit = loop, limit
        self.sources: list[Source] = []
        self.running: set[Job | Fetch] = set()
        """The holders of the slots."""
        self.suspect: Job | None = None
        """The running job that keeps other jobs from starting."""
        self.is_checking = False
        """Whether the suspect is only being checked, which takes a few round trips."""
        self.is_stopping = False
        self._start = start
        self._waiting: deque[Job | Fetch] = deque()
        self._last_start = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, claim: Job | Fetch, first: bool = False) -> None:
        """Queue a claim for a slot."""
        if first:
            self._waiting.appendleft(claim)
        else:
            self._waiting.append(claim)
        self.dispatch()

    def release(self, claim: Job | Fetch) -> None:
        """Free the slot of a claim, if it has one."""
        if claim in self.running:
            self.running.remove(claim)
            claim.source.running -= 1
            self.end_isolation(claim)

    def end_isolation(self, claim: Job | Fetch) -> None:
        """Let other jobs start beside this one."""
        if self.suspect is claim:
            self.suspect, self.is_checking = None, False
        self.dispatch()

    def withdraw(self, source: Source) -> list[Job]:
        """Remove the waiting jobs of a queue, and return them."""
        jobs = [each for each in self._waiting if each.source is source and isinstance(each, Job)]
        self._waiting = deque(
            each for each in self._waiting if each.source is not source or isinstance(each, Fetch)
        )
        return jobs

    def dispatch(self) -> None:
        """Assign the free slots."""
        if self.is_stopping:
            return
        if self.suspect is not None and self.suspect.message.channel.closed:  # it may never end
            self.suspect, self.is_checking = None, False
        waiting, index = self._waiting, 0
        while index < len(waiting) and len(self.running) < self.limit and self.suspect is None:
            claim = waiting[index]
            if claim.source.running < claim.source.limit:
                del waiting[index]
                self._grant(claim)
            else:
                index += 1
        if self._timer is None and (waiting or len(self.sources) > 1):
            self._timer = self.loop.call_later(CHECK_INTERVAL, self._check_waits)

    def _grant(self, claim: Job | Fetch) -> None:
        if claim.granted.cancelled() if isinstance(claim, Fetch) else claim.message.channel.closed:
            return
        self.running.add(claim)
        claim.source.running += 1
        self._last_start = self.loop.time()
        if isinstance(claim, Fetch):
            claim.granted.set_result(None)
            return
        if claim.is_suspect:
            self.suspect, self.is_checking = claim, True
        self._start(claim)

    def _check_waits(self) -> None:
        """Pause the consumers whose messages would not start soon, and repeat while any may."""
        self._timer, now = None, self.loop.time()
        deadlines = [(job.source, job.deadline) for job in self._waiting if isinstance(job, Job)]
        if len(self.sources) > 1 and (len(self.running) >= self.limit or self.suspect):
            consuming = (each for each in self.sources if not each.is_paused)
            deadlines += [(each, self._last_start + MAX_WAIT) for each in consuming]
        overdue = {each for each, deadline in deadlines if deadline <= now and not self.is_checking}
        for source in overdue:
            source.pause()
        if not self.is_stopping and any(each not in overdue for each, _ in deadlines):
            self._timer = self.loop.call_later(CHECK_INTERVAL, self._check_waits)


class Source:
    """A handler's consumer, which fetches single messages while it is paused."""

    def __init__(
        self,
        sessions: Sessions,
        handler: Handler,
        scheduler: Scheduler,
        admit: Callable[[Job], bool],
        requeue: Callable[[Job], object],
    ) -> None:
        self.handler, self.queues = handler, HandlerQueues(handler)
        self.limit = handler.concurrency or scheduler.limit
        self.running = 0
        self.subscription = Subscription(
            sessions, f"queue {handler.queue!r}", self.queues.declare, self._receive, self.limit,
            None if handler.definition is None else handler.definition.consumer_arguments,
            on_started=scheduler.dispatch, supervise=self._supervise, is_worker=True,
        )  # fmt: skip
        self._scheduler, self._admit, self._requeue = scheduler, admit, requeue
        self._paused = asyncio.Event()
        self._is_fetching = False

    @property
    def is_paused(self) -> bool:
        """Whether the consumer has been cancelled for now, or is about to be."""
        return self._paused.is_set()

    def pause(self) -> None:
        """Stop prefetching, and requeue the messages that are waiting for a slot."""
        if not self.subscription.is_connected:
            return
        if (obstacle := self.queues.pause_obstacle) is not None:
            self.queues.warn_once(
                f"messages from {self.handler.queue!r} may wait in this busy worker, so give that "
                f"queue a worker of its own. Its consumer cannot be paused, because {obstacle}"
            )
        elif self._is_fetching:
            self.requeue_waiting()
        else:
            self._paused.set()

    def requeue_waiting(self) -> None:
        """Requeue the messages that have not started. The consumer must be cancelled."""
        if self.queues.pause_obstacle is None:
            for job in self._scheduler.withdraw(self):
                self._requeue(job)

    def _receive(self, session: Session, message: IncomingMessage) -> None:
        job = Job(self, session, message, self._scheduler.loop.time())
        if self._admit(job):
            self._scheduler.submit(job, first=self._is_fetching)

    async def _supervise(self, session: Session, channel: Channel) -> None:
        try:
            while await self._paused.wait():
                await self.subscription.cancel()
                self.requeue_waiting()
                self._is_fetching = True
                await self._fetch_while_busy(session, channel)
                self._is_fetching = False
                self._paused.clear()
                await self.subscription.consume(session, channel)
                self._scheduler.dispatch()
        except TRANSPORT_ERRORS as error:
            logger.warning("cannot read from queue %r: %s", self.handler.queue, error)
            is_deleted = isinstance(error, NotFound) and not is_queue_unavailable(error)
            if is_deleted and not session.is_backend:
                logger.warning(
                    "queue %r and its messages were deleted while this busy worker had paused its "
                    "consumer. If an `expires` policy applies to it, allow at least a minute, or "
                    "use the queue argument x-expires instead",
                    self.handler.queue,
                )
        finally:
            self._is_fetching = False
            self._paused.clear()

    async def _fetch_while_busy(self, session: Session, channel: Channel) -> None:
        scheduler, loop, quick = self._scheduler, self._scheduler.loop, 0
        while quick < self.limit + QUICK_FETCHES:
            fetch, since = Fetch(self, loop.create_future()), loop.time()
            scheduler.submit(fetch)
            try:
                await self._keep_queue_alive(session, channel, fetch.granted)
                quick = quick + 1 if loop.time() - since < QUICK_WAIT else 0
                message = await channel.get(self.handler.queue)
                if message is None:
                    return
                self._receive(session, message)
            finally:
                fetch.granted.cancel()
                scheduler.release(fetch)

    async def _keep_queue_alive(
        self, session: Session, channel: Channel, until: asyncio.Future[None]
    ) -> None:
        queue, rounds = self.handler.queue, 0
        while not (await asyncio.wait([until], timeout=KEEPALIVE_INTERVAL))[0]:
            if session.is_backend and not channel.closed:  # backends have no policies
                continue
            rounds += 1
            may_fetch = self.queues.is_quorum and self.queues.may_publish
            if rounds % QUORUM_KEEPALIVE_ROUNDS or not may_fetch:
                await channel.declare_queue(queue, passive=True)
            elif (message := await channel.get(queue)) is not None:
                self._requeue(Job(self, session, message, self._scheduler.loop.time()))


def requeue(message: IncomingMessage) -> None:
    """Requeue a message with a nack, which RabbitMQ 4.3 does not count as a failed delivery."""
    with suppress(*TRANSPORT_ERRORS):
        if not (message.channel.closed or message.acknowledged):
            message.channel.nack(message._delivery.tag)
