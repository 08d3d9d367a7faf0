"""Counts how often a message has killed its worker or lost its lease.

Brokers do not say why a message is redelivered. Before a redelivered message runs, the worker
therefore publishes a small record to `<queue>.crashes`, and fetches it without acking it. The end
of the run, or the start of a stop, acks the record. After a crash the broker requeues it, and that
redelivered record is the evidence. The message itself keeps its position and its properties.

A connection reset requeues the record too, and another worker may receive the job. The worker that
has survived the reset therefore publishes a retraction, which cancels one crash of that job.

A message that crashes workers returns to the front of its queue. Only the first redeliveries of
each interval get records, so a long redelivered backlog runs at full speed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import TYPE_CHECKING
from uuid import uuid4

from minibroker.common.publish_roles import COPY
from minibroker.jobs.headers import CRASH_COUNT, RETRACTION, SHARED_RUN
from minibroker.jobs.names import crash_queue

from ...dead_lettering.headers import application_headers
from ...transport.steps import TRANSPORT_ERRORS
from ..common import HOLD_FRACTION
from .job import Job, requeue
from .policy import Action, Crashed

if TYPE_CHECKING:
    from ...aio.async_channel import Channel
    from ...aio.async_message import IncomingMessage
    from ..sessions.session import Session
    from .queues import HandlerQueues

INTERVAL = 60.0
"""Seconds after which records are replaced, so that they never reach a consumer timeout."""
MAX_EVIDENCE = 500
"""The number of other messages' records that a scan keeps."""
RECORD_LIFETIME = 7 * 24 * 3600
RETRACTION_TTL = 3600
"""Seconds after which a retraction expires, because its job may have finished without it."""
RETRACTION_WAIT = 1.0
"""Seconds that a job's previous worker has to reconnect, before the job becomes a suspect."""


@dataclass(slots=True, eq=False)
class Run:
    """The records that the worker holds for one job."""

    fingerprint: str
    crashes: int = 1
    """The job's number of crashes if this run ends with one."""
    is_alone: bool = False
    wanted: str | None = None
    """The ID of a record that has been published, but not fetched yet."""
    record: IncomingMessage | None = None
    evidence: IncomingMessage | None = None
    """The record of the job's latest crash."""
    retractions: list[IncomingMessage] = field(default_factory=list)
    is_unchecked: bool = True

    def verdict(self, session: Session) -> Crashed | None:
        """Return the crashes that the evidence shows, without those that were outages."""
        if self.evidence is None:
            return None
        return _crashes_in(self.evidence, session, len(self.retractions))

    def delete_record(self) -> None:
        """Delete the record of a job that does not start yet."""
        _ack(self.record)
        self.record = None

    def delete_evidence(self) -> None:
        """Delete the evidence and its retractions, once the record has replaced them."""
        for each in (self.evidence, *self.retractions):
            _ack(each)


class CrashRecords:
    """The crash records of one queue. They have their own channel, whose errors affect no job."""

    def __init__(self, queues: HandlerQueues, limit: int) -> None:
        self._queues, self._name = queues, crash_queue(queues.handler.queue)
        self._full_budget = self._budget = 2 * limit
        """The number of redeliveries that are still to be recorded without evidence."""
        self._suspected: set[str | None] = set()
        """The fingerprints in the evidence that the latest scan left in the queue."""
        self._runs: dict[Job, Run] = {}
        self._disconnected: list[tuple[Job, str]] = []
        """The jobs whose records a lost connection has left behind, with their fingerprints."""
        self._channel: Channel | None = None
        self._lock = asyncio.Lock()
        self._is_foreign = False
        """Whether the queue has turned out to be the application's own."""

    async def check(self, job: Job, is_alone: bool) -> Crashed | None:
        """Return the evidence against a redelivered job. If there is none, record its start."""
        if self._is_foreign or (self._budget <= 0 and not self._suspected):
            return None
        run = Run(_fingerprint(job), is_alone=is_alone)
        if self._budget <= 0 and run.fingerprint not in self._suspected:
            return None
        self._budget -= 1
        self._runs[job] = run
        await self._write(job, run)
        if _awaits_retraction(job, run.verdict(job.session)):
            run.delete_record()
            await asyncio.sleep(min(RETRACTION_WAIT, self._queues.consumer_timeout * HOLD_FRACTION))
            if job in self._runs:
                await self._write(job, run)
        run.is_unchecked = False
        if (crashed := run.verdict(job.session)) is None:
            run.delete_evidence()
        else:
            run.delete_record()
        return crashed

    async def record(self, job: Job, crashes: int, is_alone: bool) -> None:
        """Record the start of a job that has crashed before."""
        if (run := self._runs.get(job)) is not None:
            run.crashes, run.is_alone = crashes, is_alone
            await self._write(job, run)
            if run.record is not None and not run.record.channel.closed:
                run.delete_evidence()
                await self.flush()  # the handler may kill the process at once

    async def flush(self) -> None:
        """Wait until the broker has received the acks of the deleted records."""
        if self._channel is not None:
            with suppress(*TRANSPORT_ERRORS):
                await self._channel.qos(0)

    def end(self, job: Job, crashed: bool = False) -> None:
        """Delete the records of a job, or leave them as evidence if it has crashed."""
        if (run := self._runs.pop(job, None)) is not None:
            if (run.record or run.wanted) and not job.session.connection.connected:
                self._disconnected.append((job, run.fingerprint))
            for each in filter(None, (run.record, run.evidence, *run.retractions)):
                (requeue if crashed or job.message.channel.closed else _ack)(each)

    def on_stop(self) -> None:
        """Delete the records of all running jobs, because a stop is no crash however it ends."""
        self._budget = self._full_budget = 0
        for job, run in list(self._runs.items()):
            self.end(job, crashed=run.record is None)  # a waiting suspect keeps its evidence
            job.session.dialect.store_deliveries()

    async def before_consuming(self, session: Session) -> None:
        """Leave a lost consumer's records as evidence, but retract them after an outage."""
        self._budget = self._full_budget
        for job in list(self._runs):
            self.end(job, crashed=True)
        lost, self._disconnected = self._disconnected, []
        headers = {RETRACTION: True, CRASH_COUNT: 0}
        retractions = [
            self._publish(session, job, headers, correlation_id=key, expiration=RETRACTION_TTL)
            for job, key in lost
            if job.session.was_outage
        ]
        await asyncio.gather(*retractions, return_exceptions=True)  # the next record reports errors

    async def maintain(self) -> None:
        """Refill the budget and replace the records of long jobs, until this is cancelled."""
        while True:
            await asyncio.sleep(INTERVAL)
            self._budget = self._full_budget
            await asyncio.gather(
                *(self._write(*each) for each in self._runs.items() if each[1].record)
            )

    async def _write(self, job: Job, run: Run) -> None:
        """Publish a record and fetch it. Jobs that do so at the same time share the scan."""
        headers = {CRASH_COUNT: run.crashes, SHARED_RUN: not run.is_alone}
        session = job.session
        try:
            channel = await self._open(session)
            for _ in range(2):  # another worker's scan may delete the record
                if self._is_foreign:
                    break
                run.wanted = uuid4().hex
                await self._publish(
                    session, job, headers, message_id=run.wanted, correlation_id=run.fingerprint
                )
                async with self._lock:
                    if run.wanted:
                        await self._scan(session, channel)
                if not run.wanted or job not in self._runs:
                    break
        except TRANSPORT_ERRORS as error:
            await self._on_error(session, error)

    async def _publish(
        self, session: Session, job: Job, headers: Mapping[str, object], **options: object
    ) -> None:
        body = str(int(time.time()))
        async with asyncio.timeout(session.dialect.publish_timeout):
            with job.handling(COPY):
                await session.send(
                    self._name, body, headers=dict(headers), mandatory=True, **options
                )

    async def _open(self, session: Session) -> Channel:
        async with self._lock:
            if self._channel is None or self._channel.closed:
                if await session.publisher() is session.pool:  # an alarm would block its acks
                    raise ConnectionRefusedError("publishing to it requires a second connection")
                await session.dialect.declare_crash_queue(self._name)
                self._channel = await session.connection.channel(confirm=False)
            return self._channel

    async def _on_error(self, session: Session, error: BaseException) -> None:
        self._budget, self._suspected = 0, set()
        if session.connection.connected:
            self._queues.warn_once(
                f"max_crashes has no effect while queue {self._name!r} cannot be used: {error!r}"
            )
            with suppress(*TRANSPORT_ERRORS):  # it may have been deleted
                await session.dialect.declare_crash_queue(self._name)

    async def _scan(self, session: Session, channel: Channel) -> None:
        """Read the whole queue, and keep the records that belong to this worker's jobs.

        Any other message shows that the application uses this name. The scan then continues only
        to take the worker's own record out of a short queue.
        """
        others: list[IncomingMessage] = []
        foreign: list[IncomingMessage] = []
        size = 1 + sum(bool(each.wanted) for each in self._runs.values())
        try:
            while size and len(foreign) < MAX_EVIDENCE:
                batch = await asyncio.gather(*(channel.get(self._name) for _ in range(size)))
                fetched = list(filter(None, batch))
                foreign += [each for each in fetched if CRASH_COUNT not in each.headers]
                others += self._assign(session, [it for it in fetched if CRASH_COUNT in it.headers])
                size = min((batch[-1]._left or 0) + 1, MAX_EVIDENCE) if batch[-1] else 0
                while len(others) > MAX_EVIDENCE:
                    _ack(others.pop(0))
        finally:
            self._suspected = {each.correlation_id for each in others}
            for each in (*others, *foreign):
                requeue(each)
            if foreign:
                self._is_foreign = True
                self._queues.warn_once(
                    f"max_crashes has no effect, because queue {self._name!r} has messages that "
                    "are not a worker's crash records. Give the application's queue another name"
                )

    def _assign(self, session: Session, records: list[IncomingMessage]) -> list[IncomingMessage]:
        """Give records to their jobs, and return the evidence against other messages."""
        wanted = {run.wanted: run for run in self._runs.values() if run.wanted}
        unchecked: dict[str | None, list[Run]] = {}
        for run in wanted.values():
            if not (run.record or run.evidence):  # equal messages each get their own record
                unchecked.setdefault(run.fingerprint, []).append(run)
        others = []
        for record in records:
            if record.message_id and (owner := wanted.get(record.message_id)):
                _ack(owner.record)
                owner.record, owner.wanted = record, None
            elif RETRACTION in record.headers:
                others += self._retract(record)
            elif not _crashes_in(record, session):
                # If another worker is about to fetch it, a requeue would make it look like a crash.
                _ack(record)
            elif runs := unchecked.get(record.correlation_id):
                runs.pop(0).evidence = record
            else:
                others.append(_keep_highest_count(record, wanted.values()))
        return others

    def _retract(self, retraction: IncomingMessage) -> list[IncomingMessage]:
        """Give a retraction to a job that is being checked. If there is none, return it."""
        key = retraction.correlation_id
        runs = [run for run in self._runs.values() if run.is_unchecked and run.fingerprint == key]
        if not runs:
            return [retraction]
        min(runs, key=lambda run: len(run.retractions)).retractions.append(retraction)
        return []


def _ack(record: IncomingMessage | None) -> None:
    if record is not None and not (record.acknowledged or record.channel.closed):
        with suppress(*TRANSPORT_ERRORS):
            record.ack()


def _keep_highest_count(record: IncomingMessage, runs: Iterable[Run]) -> IncomingMessage:
    """Make a record its job's evidence if it shows more crashes, and return the unused record.

    On a backend, a record's lease can end after its message's. The next run then finds no evidence
    and counts from 1 again, so later runs find several records for the message.
    """
    for run in runs:
        if (
            run.is_unchecked
            and run.evidence is not None
            and run.fingerprint == record.correlation_id
            and run.evidence.headers[CRASH_COUNT] < record.headers[CRASH_COUNT]
        ):
            run.evidence, record = record, run.evidence
    return record


def _fingerprint(job: Job) -> str:
    """Identify a job's message, which need not have an ID."""
    message = job.message
    headers = sorted(application_headers(message.headers).items())
    fields = message.message_id, message.correlation_id, message.original_routing_key, headers
    digest = blake2b(ascii(fields).encode(), digest_size=16)
    digest.update(job.delivery.message.body)
    return digest.hexdigest()


def _awaits_retraction(job: Job, crashed: Crashed | None) -> bool:
    """Return whether a retraction is likely to follow, or would prevent a dead letter."""
    # A retraction arrives before a lease ends, and a later record would outlast the job's lease.
    if crashed is None or job.session.dialect.has_leases:
        return False
    is_takeover = job.received > job.session.opened + RETRACTION_WAIT
    return is_takeover or job.decide(crashed) is Action.DEAD_LETTER


def _crashes_in(record: IncomingMessage, session: Session, retractions: int = 0) -> Crashed | None:
    """Return the crashes that a record shows, if a recent run has held it."""
    crashes = record.headers.get(CRASH_COUNT)
    if not (record.redelivered and record.body.isdigit() and isinstance(crashes, int)):
        return None
    outages = max(retractions, int(record.body) <= session.last_outage)
    if crashes <= outages or time.time() > int(record.body) + RECORD_LIFETIME:
        return None
    return Crashed(crashes - outages, not (outages or record.headers.get(SHARED_RUN)))
