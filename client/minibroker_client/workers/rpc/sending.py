"""Sends messages that have no reply, and retries until the broker has confirmed them."""

from __future__ import annotations

from functools import partial

from ...queue import Queue
from ..dialects.declarations import declare_work_queue
from ..outgoing import Outgoing
from ..sessions import Session, Sessions, memory_broker_name
from .requests import Requests


class Sender(Requests):
    """The pending sends of a client. It disconnects when it is closed or its event loop ends."""

    timeout_reason = "the broker is unresponsive or blocks publishers"

    def __init__(self, sessions: Sessions) -> None:
        super().__init__(sessions)
        self._declared: dict[str, tuple[Session, Queue | None]] = {}
        """The latest declaration of each queue."""

    async def send(self, outgoing: Outgoing, seconds: float | None) -> None:
        """Publish a message, again after each connection error, for at most `seconds`."""
        failure = f"the message for queue {outgoing.queue!r} was not confirmed"
        await self.perform(partial(self._attempt, outgoing), seconds, failure)

    async def _attempt(self, outgoing: Outgoing, session: Session) -> None:
        queue, url = outgoing.queue, session.connection._urls[0]
        if (name := memory_broker_name(url)) is not None:
            from ...transport.memory import keep_until_consumed  # noqa: PLC0415 -- loads the broker

            keep_until_consumed(name, url.virtual_host, queue, f"{queue}.delay.")

        async def declare() -> None:
            await declare_work_queue(session.pool, queue, outgoing.definition)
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
