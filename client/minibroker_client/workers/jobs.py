"""Takes each delivered message through its handler to its ack, as `policy` decides."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from dataclasses import replace
from functools import partial

from minibroker.common.worker_headers import EARLIER_DELIVERIES

from ..exceptions import AccessRefused, DoNotRetry, LeaseLost, WorkerCrashed
from ..lifecycle.steps import TRANSPORT_ERRORS
from .common import GRACE, POLL_INTERVAL, RETRY_INTERVAL, logger
from .execution import Executor, Success
from .failures import Failure
from .outcomes import REJECTIONS, Outcome
from .pipeline import Pipeline
from .policy import Action, Failed, Redelivered, Released
from .scheduling import Job, Scheduler, requeue
from .signals import running_workers

MAX_PARKED = 1000
"""The number of finished jobs that may wait for a blocked broker without occupying a slot."""
EARLY_STARTS = 100
"""The number of starts that an in-process broker stores at once, in case of a crash loop."""


class Jobs:
    """The tasks that handle a worker's messages, one for each message."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, limit: int, max_wait: float, executor: Executor
    ) -> None:
        self.scheduler = Scheduler(loop, limit, max_wait, partial(self._start, self._run))
        self.pipeline = Pipeline(self.scheduler)
        self.tasks: set[asyncio.Task[None]] = set()
        self.context = copy_context()
        """The context variables that each job starts with, whichever job has freed its slot."""
        self.is_abandoned = False
        """Whether the stop timeout has expired, so that exceptions no longer count as failures."""
        self._loop, self._limit, self.executor = loop, limit, executor
        self._renewals: set[asyncio.Task[None]] = set()
        self._parked: set[Job] = set()
        self._started = 0

    def admit(self, job: Job, first: bool) -> None:
        """Queue a new delivery for a slot, unless it is too close to its queue's delivery limit."""
        headers = job.message._delivery.message.properties.headers
        if headers and "eta" in headers and headers["eta"] and "task" in headers:
            job.source.queues.warn_once(
                f"a Celery task in {job.source.handler.queue!r} has a countdown or eta, which a "
                "Worker ignores. Use RpcClient.send(delay=...) or a Celery worker to delay it"
            )
        if job.message.redelivered or (headers and EARLIER_DELIVERIES in headers):
            job.is_redelivery = True
            if (action := job.decide(Redelivered())) is not Action.RUN:
                self._replace(job, action, job.history.requeues + 1)
                return
        self._submit(job, first)

    def hand_back(self, job: Job) -> None:
        """Return a message that has not started to its queue."""
        job.source.crashes.end(job, crashed=True)  # a suspect keeps its evidence
        if job.decide(Released()) is Action.RENEW and not job.message.channel.closed:
            self._replace(job, Action.RENEW, 0)
        else:
            requeue(job.message)

    def _submit(self, job: Job, first: bool) -> None:
        self.scheduler.submit(job, first)
        if job not in self.scheduler.running:
            job.source.hold(job)

    def _replace(self, job: Job, action: Action, deliveries: int) -> None:
        task = self._start(partial(self._renew, action, deliveries), job)
        self._renewals.add(task)
        task.add_done_callback(self._renewals.discard)

    async def _renew(self, action: Action, deliveries: int, job: Job) -> None:
        deliveries += job.history.earlier_deliveries
        try:
            async with asyncio.timeout(job.session.dialect.publish_timeout):
                if action is Action.DEAD_LETTER:
                    reason = DoNotRetry(f"the message was delivered {deliveries} times")
                    await Outcome(job).dead_letter(Failure.of(reason))
                else:
                    await Outcome(job).renew(deliveries)
        except (*TRANSPORT_ERRORS, *REJECTIONS) as error:  # requeuing it might delete it
            job.source.queues.may_publish &= not isinstance(error, AccessRefused)
            job.source.queues.warn_once(
                f"cannot protect a message from the delivery limit of {job.source.handler.queue!r} "
                f"by copying it: {type(error).__name__}"
            )
            # With a new `Job`, the end of this task does not release its slot.
            self._submit(replace(job, received=self._loop.time()), first=True)
        else:
            job.message.ack()

    def _start(self, work: Callable[[Job], Awaitable[None]], job: Job) -> asyncio.Task[None]:
        # An eager task factory would run the job inside the scheduler.
        task = asyncio.Task(self._guard(work, job), loop=self._loop, context=self.context.copy())
        self.tasks.add(task)
        return task

    async def _guard(self, work: Callable[[Job], Awaitable[None]], job: Job) -> None:
        task, was_suspect = asyncio.current_task(), job.crashed
        try:
            await work(job)
        except Exception as error:  # noqa: BLE001 -- the message must not stay unacked
            logger.warning("%s will be redelivered: %s", str(job), str(error))
            self._loop.call_later(RETRY_INTERVAL, requeue, job.message)
        except BaseException:  # unless this is a stop, the event loop is being torn down
            job.source.crashes.end(job, crashed=True)
            raise
        finally:
            self.tasks.discard(task)
            if job.crashed is was_suspect:
                job.source.crashes.end(job)
                self.scheduler.release(job)
            else:
                self._submit(job, first=True)

    async def _run(self, job: Job) -> None:
        message, crash = job.message, None
        if job.is_redelivery and job.source.handler.max_crashes is not None:
            action = await self._count_crashes(job)
            if action is Action.RUN_ALONE:
                return
            if action is Action.DEAD_LETTER:
                crash = _crash_of(job)
        if self.scheduler.is_stopping or message.channel.closed:
            return
        self._started += 1
        if job.is_redelivery or self._started <= EARLY_STARTS:
            job.session.dialect.store_deliveries()
        if message.expiration and self._has_expired(job):
            requeue(message)  # the broker drops or dead-letters it
        elif not message.channel._directory_id:
            await self._process(job, crash)
        else:
            with job.handling() as handling:
                await self._process(job, crash)
            self.pipeline.on_finished(job, handling)

    async def _count_crashes(self, job: Job) -> Action:
        """Record the start of a redelivered job, unless there is evidence of an earlier crash."""
        records, stays_alone = job.source.crashes, self._limit == 1 == len(running_workers())
        if job.crashed is not None:
            await records.record(job, job.crashed.count + 1, self.scheduler.is_alone(job))
        elif crashed := await records.check(job, stays_alone):
            if (action := job.decide(crashed)) is Action.RUN_ALONE:
                logger.warning(
                    "%s may have crashed a worker or lost its lease, so it runs alone", str(job)
                )
                job.crashed = crashed
            return action
        if self._renewals:  # another crash would bring those messages closer to the limit
            await asyncio.wait(self._renewals, timeout=GRACE)
        return Action.RUN

    def _has_expired(self, job: Job) -> bool:
        ttl, waited = str(job.message.expiration), self._loop.time() - job.received
        return ttl.isdecimal() and waited > max(int(ttl) / 1000, POLL_INTERVAL)

    async def _process(self, job: Job, crash: Failure | None) -> None:
        """Run the handler, publish the outcome and ack. Tracing wraps this in a span."""
        message = job.message
        result = crash or await self.executor.run(job.source.handler, message)
        if isinstance(result, Failure):
            try:
                await self._fail(job, result)
            finally:
                result.free_locals()
        else:
            _check_lease(job)
            if message.reply_to:
                await self._reply(job, result)
        if not message.acknowledged:
            message.ack()
        elif message._state == "REQUEUED":
            job.source.queues.rules.handler_requeues = True

    async def _fail(self, job: Job, failure: Failure) -> None:
        if self.is_abandoned:
            raise asyncio.CancelledError
        _check_lease(job)
        if job.message._state == "REQUEUED":  # a retry would duplicate it
            logger.warning(
                "the handler requeued %s and then failed", str(job), exc_info=failure.for_logging
            )
            return
        outcome = Outcome(job)
        publish = {
            Action.REPLY_WITH_ERROR: outcome.reply_with,
            Action.RETRY: outcome.retry,
            Action.DEAD_LETTER: outcome.dead_letter,
        }[job.decide(Failed(failure.is_permanent, bool(failure.expected_as)))]
        await self._publish(job, publish(failure))

    async def _reply(self, job: Job, result: Success) -> None:
        state = job.message._state
        if state == "REJECTED" and result.value is None:
            rejection = Failure.of(DoNotRetry("the handler rejected the request"))
            await self._publish(job, Outcome(job).reply_with(rejection))
        elif state != "REQUEUED":  # otherwise, a later attempt replies
            await self._publish(job, Outcome(job).succeed(result.value))

    async def _publish(self, job: Job, publishing: Awaitable[None]) -> None:
        """Await a publish. If the broker blocks it, let other jobs drain the queue meanwhile."""
        timer: asyncio.TimerHandle

        def park_if_blocked() -> None:
            nonlocal timer
            if job.session.blocked is not None and len(self._parked) < MAX_PARKED:
                self._parked.add(job)
                self.scheduler.release(job)
                job.source.exceed_prefetch()
            else:
                timer = self._loop.call_later(POLL_INTERVAL, park_if_blocked)

        timer = self._loop.call_later(POLL_INTERVAL, park_if_blocked)
        try:
            await publishing
        finally:
            timer.cancel()
            self._parked.discard(job)


def _crash_of(job: Job) -> Failure:
    failure = Failure.of(
        WorkerCrashed(
            "the worker died or lost its lease while it was handling this message, "
            f"and max_crashes={job.source.handler.max_crashes} is reached"
        )
    )
    failure.is_permanent = True
    return failure


def _check_lease(job: Job) -> None:
    if job.message.channel.closed:
        raise LeaseLost("its channel was closed while the handler was running")
