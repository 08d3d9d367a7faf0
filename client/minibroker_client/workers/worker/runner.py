"""Takes each delivered message through its handler to its ack, as `policy` decides."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from typing import Protocol

from minibroker.common.publish_roles import COPY
from minibroker.jobs.headers import EARLIER_DELIVERIES, ORIGINAL_QUEUE, SCHEDULE_DUE

from ...dead_lettering.copies import REJECTIONS
from ...exceptions import AccessRefused, DoNotRetry, LeaseLost, MessageNacked, WorkerCrashed
from ...lifecycle import trace_hooks
from ...lifecycle.reconnect import TEMPORARY_ERRORS
from ...transport.steps import TRANSPORT_ERRORS
from ..common import GRACE, POLL_INTERVAL, RETRY_INTERVAL, logger
from ..execution.executor import Executor
from ..execution.results import Result, Success
from ..handlers.failures import STOP_LAG, Failure, ends_the_program
from ..handlers.handler import Handler
from ..jobs.batches import Batch
from ..jobs.crashes import CrashRecords
from ..jobs.job import Job, requeue
from ..jobs.outcomes import Outcome, awaits_eta
from ..jobs.policy import Action, Failed, Redelivered, Released
from ..jobs.tracking import Tracking
from ..sessions.session import Session, Sessions
from ..stopping.causes import Stop, has_job_ended_the_loop
from ..stopping.signals import running_workers
from .pipeline import Pipeline, Step
from .slots import Limits, Scheduler, SharedPrefetch

MAX_PARKED = 1000
"""The number of finished jobs that may wait for a blocked broker without occupying a slot."""
EARLY_STARTS = 100
"""The number of starts that an in-process broker stores at once, in case of a crash loop."""


class JobSource(Protocol):
    """The receiver of a queue's messages, which `sources.Source` implements."""

    handler: Handler
    prefetch: int
    crashes: CrashRecords
    tracking: Tracking | None

    def hold(self, job: Job) -> None:
        """Limit the wait of a job that has no slot."""

    def exceed_prefetch(self) -> None:
        """Fetch further messages, because finished jobs are using up the prefetch limit."""


class JobRunner:
    """The tasks that handle a worker's messages, one for each message."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        limits: Limits,
        executor: Executor,
        sessions: Sessions,
    ) -> None:
        self.scheduler = Scheduler(loop, limits, partial(self._start, self._run), self._start_batch)
        self.pipeline, self.prefetch = Pipeline(self.scheduler), SharedPrefetch(self.scheduler)
        self.scheduler.holds_back = self.pipeline.holds_back
        self.stop = Stop()
        self.tasks: set[asyncio.Task[None]] = set()
        self.reporters: set[asyncio.Task[None]] = set()
        """The tasks that report progress, which continue while a stop waits for the handlers."""
        self.context = copy_context()
        """The context variables that each job starts with, whichever job has freed its slot."""
        self._loop, self._sessions, self.executor = loop, sessions, executor
        self._sources: dict[Handler, JobSource] = {}
        self._renewals: set[asyncio.Task[None]] = set()
        self._started = 0

    def add_source(self, source: JobSource) -> None:
        """Register a queue, before the worker starts."""
        self._sources[source.handler] = source
        self.pipeline.steps[source.handler.queue] = Step(source.handler)
        self.prefetch.consumer_limits += source.prefetch
        self.prefetch.has_batches |= bool(source.handler.batch)

    async def close(self) -> None:
        """End the background tasks, after the last job."""
        tasks = [*self.reporters, *self.scheduler.filling.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def admit(self, job: Job) -> None:
        """Queue a new delivery for a slot, unless it is too close to its queue's delivery limit."""
        headers = job.delivery.message.properties.headers
        if headers:
            if "eta" in headers and awaits_eta(headers):
                self._start(self._postpone, job)
                return
            if SCHEDULE_DUE in headers and job.is_scheduled and not job.handler.schedule:
                from ..jobs.schedules import leave_to_other_workers  # noqa: PLC0415 -- slow to import

                self._start(leave_to_other_workers, job)
                return
            if ORIGINAL_QUEUE in headers and job.handler.pass_message:
                job.restore_address()
        if job.message.redelivered or (headers and EARLIER_DELIVERIES in headers):
            job.is_redelivery = True
            if (action := job.decide(Redelivered())) is not Action.RUN:
                self._replace(job, action, job.history.requeues + 1)
                return
        self._submit(job, first=job.is_fetched)

    def hand_back(self, job: Job) -> None:
        """Return a message to its queue, without counting an attempt."""
        self._sources[job.handler].crashes.end(job, crashed=True)  # a suspect keeps its evidence
        if job.decide(Released()) is Action.RENEW and not job.message.channel.closed:
            self._replace(job, Action.RENEW, 0)
        else:
            requeue(job.message)

    def _submit(self, job: Job, first: bool) -> None:
        self.scheduler.submit(job, first)
        if job not in self.scheduler.running:
            self._sources[job.handler].hold(job)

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
            job.queues.may_publish &= not isinstance(error, AccessRefused)
            job.queues.warn_once(
                f"cannot protect a message from the delivery limit of {job.handler.queue!r} "
                f"by copying it: {type(error).__name__}"
            )
            # With a new `Job`, the end of this task does not release its slot.
            self._submit(replace(job, received=self._loop.time()), first=True)
        else:
            job.message.ack()

    async def _postpone(self, job: Job) -> None:
        await Outcome(job).postpone()
        job.message.ack()

    def _start_batch(self, batch: Batch) -> None:
        task = asyncio.Task(batch.run(self.executor), loop=self._loop, context=self.context.copy())
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        task.add_done_callback(lambda _: self.scheduler.release(batch))

    def _start(self, work: Callable[[Job], Awaitable[None]], job: Job) -> asyncio.Task[None]:
        # An eager task factory would run the job inside the scheduler.
        task = asyncio.Task(self._guard(work, job), loop=self._loop, context=self.context.copy())
        self.tasks.add(task)
        return task

    async def _guard(self, work: Callable[[Job], Awaitable[None]], job: Job) -> None:  # noqa: C901 -- a helper would cost each job a call
        task, was_suspect, is_cancelled = asyncio.current_task(), job.crashed, False
        crashes = self._sources[job.handler].crashes
        try:
            try:
                await work(job)
            except GeneratorExit as error:
                if asyncio.current_task(self._loop) is not task:  # the task is being destroyed
                    raise
                await self._process_traced(job, job.handler.errors.describe(error))
        except asyncio.CancelledError:  # a stop, or the end of the event loop
            is_cancelled = True
            if job.message._state == "ACK":
                logger.warning("%s was interrupted after its ack, so it is not requeued", str(job))
            self._requeue_later(job)
        except BaseException as error:
            if not isinstance(error, Exception):  # `max_crashes` limits the repetitions
                crashes.end(job, crashed=True)
            if asyncio.current_task(self._loop) is not task:
                raise
            self._requeue_later(job)  # it must not stay unacked, even if the loop is resumed
            if ends_the_program(error):
                raise
            fate = "is already settled" if job.message.acknowledged else "will be redelivered"
            logger.warning("%s %s: %s", str(job), fate, Failure.of(error).text or type(error))
        finally:
            self.tasks.discard(task)
            if job.batch is not None:
                job.batch.leave()
                job.batch = None
            if job.crashed is was_suspect:
                crashes.end(job, crashed=is_cancelled and has_job_ended_the_loop())
                self.scheduler.release(job)
            else:
                self._submit(job, first=True)

    def _requeue_later(self, job: Job) -> None:
        if not (self.stop.is_abandoned or job.message.channel.closed):
            self.scheduler.park(job)
            # A full backend rejects the outcomes of failed jobs until other jobs have made room.
            if job.session.dialect.has_leases and len(self.scheduler.parked) < MAX_PARKED:
                self._sources[job.handler].exceed_prefetch()
            self._loop.call_later(RETRY_INTERVAL, self.scheduler.unpark, job)
            self._loop.call_later(RETRY_INTERVAL, requeue, job.message)

    async def _run(self, job: Job) -> None:
        message, crash = job.message, None
        if job.is_redelivery and job.handler.max_crashes is not None:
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
        process = self._process if trace_hooks.tracer is None else self._process_traced
        if (message.expiration or job.was_held) and self._has_expired(job):
            requeue(message)  # the broker drops or dead-letters it
        elif not message.channel._directory_id:
            await process(job, crash)
        else:
            with job.handling() as handling:
                await process(job, crash)
            self.pipeline.on_finished(job, handling)

    async def _count_crashes(self, job: Job) -> Action:
        """Record the start of a redelivered job, unless there is evidence of an earlier crash."""
        records = self._sources[job.handler].crashes
        stays_alone = self.scheduler.limits.concurrency == 1 == len(running_workers())
        stays_alone &= job.batch is None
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
        return self._loop.time() - job.received > max(job.ttl, POLL_INTERVAL)

    async def _process_traced(self, job: Job, crash: Failure | None) -> None:
        tracer = trace_hooks.tracer
        with tracer.processing(job.message, job.handler.queue) if tracer else nullcontext():
            await self._process(job, crash)

    async def _process(self, job: Job, crash: Failure | None) -> None:
        """Run the handler, publish the outcome and ack."""
        message, started = job.message, self._loop.time()
        result: Result | None
        if job.runs is None and not job.handler.batch:
            result = crash or await self.executor.run(job.handler, message)
        else:
            result = crash or await self._call(job)
        if isinstance(result, Failure):
            if not await self._handle_failure(job, result, started):
                return
        elif result is not None:
            _check_lease(job)
            if message.reply_to or job.handler.keep:
                await self._succeed(job, result)
        if job.handler.schedule is not None:
            await self._continue_schedule(job)
        try:
            if self.prefetch.is_outdated:
                await self.prefetch.update()
        finally:
            if not message.acknowledged:
                message.ack()
            elif message._state == "REQUEUED":
                job.queues.rules.handler_requeues = True

    async def _call(self, job: Job) -> Result | None:
        """Run a handler that has `batch`, `keep` or `schedule`. Return `None` for no outcome."""
        handler, tracking = job.handler, self._sources[job.handler].tracking
        if handler.batch:
            call, can_interrupt = partial(self._join_batch, job), False
        else:
            call = partial(self.executor.run, handler, job.message)
            can_interrupt = self.executor.can_interrupt(handler)
        return await (call() if tracking is None else tracking.watch(job, call, can_interrupt))

    async def _join_batch(self, job: Job) -> Result:
        batch, job.batch = job.batch, None
        if batch is None:  # a suspect runs alone
            self._start_batch(batch := Batch(job.handler, 1))
        return await batch.join(job.message)

    async def _continue_schedule(self, job: Job) -> None:
        tracking = self._sources[job.handler].tracking
        is_over = job.is_scheduled and not (job.is_replaced or job.message._state == "REQUEUED")
        if is_over and tracking is not None and tracking.schedule is not None:
            with job.handling(COPY):  # the next run may be the one that frees the disk
                await self._publish(job, tracking.schedule.send_successor(job))

    async def _handle_failure(self, job: Job, failure: Failure, started: float) -> bool:
        """Publish the outcome of a failed attempt, or requeue the job and return `False`."""
        if trace_hooks.tracer is not None and not (failure.expected_as and job.message.reply_to):
            trace_hooks.tracer.on_failure(failure.for_logging)
        try:
            if await self._is_interrupted(job, failure, started):
                await self._requeue_interrupted(job, failure)
                return False
            await self._fail(job, failure)
            return True
        finally:
            failure.free_locals()

    async def _is_interrupted(self, job: Job, failure: Failure, started: float) -> bool:
        """Return whether a stop may have caused a failure, and the job can be requeued instead."""
        is_deliberate = failure.is_permanent or (failure.expected_as and job.message.reply_to)
        if is_deliberate or job.message.acknowledged or not job.queues.keeps_requeued:
            return False
        if self.stop.is_abandoned:
            return False
        if job.message.reply_to or (failure.stop_lag or 0) <= STOP_LAG:
            return await self.stop.may_have_caused(failure, started, limit=STOP_LAG)
        # Only a job without a caller waits longer, and it does so without a slot.
        timer = self._loop.call_later(STOP_LAG, self._park, job)
        try:
            return await self.stop.may_have_caused(failure, started)
        finally:
            timer.cancel()
            self.scheduler.unpark(job)

    def _park(self, job: Job) -> None:
        """Let the next job have the slot of one that has run, but cannot be settled yet."""
        self.scheduler.park(job)
        self._sources[job.handler].exceed_prefetch()

    async def _requeue_interrupted(self, job: Job, failure: Failure) -> None:
        logger.warning(
            "%s failed during a stop, so it is requeued: %s %r", str(job), failure.name,
            failure.text,
        )  # fmt: skip
        self._sources[job.handler].crashes.end(job)
        await self.stop.before_requeue()
        self.hand_back(job)

    async def _fail(self, job: Job, failure: Failure) -> None:
        if self.stop.is_abandoned:
            raise asyncio.CancelledError
        if job.message._state == "REQUEUED":  # a retry would duplicate it
            logger.warning(
                "the handler requeued %s and then failed", str(job), exc_info=failure.for_logging
            )
        elif job.message.acknowledged:  # no redelivery replaces the outcome after an outage
            publish = partial(self._publish_failure, job, failure)
            await self._sessions.retry(publish, (*TEMPORARY_ERRORS, MessageNacked), lambda *_: None)
        else:
            _check_lease(job)
            await self._publish_failure(job, failure, job.session)

    async def _publish_failure(self, job: Job, failure: Failure, session: Session) -> None:
        job.session = session
        outcome = Outcome(job)
        publish = {
            Action.REPLY_WITH_ERROR: outcome.reply_with,
            Action.RETRY: outcome.retry,
            Action.DEAD_LETTER: outcome.dead_letter,
        }[job.decide(Failed(failure.is_permanent, bool(failure.expected_as)))]
        await self._publish(job, publish(failure))

    async def _succeed(self, job: Job, result: Success) -> None:
        state = job.message._state
        if job.handler.keep and not job.message.reply_to:
            # The broker acks the job with its result, so the next one need not await the confirm.
            if self.prefetch.is_outdated:
                await self.prefetch.update()
            self.scheduler.release(job)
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
            if job.session.blocked is not None and len(self.scheduler.parked) < MAX_PARKED:
                self._park(job)
            else:
                timer = self._loop.call_later(POLL_INTERVAL, park_if_blocked)

        timer = self._loop.call_later(POLL_INTERVAL, park_if_blocked)
        try:
            await publishing
        finally:
            timer.cancel()
            self.scheduler.unpark(job)


def _crash_of(job: Job) -> Failure:
    failure = Failure.of(
        WorkerCrashed(
            "the worker died or lost its lease while it was handling this message, "
            f"and max_crashes={job.handler.max_crashes} is reached"
        )
    )
    failure.is_permanent = True
    return failure


def _check_lease(job: Job) -> None:
    if job.message.channel.closed:
        raise LeaseLost("its channel was closed while the handler was running")
