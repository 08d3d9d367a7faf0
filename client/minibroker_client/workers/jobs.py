"""Takes each delivered message through its handler to its ack."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from typing import Any

from minibroker.common.worker_headers import DELIVERY_COUNT, EARLIER_DELIVERIES

from ..exceptions import AccessRefused, DoNotRetry, LeaseLost
from ..lifecycle.steps import TRANSPORT_ERRORS
from .crashes import BURST, PUBLISH_TIMEOUT, CrashCounter
from .execution import Executor
from .outcomes import REJECTIONS, Outcome, count, describe
from .scheduling import CHECK_INTERVAL, MAX_WAIT, MAX_WAIT_WITH_TTL, Job, Scheduler, Source, requeue
from .sessions import logger

REQUEUE_DELAY = 5.0
"""Seconds to hold a message that no queue accepts, to avoid a tight loop of redeliveries."""
MAX_PARKED = 1000
"""The number of finished jobs that may wait for a blocked broker without occupying a slot."""
MAX_PROTECTED_DELIVERIES = 100
"""The deliveries after which a queue's own dead-letter exchange may take a message."""
SUSPENDABLE = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR


class Jobs:
    """The tasks that handle a worker's messages, one for each message."""

    def __init__(self, loop: asyncio.AbstractEventLoop, limit: int, executor: Executor) -> None:
        self.scheduler = Scheduler(loop, limit, partial(self._start, self._run))
        self.crashes = CrashCounter(self.scheduler)
        self.tasks: set[asyncio.Task[None]] = set()
        self.context = copy_context()
        """The context variables that each job starts with, whichever job has freed its slot."""
        self.is_abandoned = False
        """Whether the stop timeout has expired, so that exceptions no longer count as failures."""
        self._loop, self._executor = loop, executor
        self._renewals: set[asyncio.Task[None]] = set()
        self._requeuing: set[Source] = set()
        """The queues whose handlers have called `message.requeue()`."""
        self._parked = self._started = 0

    def admit(self, job: Job) -> bool:
        """Return whether a new delivery is to be handled. Otherwise, a copy replaces it."""
        message = job.message
        headers = message._delivery.message.properties.headers
        if headers and "eta" in headers and headers["eta"] and "task" in headers:
            job.source.queues.warn_once(
                f"a Celery task in {job.source.handler.queue!r} has a countdown or eta, which a "
                "Worker ignores. Use RpcClient.send(delay=...) or a Celery worker to delay it"
            )
        if not (message.redelivered or (headers and count(message, EARLIER_DELIVERIES))):
            return True
        job.is_suspect = job.source.handler.max_crashes is not None
        return self._is_left_to_the_broker(job) or not self._renew_near_limit(job, by_choice=False)

    def requeue(self, job: Job) -> None:
        """Return a message that has not started to its queue."""
        if not self._renew_near_limit(job, by_choice=True):
            requeue(job.message)

    def _is_left_to_the_broker(self, job: Job) -> bool:
        """Return whether the application relies on its queue to end a loop of redeliveries."""
        return job.source.queues.has_dead_letter_exchange and (
            job.source in self._requeuing
            or not job.is_suspect
            or count(job.message, EARLIER_DELIVERIES) > MAX_PROTECTED_DELIVERIES
        )

    def _renew_near_limit(self, job: Job, by_choice: bool) -> bool:
        requeues = count(job.message, DELIVERY_COUNT) + by_choice
        if job.message.channel.closed or not job.source.queues.is_near_limit(requeues, by_choice):
            return False
        task = self._start(partial(self._renew, by_choice), job)
        self._renewals.add(task)
        task.add_done_callback(self._renewals.discard)
        return True

    async def _renew(self, by_choice: bool, job: Job) -> None:
        try:
            async with asyncio.timeout(None if job.session.is_backend else PUBLISH_TIMEOUT):
                await _outcome(job).renew(counts=not by_choice)
        except (*TRANSPORT_ERRORS, *REJECTIONS) as error:  # requeuing it might delete it
            job.source.queues.may_publish &= not isinstance(error, AccessRefused)
            job.source.queues.warn_once(
                f"cannot protect a message from the delivery limit of {job.source.handler.queue!r} "
                f"by copying it: {type(error).__name__}"
            )
            # With a new `Job`, the end of this task does not release its slot.
            self.scheduler.submit(replace(job, received=self._loop.time()), first=True)
        else:
            job.message.ack()

    def _start(self, work: Callable[[Job], Awaitable[None]], job: Job) -> asyncio.Task[None]:
        # An eager task factory would run the job inside the scheduler.
        task = asyncio.Task(self._guard(work, job), loop=self._loop, context=self.context.copy())
        self.tasks.add(task)
        return task

    async def _guard(self, work: Callable[[Job], Awaitable[None]], job: Job) -> None:
        task = asyncio.current_task()
        try:
            await work(job)
        except Exception as error:  # noqa: BLE001 -- the message must not stay unacked
            description = describe(job.message, job.source.handler.queue)
            logger.warning("%s will be redelivered: %s", description, str(error))
            self._loop.call_later(REQUEUE_DELAY, requeue, job.message)
        except BaseException:  # unless this is a stop, the event loop is being torn down
            self.crashes.end(job, crashed=not self.is_abandoned)
            raise
        finally:
            if job.is_suspect:
                self.crashes.end(job)
            self.tasks.discard(task)
            self.scheduler.release(job)

    async def _run(self, job: Job) -> None:
        message, crash = job.message, None
        if job.is_suspect:
            crash = await self.crashes.begin(job)
            if self._renewals:  # another crash would bring those messages closer to the limit
                await asyncio.wait(self._renewals, timeout=PUBLISH_TIMEOUT)
        if self.scheduler.is_stopping or message.channel.closed:
            return
        self._started += 1
        if job.is_suspect or self._started <= BURST:  # in a crash loop, the culprit comes early
            job.session.store_deliveries()
        if message.expiration and self._has_expired(job):
            requeue(message)  # the broker drops or dead-letters it
        else:
            await self._process(job, crash)

    def _has_expired(self, job: Job) -> bool:
        ttl, waited = str(job.message.expiration), self._loop.time() - job.received
        return ttl.isdecimal() and waited > max(int(ttl) / 1000, MAX_WAIT_WITH_TTL)

    async def _process(self, job: Job, crash: BaseException | None) -> None:
        """Run the handler, publish the outcome and ack. Tracing wraps this in a span."""
        message = job.message
        if crash is not None:
            await self._publish(job, _outcome(job).dead_letter(crash))
        else:
            try:
                result = await self._executor.call(job.source.handler, message)
            except BaseException as error:  # includes `sys.exit` and awaiting a cancelled task
                if self.is_abandoned or _interrupts_the_worker(error):
                    raise
                await self._fail(job, error)
            else:
                _check_lease(job)
                if message.reply_to:
                    await self._reply(job, result)
        if not message.acknowledged:
            message.ack()
        elif message._state == "REQUEUED":
            self._requeuing.add(job.source)

    async def _fail(self, job: Job, error: BaseException) -> None:
        try:
            _check_lease(job)
            if job.message._state == "REQUEUED":  # a retry would duplicate it
                description = describe(job.message, job.source.handler.queue)
                logger.warning(
                    "the handler requeued %s and then failed", description, exc_info=error
                )
            else:
                await self._publish(job, _outcome(job).fail(error))
        finally:
            _free_locals(error)

    async def _reply(self, job: Job, result: Any) -> None:
        state = job.message._state
        if state == "REJECTED" and result is None:
            rejection = DoNotRetry("the handler rejected the request")
            await self._publish(job, _outcome(job).reply_with(rejection))
        elif state != "REQUEUED":  # otherwise, a later attempt replies
            await self._publish(job, _outcome(job).succeed(result))

    async def _publish(self, job: Job, publishing: Awaitable[None]) -> None:
        """Await a publish. If the broker blocks it, let other jobs drain the queue meanwhile."""
        timer = self._loop.call_later(CHECK_INTERVAL if self._parked else MAX_WAIT, self._park, job)
        try:
            await publishing
        finally:
            timer.cancel()
            self._parked -= job.is_parked

    def _park(self, job: Job) -> None:
        if self._parked < MAX_PARKED and not job.session.is_backend:
            self._parked += 1
            job.is_parked = True
            self.scheduler.release(job)
            job.source.pause()  # the unacked message still counts toward the prefetch limit


def _outcome(job: Job) -> Outcome:
    return Outcome(job.session, job.source.queues, job.message)


def _check_lease(job: Job) -> None:
    if job.message.channel.closed:
        raise LeaseLost("its channel was closed while the handler was running")


def _interrupts_the_worker(error: BaseException) -> bool:
    # Before Python 3.13, a failed `TaskGroup` can leave `cancelling()` above 0.
    if isinstance(error, asyncio.CancelledError):
        task = asyncio.current_task()
        return task is not None and task.cancelling() > 0
    return isinstance(error, KeyboardInterrupt | GeneratorExit)


def _free_locals(error: BaseException) -> None:
    """Free the variables of a failed attempt, even if a cycle or a log record retains the error."""
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        if (each := pending.pop()) is not None and id(each) not in seen:
            seen.add(id(each))
            pending += (each.__cause__, each.__context__)
            pending += each.exceptions if isinstance(each, BaseExceptionGroup) else ()
            for frame, _ in traceback.walk_tb(each.__traceback__):
                # Clearing the frame of a suspended coroutine would close it, and tasks that await
                # the same future share its exception.
                if not frame.f_code.co_flags & SUSPENDABLE:
                    with suppress(RuntimeError):  # it is still executing
                        frame.clear()
