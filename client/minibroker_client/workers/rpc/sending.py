"""Sends messages that have no reply, and retries until the broker has confirmed them."""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass
from functools import partial
from typing import Any

from ...exceptions import ConnectionLost, MessageNacked, MessageReturned, NotFound
from ...lifecycle.reconnect import (
    MIN_ATTEMPT_TIMEOUT,
    TEMPORARY_ERRORS,
    Connector,
    Outage,
    reconnect,
)
from ...queue import Queue
from ..declarations import declare_work_queue
from ..dialects.delay_stages import DelayQueues
from ..sessions import Session, Sessions
from .calls import CLOSED


@dataclass(slots=True, eq=False)
class Outgoing:
    """A message to send to a work queue."""

    queue: str
    definition: Queue | None
    body: Any
    delay: int
    """In milliseconds."""
    options: dict[str, Any]


class Destinations:
    """The queues that one session sends to. Queues that are missing are declared."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self._declared: dict[str, Queue | None] = {}
        self._delay_queues: dict[str, DelayQueues] = {}

    async def send(self, outgoing: Outgoing) -> None:
        """Publish a message and await its confirm."""
        self._keep_memory_broker(outgoing.queue)
        if (
            outgoing.definition is not None
            and self._declared.get(outgoing.queue) is not outgoing.definition
        ):
            await self._declare(outgoing)
        try:
            await self._publish(outgoing)
        except (MessageReturned, NotFound, MessageNacked) as error:
            if isinstance(error, MessageNacked) and not self.session.is_backend:
                raise
            self._delay_queues.pop(outgoing.queue, None)
            await self._declare(outgoing)
            await self._publish(outgoing)

    def _keep_memory_broker(self, queue: str) -> None:
        url = self.session.connection._urls[0]
        if url.transport == "memory" and url.broker is None:
            from ...transport.memory import keep_until_consumed  # noqa: PLC0415 -- loads the broker

            keep_until_consumed(url.hostname or "", url.virtual_host, queue, f"{queue}.delay.")

    async def _declare(self, outgoing: Outgoing) -> None:
        await declare_work_queue(self.session, outgoing.queue, outgoing.definition)
        self._declared[outgoing.queue] = outgoing.definition

    async def _publish(self, outgoing: Outgoing) -> None:
        if self.session.is_backend:
            await self._publish_to_backend(outgoing)
        elif outgoing.delay:
            await self._publish_to_delay_queues(outgoing)
        else:
            await self.session.send(outgoing.queue, outgoing.body, **outgoing.options)

    async def _publish_to_backend(self, outgoing: Outgoing) -> None:
        await self.session.detect_deleted_queue(outgoing.queue)
        seconds = math.ceil(outgoing.delay / 1000) or None
        try:
            await self.session.send(
                outgoing.queue, outgoing.body, delay_seconds=seconds, **outgoing.options
            )
        except MessageNacked as error:
            if seconds:
                error.add_note("A delay must be shorter than the retention period of the queue.")
            raise

    async def _publish_to_delay_queues(self, outgoing: Outgoing) -> None:
        if outgoing.queue in self._declared:
            await self.session.raise_if_missing(outgoing.queue)
        else:
            await self._declare(outgoing)
        queues = self._delay_queues.setdefault(
            outgoing.queue, DelayQueues(self.session, outgoing.queue)
        )
        await queues.send(outgoing.delay, outgoing.body, outgoing.options)


class Sender:
    """The pending sends of a client. It disconnects when it is closed or its event loop ends."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._destinations: Destinations | None = None
        self._pending: set[asyncio.Task[bool]] = set()
        self.closed = asyncio.Event()
        self._task = asyncio.create_task(self._clean_up_when_closed())

    async def send(self, outgoing: Outgoing, seconds: float | None) -> None:
        """Publish a message, again after each connection error, for at most `seconds`."""
        now = asyncio.get_running_loop().time
        outage = Outage(self._sessions.retry, now())
        attempt = partial(self._attempt, outgoing)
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
                f"the message for queue {outgoing.queue!r} was not confirmed within {seconds:g} "
                f"seconds: {outage.reason or 'the broker is unresponsive or blocks publishers'}"
            )
        if task.cancelled():
            raise ConnectionLost(CLOSED)
        task.result()

    async def _attempt(self, outgoing: Outgoing, limit: float | None) -> None:
        await asyncio.sleep(0)  # in-process attempts with a delay of 0 would never yield
        # The margin lets the transport's own error, which names the URL, come first.
        async with asyncio.timeout(limit and limit + MIN_ATTEMPT_TIMEOUT):
            session = await self._sessions.current()
        if self._destinations is None or self._destinations.session is not session:
            self._destinations = Destinations(session)
        await self._destinations.send(outgoing)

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
