"""The state of an asyncio connection, whose consumers and reconnects run in the background.

No call could raise their errors. So it retries the declarations that recovery could not make, and
reports the end of a consumer to `wait_closed`.
"""

from __future__ import annotations

import asyncio
import logging

from ..exceptions import ConsumerCancelled
from ..lifecycle.connection import ConnectionLifecycle
from ..lifecycle.consumers import StartedConsumer, describe_cancellation
from ..lifecycle.policy import ASYNCIO
from ..lifecycle.reconnect import Backoff
from ..settings.records import RetrySettings
from ..transport.steps import TRANSPORT_ERRORS, ChannelIO
from .shells import AsyncShell

logger = logging.getLogger(__name__)
RESUMING = "Consume again, or connect with recover=True to have that done"


class Lifecycle(ConnectionLifecycle[AsyncShell[ChannelIO]]):
    """A lifecycle that repeats rejected declarations with the delays in `retry`."""

    def __init__(self, retry: RetrySettings) -> None:
        super().__init__(ASYNCIO)
        self._retry = retry
        self._redeclaring: asyncio.Task[None] | None = None
        self._failures: dict[str, Exception] = {}
        """The unreported errors that have ended consumers, by queue."""
        self._waiters: set[asyncio.Future[Exception]] = set()

    def on_consumer_lost(self, consumer: StartedConsumer) -> None:
        """Report a consumer that the broker has cancelled."""
        cause = describe_cancellation(consumer.queue)
        self.on_consumer_failed(consumer.queue, ConsumerCancelled(f"{cause}. {RESUMING}"))

    def on_channel_failed(self, queue: str, error: Exception) -> None:
        """Report a consumer that has ended because an error has closed its channel."""
        cause = f"the consumer of queue {queue!r} has ended with its channel: {error}"
        logger.warning("%s", cause)
        failure = ConsumerCancelled(f"{cause}. {RESUMING}")
        failure.__cause__ = error
        self.on_consumer_failed(queue, failure)

    def on_consumer_failed(self, queue: str, error: Exception) -> None:
        """Pass the error that has ended a consumer to the current or the next `next_failure`."""
        waiters = [each for each in self._waiters if not each.done()]
        for waiter in waiters:
            waiter.set_result(error)
        if not waiters:
            self._failures[queue] = error

    def next_failure(self) -> asyncio.Future[Exception]:
        """Return a future for the error of a consumer that has ended and was not replaced."""
        waiter: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()
        self._waiters.add(waiter)
        waiter.add_done_callback(self._waiters.discard)
        while self._failures and not waiter.done():
            queue, error = self._failures.popitem()
            if not self.is_consumed(queue):
                waiter.set_result(error)
        return waiter

    def on_declarations_rejected(self) -> None:
        """Start retrying in a task, unless it is running."""
        task, shell = self._redeclaring, self.transport
        if shell is not None and (task is None or task.done()):
            self._redeclaring = asyncio.create_task(self._redeclare(shell))

    async def _redeclare(self, shell: AsyncShell[ChannelIO]) -> None:
        backoff, rejections = Backoff(self._retry), self.rejections
        pending = rejections.ends()
        while pending and not shell.closed:
            await asyncio.sleep(backoff.next_delay())
            pending |= rejections.ends()
            if error := rejections.take_error():
                logger.warning("retrying declarations: %s", error)
            try:
                await self.replay(shell).restore(pending)
            except TRANSPORT_ERRORS as failure:
                logger.warning("cannot retry the rejected declarations yet: %s", failure)
            else:
                pending = rejections.ends()

    def disconnect(self) -> AsyncShell[ChannelIO] | None:
        """Stop retrying, because the next connection replays all declarations."""
        task, self._redeclaring = self._redeclaring, None
        if task is not None:
            task.cancel()
        return super().disconnect()
