"""Sends messages that have no reply, and retries until the broker has confirmed them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from ...exceptions import AccessRefused, ConnectionLost, MessageNacked, MessageReturned, NotFound
from ...lifecycle.reconnect import (
    MIN_ATTEMPT_TIMEOUT,
    TEMPORARY_ERRORS,
    Connector,
    Outage,
    reconnect,
)
from ...queue import Queue
from .calls import CLOSED
from .declarations import declare_work_queue
from .delays import DelayQueues
from .outcomes import DROPPED_HEADERS, ORIGINAL_EXCHANGE, ORIGINAL_KEY, ORIGINAL_QUEUE
from .sessions import Session, Sessions

DELIVERY_HEADERS = DROPPED_HEADERS | {ORIGINAL_QUEUE, ORIGINAL_EXCHANGE, ORIGINAL_KEY}
"""The headers that describe an earlier delivery. With a forwarded `x-death`, a broker would drop a
delayed message as a dead-letter cycle.
"""
NACKING_BACKENDS = frozenset({"sqs", "azureservicebus", "nats"})
"""The backends that reject a message if another client has just deleted its queue. Other backends
confirm such a message, so the queue must be checked first.
"""


@dataclass(slots=True, eq=False)
class Job:
    """A message to send to a work queue."""

    queue: str
    definition: Queue | None
    body: Any
    delay: int
    """In milliseconds."""
    options: dict[str, Any]


def application_headers(headers: Mapping[str, Any] | None) -> dict[str, Any]:
    """Copy headers, without those that describe the delivery of another message."""
    return {name: value for name, value in (headers or {}).items() if name not in DELIVERY_HEADERS}


class Destinations:
    """The queues that one session sends to. Queues that are missing are declared."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self._declared: dict[str, Queue | None] = {}
        self._delay_queues: dict[str, DelayQueues] = {}

    async def send(self, job: Job) -> None:
        """Publish a message and await its confirm."""
        if job.definition is not None and self._declared.get(job.queue) is not job.definition:
            await self._declare(job)
        try:
            await self._publish(job)
        except (MessageReturned, NotFound, MessageNacked) as error:
            if isinstance(error, MessageNacked) and not self.session.is_backend:
                raise
            self._delay_queues.pop(job.queue, None)
            await self._declare(job)
            await self._publish(job)

    async def _declare(self, job: Job) -> None:
        await declare_work_queue(self.session, job.queue, job.definition)
        self._declared[job.queue] = job.definition

    async def _publish(self, job: Job) -> None:
        if self.session.is_backend:
            await self._publish_to_backend(job)
        elif job.delay:
            await self._publish_to_delay_queues(job)
        else:
            await self.session.send(job.queue, job.body, **job.options)

    async def _publish_to_backend(self, job: Job) -> None:
        connection = self.session.connection
        transport = connection._urls[0].transport
        if transport not in NACKING_BACKENDS and not connection._shell.has_implicit_queues:
            await self._raise_if_missing(job.queue)
        seconds = math.ceil(job.delay / 1000) or None
        try:
            await self.session.send(job.queue, job.body, delay_seconds=seconds, **job.options)
        except MessageNacked as error:
            if seconds:
                error.add_note("A delay must be shorter than the retention period of the queue.")
            raise

    async def _publish_to_delay_queues(self, job: Job) -> None:
        if job.queue in self._declared:
            await self._raise_if_missing(job.queue)
        else:
            await self._declare(job)
        queues = self._delay_queues.setdefault(job.queue, DelayQueues(self.session, job.queue))
        await queues.send(job.delay, job.body, job.options)

    async def _raise_if_missing(self, queue: str) -> None:
        with suppress(AccessRefused):  # the user may only publish
            async with self.session.channel() as channel:
                await channel.declare_queue(queue, passive=True)


class Sender:
    """The pending sends of a client. It disconnects when it is closed or its event loop ends."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._destinations: Destinations | None = None
        self._pending: set[asyncio.Task[bool]] = set()
        self.closed = asyncio.Event()
        self._task = asyncio.create_task(self._clean_up_when_closed())

    async def send(self, job: Job, seconds: float | None) -> None:
        """Publish a message, again after each connection error, for at most `seconds`."""
        now = asyncio.get_running_loop().time
        outage = Outage(self._sessions.retry, now())
        attempt = partial(self._attempt, job)
        connector = Connector(attempt, TEMPORARY_ERRORS, lambda: None, asyncio.sleep, now)
        task = asyncio.create_task(reconnect(connector, outage))
        self._pending.add(task)
        task.add_done_callback(self._pending.discard)
        try:
            done, _ = await asyncio.wait([task], timeout=seconds)
        finally:
            task.cancel()
        if not done:
            raise TimeoutError(
                f"the message for queue {job.queue!r} was not confirmed within {seconds:g} "
                f"seconds: {outage.reason or 'the broker is unresponsive or blocks publishers'}"
            )
        if task.cancelled():
            raise ConnectionLost(CLOSED)
        task.result()

    async def _attempt(self, job: Job, limit: float | None) -> None:
        await asyncio.sleep(0)  # in-process attempts with a delay of 0 would never yield
        # The margin lets the transport's own error, which names the URL, come first.
        async with asyncio.timeout(limit and limit + MIN_ATTEMPT_TIMEOUT):
            session = await self._sessions.current()
        if self._destinations is None or self._destinations.session is not session:
            self._destinations = Destinations(session)
        await self._destinations.send(job)

    async def _clean_up_when_closed(self) -> None:
        try:
            await self.closed.wait()
        finally:
            self.closed.set()
            for task in self._pending:
                task.cancel()
            await asyncio.gather(*self._pending, return_exceptions=True)
            await self._sessions.close()

    async def close(self) -> None:
        """Fail the pending sends, and wait until the connection is closed."""
        self.closed.set()
        await asyncio.wait([self._task])
