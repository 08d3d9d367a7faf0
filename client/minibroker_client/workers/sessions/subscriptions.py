"""Consumers that are set up again from scratch whenever they or their connection end."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from uuid import uuid4

from ...aio.async_channel import Channel
from ...aio.async_message import IncomingMessage
from ...transport.base import Arguments
from ...transport.declaration_scope import async_declaring
from ...transport.steps import TRANSPORT_ERRORS
from ..common import NoRoomForQueue, logger
from ..dialects.reply_texts import explain_consumer_loss
from ..waits import first_of
from .session import Session, Sessions


@dataclass(slots=True, eq=False)
class Subscription:
    """A consumer on its own channel."""

    description: str
    """The queue, as log messages refer to it."""
    declare: Callable[[Session], Awaitable[str]]
    """Declares the queue and returns its name."""
    on_message: Callable[[Session, IncomingMessage], object]
    prefetch: int
    arguments: Arguments = None
    on_started: Callable[[], object] = lambda: None
    supervise: Callable[[Session, Channel], Awaitable[object]] = lambda *_: asyncio.Future()
    """Runs beside the consumer. After an error, the consumer is set up again."""
    tag_prefix: str = ""
    """The start of a worker's consumer tag. Without it, the broker chooses the tag."""
    session: Session | None = None
    """The consumer's session, or `None` while there is no consumer."""
    lost: asyncio.Task[str] | None = None
    """Completes with the reason when the consumer has been lost."""
    _channel: Channel | None = None
    _queue: str = ""
    _tag: str = ""
    _cancelled: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_connected(self) -> bool:
        """Whether the consumer has been set up, and its channel is open."""
        return self.session is not None and self._channel is not None and not self._channel.closed

    @property
    def is_ready(self) -> bool:
        """Whether the consumer is connected, and its queue is not known to be missing."""
        session = self.session
        return self.is_connected and not (session and session.dialect.is_missing(self._queue))

    @property
    def is_consuming(self) -> bool:
        """Whether the consumer has not been cancelled."""
        return bool(self._tag)

    async def start(self, session: Session) -> None:
        """Declare the queue and start the consumer."""
        await self.close()
        self._queue = await self.declare(session)
        self._channel = channel = await session.connection.channel(confirm=False)
        self._cancelled = asyncio.Event()
        await channel.qos(self.prefetch)
        await self.consume(session, channel)
        self.session, self.lost = session, asyncio.create_task(self._watch(session, channel))
        self.on_started()

    async def consume(self, session: Session, channel: Channel) -> None:
        """Start receiving messages on the consumer's channel, also after `cancel`."""
        cancelled = self._cancelled
        self._tag = await channel._start_consumer(
            self._queue, partial(self.on_message, session),
            self.tag_prefix and self.tag_prefix + uuid4().hex, False, False, self.arguments,
            lambda _: cancelled.set(), channel._new_backlog(),
        )  # fmt: skip

    async def _watch(self, session: Session, channel: Channel) -> str:
        supervise, failure = partial(self.supervise, session, channel), None
        try:
            await first_of(self._cancelled.wait, session.connection.wait_closed, supervise)
        except TRANSPORT_ERRORS as error:
            failure = error
        self.session = None
        return explain_consumer_loss(channel._end_reason or failure)

    async def cancel(self) -> None:
        """Stop receiving messages. Delivered messages can still be acked."""
        tag, self._tag = self._tag, ""
        if tag and self._channel is not None and self.session is not None:
            with suppress(*TRANSPORT_ERRORS):
                await self._channel.cancel(tag)

    async def stop(self) -> None:
        """Cancel the consumer for good."""
        await self._stop_watching()
        await self.cancel()

    async def close(self) -> None:
        """Close the consumer's channel, which requeues its unacked messages."""
        await self._stop_watching()
        channel, self._channel, self.session = self._channel, None, None
        if channel is not None:
            with suppress(*TRANSPORT_ERRORS):
                await channel.close()

    async def _stop_watching(self) -> None:
        if self.lost is not None and self.lost.cancel():
            await asyncio.wait([self.lost])


class Consumers:
    """The consumers of one connection. They are restored together, so an outage is logged once."""

    def __init__(self, sessions: Sessions, subscriptions: list[Subscription]) -> None:
        self.subscriptions = subscriptions
        self.error: BaseException | None = None
        """The reason why a consumer is missing, if an attempt to start it has failed."""
        self.timeout: float | None = None
        """The seconds within which all URLs should be tried, if a caller is waiting."""
        self.is_final = False
        """Whether lost consumers stay lost, because the process is exiting."""
        self.is_starting = False
        """Whether `start` is running. A consumer may then exist, but fail at its first fetch."""
        self._sessions = sessions
        self._is_restoring = False

    async def start(self, retry_on: tuple[type[Exception], ...]) -> None:
        """Connect and start the missing consumers, retrying after the given errors."""
        self.is_starting = True
        await self._sessions.retry(self._attempt, retry_on, self._on_failed_attempt, self.timeout)
        self.is_starting = False
        if self.error or self._is_restoring:
            logger.warning("connected, and consuming from %s", _describe(self.subscriptions))
        self.error = None

    async def keep_alive(self) -> None:
        """Start consumers again whenever they or their connection end."""
        self._is_restoring = True
        if not all(each.lost for each in self.subscriptions):
            await self.start(TRANSPORT_ERRORS)
        while True:
            watching = [each.lost for each in self.subscriptions if each.lost]
            done, _ = await asyncio.wait(watching, return_when=asyncio.FIRST_COMPLETED)
            if self.is_final:
                return
            reason = done.pop().result()
            logger.warning("lost the consumer of %s: %s", _describe(self._missing()), reason)
            await self._sessions.before_reconnect()
            await self.start(TRANSPORT_ERRORS)  # a broker that is starting may reject a valid login

    def _missing(self) -> list[Subscription]:
        return [each for each in self.subscriptions if not each.is_connected]

    async def _attempt(self, session: Session) -> None:
        session.on_consuming()
        try:
            async with async_declaring():
                start = self._start_missing(session)
                await session.shell.start_consumers(start, self._is_restoring)
        except TRANSPORT_ERRORS:
            # If only the first fetch has failed, the worker has started and `keep_alive` retries.
            if self._is_restoring or not all(each.lost for each in self.subscriptions):
                raise

    async def _start_missing(self, session: Session) -> None:
        if self._is_restoring:  # a queue that cannot be restored must not delay the others
            starts = [each.start(session) for each in self._missing()]
            for error in filter(None, await asyncio.gather(*starts, return_exceptions=True)):
                raise error
        else:  # in order, because one handler's queue may be another's dead-letter queue
            for each in self._missing():
                try:
                    await each.start(session)
                except NoRoomForQueue:  # the other consumers make room, and `keep_alive` retries
                    if each is self.subscriptions[-1] and self._missing() == self.subscriptions:
                        raise

    def _on_failed_attempt(self, error: BaseException, delay: float) -> None:
        self.error, queues = error, _describe(self._missing())
        logger.warning("cannot consume from %s, retrying in %.1f s: %s", queues, delay, error)


def _describe(subscriptions: list[Subscription]) -> str:
    first = "".join(each.description for each in subscriptions[:1])
    return first + (f" and {len(subscriptions) - 1} more" if len(subscriptions) > 1 else "")
