"""Sends messages that have no reply, and retries until the broker has confirmed them."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial
from typing import Any

from ...exceptions import ConnectionLost
from ...lifecycle.reconnect import TEMPORARY_ERRORS
from ...queue import Queue
from ..dialects.declarations import declare_work_queue
from ..sessions import Session, Sessions, memory_broker_name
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


class Sender:
    """The pending sends of a client. It disconnects when it is closed or its event loop ends."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._declared: dict[str, tuple[Session, Queue | None]] = {}
        """The latest declaration of each queue."""
        self._pending: set[asyncio.Task[None]] = set()
        self.closed = asyncio.Event()
        self._task = asyncio.create_task(self._clean_up_when_closed())

    async def send(self, outgoing: Outgoing, seconds: float | None) -> None:
        """Publish a message, again after each connection error, for at most `seconds`."""
        reason = "the broker is unresponsive or blocks publishers"

        def on_error(error: BaseException, _delay: float) -> None:
            nonlocal reason
            reason = str(error) or reason

        attempt = partial(self._attempt, outgoing)
        task = asyncio.create_task(self._sessions.retry(attempt, TEMPORARY_ERRORS, on_error))
        self._pending.add(task)
        task.add_done_callback(self._pending.discard)
        try:
            done, _ = await asyncio.wait([task], timeout=seconds)
        finally:
            task.cancel()
        if not done:
            raise TimeoutError(
                f"the message for queue {outgoing.queue!r} was not confirmed within {seconds:g} "
                f"seconds: {reason}"
            )
        if task.cancelled():
            raise ConnectionLost(CLOSED)
        task.result()

    async def _attempt(self, outgoing: Outgoing, session: Session) -> None:
        queue, url = outgoing.queue, session.connection._urls[0]
        if (name := memory_broker_name(url)) is not None:
            from ...transport.memory import keep_until_consumed  # noqa: PLC0415 -- loads the broker

            keep_until_consumed(name, url.virtual_host, queue, f"{queue}.delay.")

        async def declare() -> None:
            await declare_work_queue(session, queue, outgoing.definition)
            self._declared[queue] = session, outgoing.definition

        async def publish() -> None:
            if outgoing.delay:
                await session.dialect.send_delayed(outgoing, declare)
            else:
                await session.send(queue, outgoing.body, **outgoing.options)

        declared_on, definition = self._declared.get(queue, (None, None))
        is_current = declared_on is session and definition is outgoing.definition
        if outgoing.definition is not None and not is_current:
            await declare()
        await session.dialect.publish_or_declare(queue, publish, declare)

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
