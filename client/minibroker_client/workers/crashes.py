"""Counts how often a message has killed its worker or lost its lease.

Brokers do not say why a message is redelivered. Before a redelivered message runs, the worker
therefore publishes a small record to `<queue>.crashes`, and fetches it on the message's own
channel. Any orderly end of the run acks the record. Otherwise it is requeued together with the
message, and the next worker finds it. The message itself keeps its position and its properties.
"""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import suppress
from hashlib import blake2b
from uuid import uuid4

from minibroker.common.worker_headers import CRASH_COUNT, EXCEPTION_TYPE, ORIGINAL_KEY

from ..aio.async_message import IncomingMessage
from ..exceptions import AccessRefused, WorkerCrashed
from ..lifecycle.steps import TRANSPORT_ERRORS
from .declarations import QUEUE_TYPE, ensure_queue
from .outcomes import application_headers, describe
from .scheduling import CHECK_INTERVAL, Job, Scheduler, Source, requeue
from .sessions import logger

MAX_RECORDS = 32
"""The number of records that a worker holds at once. Finding a record takes a scan of the queue."""
MAX_SCANNED = 500
BURST, RATE = 100, 1.0
"""Limits on the number of checks, at once and per second.

After a restart, RabbitMQ marks whole queues as redelivered. A message that crashes workers is at
the front of its queue, so the next new worker checks it.
"""
RECORD_LIFETIME = 7 * 24 * 3600
PUBLISH_TIMEOUT, PAUSE_AFTER_ERROR = 3.0, 30.0
FETCH_ATTEMPTS = 3
ISOLATION_TIMEOUT = 60.0
"""Seconds to wait for other handlers to finish before a suspect runs beside them."""
_isolation = threading.Lock()
"""Held while a suspect runs alone, because it can kill the process's other workers too."""


class CrashCounter:
    """The crash records of a worker's running jobs."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._records: dict[Job, IncomingMessage] = {}
        self._unavailable_until: dict[Source, float] = {}
        self._budget, self._budget_time = float(BURST), scheduler.loop.time()
        self._isolated: Job | None = None

    async def begin(self, job: Job) -> WorkerCrashed | None:
        """Record the start of a redelivered job, or return the reason to dead-letter it."""
        limit, is_isolated = job.source.handler.max_crashes, False
        try:
            if limit is not None and self._may_check(job):
                fingerprint = _fingerprint(job.message)
                crashes = await self._read(job, fingerprint)
                if crashes >= limit:
                    return WorkerCrashed(
                        "the worker died or lost its lease while it was handling this message, "
                        f"and max_crashes={limit} is reached"
                    )
                if is_isolated := crashes > 0 or limit == 1:
                    await self._isolate(job)
                await self._write(job, fingerprint, crashes + 1)
        except TRANSPORT_ERRORS as error:
            self._on_error(job, error)
        if not is_isolated:
            self._scheduler.end_isolation(job)
        return None

    def end(self, job: Job, crashed: bool = False) -> None:
        """Delete the record of a job, unless the job has crashed or has lost its channel."""
        if self._isolated is job:
            self._isolated = None
            _isolation.release()
        record = self._records.pop(job, None)
        if record is not None and not (crashed or record.channel.closed):
            with suppress(*TRANSPORT_ERRORS):
                record.ack()

    def close(self) -> None:
        """Delete the records of the jobs that an orderly stop abandons."""
        for job in [*self._records, *filter(None, [self._isolated])]:
            self.end(job)

    def _may_check(self, job: Job) -> bool:
        now = self._scheduler.loop.time()
        self._budget = min(self._budget + (now - self._budget_time) * RATE, BURST)
        self._budget_time = now
        if self._budget < 1 or now < self._unavailable_until.get(job.source, now):
            return False
        if sum(not each.channel.closed for each in self._records.values()) >= MAX_RECORDS:
            return False
        self._budget -= 1
        return True

    def _on_error(self, job: Job, error: BaseException) -> None:
        if job.session.connection.connected:
            pause = float("inf") if isinstance(error, AccessRefused) else PAUSE_AFTER_ERROR
            self._unavailable_until[job.source] = self._scheduler.loop.time() + pause
            logger.warning(
                "max_crashes has no effect while queue %r cannot be used: %r", _queue(job), error
            )

    async def _isolate(self, job: Job) -> None:
        """Wait until the job is the only one, so that the next crash can be blamed on it."""
        description = describe(job.message, job.source.handler.queue)
        logger.warning("%s may have crashed a worker, so it runs alone", description)
        scheduler = self._scheduler
        scheduler.is_checking = False
        deadline = scheduler.loop.time() + ISOLATION_TIMEOUT
        while scheduler.loop.time() < deadline:
            if scheduler.is_stopping or job.message.channel.closed:
                return
            others = (each for each in scheduler.running - {job} if isinstance(each, Job))
            is_alone = all(each.message.channel.closed for each in others)
            if is_alone and (self._isolated is not None or _isolation.acquire(blocking=False)):
                self._isolated = job
                return
            await asyncio.sleep(CHECK_INTERVAL)

    async def _read(self, job: Job, fingerprint: str) -> int:
        if await job.session.publisher() is job.session:  # an alarm would block its acks
            raise ConnectionRefusedError("publishing to it requires a second connection")
        # Scans would use up the delivery limit of a quorum queue.
        await ensure_queue(job.session, _queue(job), {QUEUE_TYPE: "classic"})
        record = await _scan(job, fingerprint, None)
        if record is None:
            return 0
        self._records[job] = record
        was_outage = int(record.body) <= job.source.subscription.sessions.last_outage
        return int(record.headers[CRASH_COUNT]) - was_outage

    async def _write(self, job: Job, fingerprint: str, crashes: int) -> None:
        headers = {
            CRASH_COUNT: crashes,
            # With these two, a full data directory admits the record as it admits a retry.
            ORIGINAL_KEY: job.source.handler.queue,
            EXCEPTION_TYPE: WorkerCrashed.__name__,
        }
        for _ in range(FETCH_ATTEMPTS):
            record_id = uuid4().hex
            async with asyncio.timeout(None if job.session.is_backend else PUBLISH_TIMEOUT):
                await job.session.send(
                    _queue(job), str(int(time.time())), headers=headers, delivery_mode=2,
                    message_id=record_id, correlation_id=fingerprint, mandatory=True,
                )  # fmt: skip
            if (record := await _scan(job, None, record_id)) is not None:
                if job in self._records:
                    self._records[job].ack()
                self._records[job] = record
                break
        # The handler may kill the process at once, so wait until the broker has all acks.
        await job.message.channel.qos(job.source.limit)


def _queue(job: Job) -> str:
    return f"{job.source.handler.queue}.crashes"


def _fingerprint(message: IncomingMessage) -> str:
    """Identify a message, which need not have an ID. Equal messages each get their own record."""
    headers = sorted(application_headers(message.headers).items())
    fields = message.message_id, message.correlation_id, message.original_routing_key, headers
    digest = blake2b(ascii(fields).encode(), digest_size=16)
    digest.update(message._delivery.message.body)
    return digest.hexdigest()


async def _scan(job: Job, fingerprint: str | None, record_id: str | None) -> IncomingMessage | None:
    """Fetch a new record by its ID, or the record of a crash by its message's fingerprint."""
    others: list[IncomingMessage] = []
    try:
        while (record := await job.message.channel.get(_queue(job))) is not None:
            if record_id is not None and record.message_id == record_id:
                return record
            if not _shows_a_crash(record):
                record.ack()
            elif record.correlation_id == fingerprint:
                return record
            else:
                others.append(record)
                if len(others) > MAX_SCANNED:
                    others.pop(0).ack()
        return None
    finally:
        for each in others:
            requeue(each)


def _shows_a_crash(record: IncomingMessage) -> bool:
    """Return whether a recent run has held this record.

    Another worker may be about to fetch a new record. Requeuing it would make it look like a crash,
    so it is deleted, and its writer publishes another one.
    """
    is_valid = record.body.isdigit() and isinstance(record.headers.get(CRASH_COUNT), int)
    return bool(
        is_valid and record.redelivered and time.time() < int(record.body) + RECORD_LIFETIME
    )
