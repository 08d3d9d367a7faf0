"""The messages that a worker publishes after a handler has run, such as results and retries."""

from __future__ import annotations

import asyncio
import time
from calendar import timegm
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from math import ceil
from typing import Any

from minibroker.common.publish_roles import COPY
from minibroker.jobs.conditions import OUTCOME, OUTPUT
from minibroker.jobs.features import MAX_JOB_DELAY
from minibroker.jobs.headers import (
    EARLIER_DELIVERIES,
    EXCEPTION_CLASSES,
    ORIGINAL_QUEUE,
    POSTPONED_UNTIL,
    RETRY_COUNT,
    SCHEDULE_DUE,
)
from minibroker.jobs.names import REPLY_QUEUE_PREFIX, SCHEDULE_ID
from minibroker.wire.properties import CONDITION

from ...aio.async_message import IncomingMessage
from ...dead_lettering.copies import REJECTIONS, Copies
from ...dead_lettering.headers import (
    SINGLE_USE_HEADERS,
    application_headers,
    headers_without,
)
from ...exceptions import (
    DoNotRetry,
    MessageNacked,
    MessageReturned,
)
from ...lifecycle import trace_hooks
from ...serialization import registry
from ...settings.sqs_arguments import DELAY_HEADER
from ..common import POLL_INTERVAL, RETRY_INTERVAL, logger
from ..handlers.failures import Failure
from ..messages.models import to_plain
from ..messages.outgoing import JobMessage, OutgoingJob
from .job import Job

FULL_QUEUE_DELAY = 1000
"""The delay in milliseconds for a copy that its full queue has rejected."""


class Outcome:
    """Publishes the result of one attempt. The message may be acked when a method has returned."""

    def __init__(self, job: Job) -> None:
        self._job, self._session, self._queues = job, job.session, job.queues
        self._handler, self._attempt = job.handler, job.history.attempt
        # The handler may have changed the headers, properties or body of its own message object.
        self._message = IncomingMessage(job.delivery, job.message.channel)  # type: ignore[arg-type]  # never settled
        self._copies = Copies(job.delivery.message, job.handler.queue, job.session.shell.is_backend)
        self._origin = self._copies.origin

    async def succeed(self, result: Any) -> None:
        """Send the reply and store the result, or dead-letter the job if either is rejected."""
        content_type = self._message.content_type
        serializer = registry.type_to_name.get(content_type)
        if serializer is None and content_type:
            serializer = registry.type_to_name.get(registry._match(content_type))
        if isinstance(result, bytes | bytearray | memoryview):
            serializer = "raw"
        elif serializer in {"raw", "text"}:
            serializer = None
        # Another library's caller may compress its request, and still expect a plain reply.
        is_call = _is_call(self._message)
        requested = self._message.headers.get("compression") if is_call else None
        compression = self._handler.compression or requested
        try:
            if self._message.reply_to:
                body = to_plain(result, serializer)
                await self._reply(body, serializer=serializer, compression=compression)
            if self._handler.keep and not is_call:
                await self._keep(result, serializer, compression)
        except REJECTIONS as error:
            error.add_note("The handler succeeded, but its result could not be sent.")
            if trace_hooks.tracer is not None:
                trace_hooks.tracer.on_failure(error)
            await self.dead_letter(Failure.of(error))

    async def _keep(self, result: Any, serializer: str | None, compression: str | None) -> None:
        """Store a result, which expires after `keep`."""
        queue, headers = self._queues.results, application_headers(self._job.headers)
        headers.pop("compression", None)
        if self._attempt > 1:
            headers |= {ORIGINAL_QUEUE: self._handler.queue, RETRY_COUNT: self._attempt - 1}
        headers |= self._condition(is_final=True)
        outgoing = OutgoingJob(
            queue, headers=headers, serializer=serializer, compression=compression
        )
        message = outgoing.encode(result, self._final_id())
        properties = message.properties | {"expiration": str(self._handler.keep)}
        pause = POLL_INTERVAL
        while True:
            try:
                return await self._publish(queue, message.body, properties)
            except MessageNacked:  # the job waits, as it does for a full data directory
                self._queues.warn_once(f"jobs are waiting for room in queue {queue!r}")
            await asyncio.sleep(pause)  # the test kit waits for this: see `JOB_PAUSES`
            pause = min(2 * pause, RETRY_INTERVAL)

    async def retry(self, failure: Failure) -> None:
        """Schedule a retry, or dead-letter the message if the retry can never be published.

        A temporary nack is raised, so that the message is requeued.
        """
        handler, attempt = self._handler, self._attempt
        delay = handler.delay_after(attempt)
        try:
            await self._return_after(delay, self._origin | failure.summary | {RETRY_COUNT: attempt})
        except REJECTIONS as rejection:
            if _is_temporary(rejection):
                raise
            logger.warning("the retry of %s was rejected: %s", str(self._job), rejection)
            await self.dead_letter(failure)
        else:
            limit = "" if handler.retries is None else f" of {handler.retries + 1}"
            logger.warning(
                "attempt %d%s failed for %s, retrying in %g s: %s %r",
                attempt, limit, str(self._job), delay / 1000, failure.name, failure.text,
            )  # fmt: skip

    async def renew(self, deliveries: int) -> None:
        """Replace the message with a copy, before its queue's delivery limit deletes it."""
        headers = headers_without(self._message.headers, SINGLE_USE_HEADERS | {RETRY_COUNT})
        headers |= self._origin | {EARLIER_DELIVERIES: max(deliveries, 1)}
        if self._attempt > 1:
            headers[RETRY_COUNT] = self._attempt - 1
        await self._return_after(0, headers, **_remaining_ttl(self._message))

    async def postpone(self) -> None:
        """Replace a Celery task with a copy that returns at its `eta`, or else dead-letter it."""
        message, job = self._message, self._job
        try:
            delay = _milliseconds_until(eta := message.headers["eta"])
            headers = {POSTPONED_UNTIL: eta} if delay <= MAX_JOB_DELAY else {}
            if (message.exchange, message.routing_key) != ("", job.handler.queue):
                headers |= self._origin
            properties = self._copies.properties(headers | self._condition(is_final=False))
            copy = JobMessage(job.delivery.message.body, properties, "", None, 0)
            delay, priority = min(max(delay, 0), MAX_JOB_DELAY), message.priority or 0
            outgoing = OutgoingJob(job.handler.queue, delay=delay, priority=priority)
            declare = partial(self._queues.declare_work, self._session)
            with job.handling(COPY):
                await self._session.send_later(outgoing, copy, declare)
        except REJECTIONS as error:
            if _is_temporary(error):
                raise
            reason = DoNotRetry(f"cannot delay the Celery task until its eta: {error}")
            await self.dead_letter(Failure.of(reason))

    async def _return_after(self, delay: int, headers: dict[str, Any], **properties: Any) -> None:
        queue, session = self._handler.queue, self._session
        if delay and session.dialect.has_delay_queues:
            queue = await self._queues.delay_queue(session, delay, self._message.priority or 0)
        elif delay:
            headers = headers | {DELAY_HEADER: delay / 1000}
        condition = self._condition(is_final=False)
        try:
            await self._copy(queue, self._copies.properties(headers | condition, **properties))
            self._job.is_replaced = True
        except MessageNacked:
            if delay:
                raise
            await self._return_after(FULL_QUEUE_DELAY, headers)

    async def dead_letter(self, failure: Failure) -> None:
        """Move the message to the dead-letter queue, and send the error to its caller."""
        queue, attempt = self._queues.dead_letters, self._attempt
        logger.error(
            "attempt %d failed for %s, moving it to %r", attempt, str(self._job), queue,
            exc_info=failure.for_logging,
        )  # fmt: skip
        await self._copies.dead_letter(
            partial(self._copy, queue), failure, attempt, self._condition(is_final=True),
            message_id=self._final_id(),
        )  # fmt: skip
        await self.reply_with(failure)

    async def reply_with(self, failure: Failure) -> None:
        """Send an error to the message's caller, if there is one and its queue accepts it."""
        body = {"type": failure.name, "message": failure.text}
        headers: dict[str, Any] = failure.summary
        if failure.expected_as:
            headers[EXCEPTION_CLASSES] = failure.expected_as
        with suppress(*REJECTIONS):
            await self._reply({"error": body}, serializer="json", headers=headers)

    def _condition(self, is_final: bool) -> dict[str, Any]:
        """Return the header with which the broker acks the job, or drops a cancelled job's outcome.

        A schedule's run is acked with its successor, and not with its result or dead letter.
        """
        if (job := self._job).runs is None:
            return {}
        return {CONDITION: str(job.condition(OUTPUT if is_final and job.is_scheduled else OUTCOME))}

    def _final_id(self) -> str | None:
        """Return the ID of the result or dead letter. Each run of a schedule has its own."""
        job = self._job
        due = job.headers[SCHEDULE_DUE] if job.is_scheduled else None
        return f"{SCHEDULE_ID}@{due}" if due else self._message.message_id

    async def _reply(self, body: Any, **options: Any) -> None:
        request = self._message
        if not request.reply_to:
            return
        try:
            await self._session.send(
                request.reply_to, body, correlation_id=request.correlation_id, **options
            )
        except MessageReturned:  # normally, the caller has disconnected
            if self._session.dialect.may_hide_queues:
                self._queues.warn_once(
                    f"a reply to a message from {self._handler.queue!r} was dropped: its caller "
                    "has disconnected, or the credentials do not allow its reply queue"
                )
        except MessageNacked:
            if not (self._session.dialect.has_nodes and _is_call(request)):
                raise
            # The reply queue's node is down, and its `JobClient` sends the request again.
            logger.warning("the reply to %s was rejected", str(self._job))

    async def _copy(self, queue: str, properties: dict[str, Any]) -> None:
        """Publish the body to a queue as it was received."""
        with self._job.handling(COPY):
            await self._publish(queue, self._job.delivery.message.body, properties)

    async def _publish(self, queue: str, body: bytes, properties: dict[str, Any]) -> None:
        async def publish() -> None:
            async with (await self._session.publisher()).channel() as channel:
                await channel.publish("", queue, body, properties, mandatory=True)

        # The queue is declared on demand, or an operator has deleted it.
        declare = partial(self._queues.declare_outcome_queues, self._session)
        await self._session.dialect.publish_or_declare(queue, publish, declare)


def awaits_eta(headers: Mapping[str, Any]) -> bool:
    """Return whether a message is a Celery task whose `eta` has not come, or is invalid."""
    # The copy's delay runs on the broker's clock, which a test may have advanced.
    if not ("task" in headers and headers["eta"]) or headers["eta"] == headers.get(POSTPONED_UNTIL):
        return False
    with suppress(TypeError, ValueError):
        return _milliseconds_until(headers["eta"]) > 0
    return True


def _milliseconds_until(eta: Any) -> int:
    """Return the time until a Celery task's `eta`. Raises `TypeError` or `ValueError`."""
    moment = datetime.fromisoformat(eta)
    return ceil((moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() - time.time()) * 1000)


def _is_temporary(rejection: Exception) -> bool:
    return isinstance(rejection, MessageNacked) and not rejection._is_permanent


def _is_call(message: IncomingMessage) -> bool:
    """Return whether a message is the request of a `JobClient`."""
    return (message.reply_to or "").startswith(REPLY_QUEUE_PREFIX)


def _remaining_ttl(message: IncomingMessage) -> dict[str, Any]:
    """Return the properties with which the copy of an RPC request expires at the same time."""
    ttl, sent = message.expiration, message.timestamp
    if not (ttl and sent and _is_call(message)):
        return {"expiration": ttl}
    now = int(time.time())
    age = now - (timegm(sent.utctimetuple()) if isinstance(sent, datetime) else sent)
    return {"expiration": str(max(int(ttl) - 1000 * max(age, 0), 0)), "timestamp": now}
