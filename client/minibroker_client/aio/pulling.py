"""Taking one message at a time from a queue, for an iterator without a prefetch limit.

The iterator uses a consumer with a prefetch limit of 1 instead of `basic.get`, because an error of
`basic.get` would close the channel where a consumer ends quietly or waits for its queue. That
consumer takes the next message as soon as one is acked, so it only stays active in a fast loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import TYPE_CHECKING

from minibroker.common.interrupts import uninterruptible_if_embedded
from minibroker.common.signals import reraise_interrupt, suppress_errors
from minibroker.wire.amqp.spec import QueueDeclare

from ..lifecycle.consumers import needs_lasting_consumer
from ..lifecycle.pulling import (
    STALL_INTERVAL,
    SingleConsumers,
    has_limit,
    has_ready_messages,
    is_test_broker,
    stall_error,
)
from ..transport.steps import TRANSPORT_ERRORS

if TYPE_CHECKING:
    from .async_channel import Channel
    from .async_message import IncomingMessage
    from .backlog import Backlog

FAST_LOOP = 0.1
"""Seconds within which a fast loop asks for its next message."""
MAX_UNREAD = 1.0
"""Seconds after which a message that the application has not asked for is requeued."""


class AsyncPuller:
    """Starts, pauses and replaces the consumer of an iterator.

    Args:
        channel: The iterator's channel.
        queue: The queue name.
        exclusive: Whether the consumer is exclusive, so that no second one can be added.
        backlog: The iterator's unread messages.
        start: Starts a consumer with a prefetch limit of 1, and returns its tag.
        notify: Wakes the iterator. It receives the error if no consumer can deliver.
        is_awaited: Returns whether a task is waiting for a message.
    """

    def __init__(  # noqa: PLR0913 -- the iterator's parts
        self,
        channel: Channel,
        queue: str,
        exclusive: bool,
        backlog: Backlog,
        start: Callable[[], Awaitable[str]],
        notify: Callable[[Exception | None], None],
        is_awaited: Callable[[], bool],
    ) -> None:
        self._channel, self._queue, self._backlog = channel, queue, backlog
        self._is_exclusive, self._start, self._notify = exclusive, start, notify
        self._loop, self._is_awaited = channel._client._loop, is_awaited
        self.consumers = SingleConsumers()
        self.starting: asyncio.Task[None] | None = None
        """The task that is adding a consumer. It continues if the reader's wait is cancelled."""
        self._read_at = -inf
        self._is_fast = False
        self._is_limited_by_application = False
        self._timer: asyncio.TimerHandle | None = None
        self._watching: asyncio.Task[None] | None = None
        self._is_stalled = False
        declared = channel._client._topology.queues.get(queue)
        self.keeps_consumer = (
            exclusive
            or needs_lasting_consumer(declared)
            or is_test_broker(channel._shell.server_properties)
        )
        """Whether there is a consumer from the start, and it is never paused."""
        self._may_requeue = not (declared and declared.arguments.get("x-delivery-limit") in (0, 1))

    @property
    def _is_embedded(self) -> bool:
        return self._channel._is_embedded

    @uninterruptible_if_embedded
    def request(self) -> None:
        """Make sure that a consumer can deliver a message, because a task needs one."""
        if self._is_limited_by_application:
            return
        if self._is_exclusive and self.consumers.tags:
            self._watch_for_stall()
            return
        if self._read_at > -inf:
            self._is_fast = self._may_requeue and self._loop.time() - self._read_at < FAST_LOOP
            self._read_at = -inf  # the time spent waiting does not count
        if self.starting is not None:
            return
        channel = self._channel
        if not self.consumers.can_deliver(channel._lifecycle):
            self.starting = self._loop.create_task(self._add_consumer())
            self._watch_for_stall()
        elif self._is_fast and len(self.consumers.tags) == 1 and channel._shell.is_synchronous:
            # The ack has fetched the next message, and no cancel has to run before its reader.
            channel._client._dispatch()

    def _may_stall(self) -> bool:
        return self.consumers.may_stall(self._channel._lifecycle, self._queue, self._is_exclusive)

    def _watch_for_stall(self) -> None:
        if self._watching is None and self._may_stall():
            self._watching = self._loop.create_task(self._report_stall())

    async def _report_stall(self) -> None:
        """Fail the iterator if it waits beside ready messages. A delivery cancels this."""
        channel = self._channel
        await asyncio.sleep(STALL_INTERVAL / 10)  # before a batch's own timeout ends the wait
        while not self._is_stalled:
            if self.starting is None and self._is_awaited() and self._may_stall():
                check = has_ready_messages(channel._lifecycle, self._queue)
                self._is_stalled = await channel._client.undoing.finish(check)
            await asyncio.sleep(STALL_INTERVAL)
        self.on_wait_ended()
        self._stop_watching()

    def on_wait_ended(self) -> None:
        """Fail the iterator if nothing has arrived since the queue was seen to have messages."""
        if self._is_stalled and self._may_stall():
            self._notify(stall_error(self._queue))

    def _stop_watching(self) -> None:
        if self._watching is not None:
            self._watching.cancel()
            self._watching, self._is_stalled = None, False

    async def start_consumer(self) -> None:
        """Start a consumer. It has the channel's prefetch limit, if one has been set meanwhile."""
        tag = await self._start()
        self.consumers.tags.append(tag)
        self._is_limited_by_application = has_limit(self._channel._lifecycle.prefetch)

    @uninterruptible_if_embedded
    async def _add_consumer(self) -> None:
        failure = None
        try:
            if await self._is_queue_available():
                await self.start_consumer()
        except Exception as error:  # noqa: BLE001 -- the iterator raises it
            reraise_interrupt()
            failure = error
        finally:
            self.starting = None
        if self._backlog:
            self._stop_unneeded_consumers()
            self._start_timer()
        elif failure is None and self.consumers.can_deliver(self._channel._lifecycle):
            return  # a reader that was woken now could take a message before the pause
        self._notify(failure)

    async def _is_queue_available(self) -> bool:
        """Check a paused consumer's queue, and let the consumer end or wait if it is missing."""
        lifecycle = self._channel._lifecycle
        paused = [tag for tag in self.consumers.tags if tag in lifecycle.consumers.paused]
        with suppress_errors(*TRANSPORT_ERRORS):  # starting a consumer reports or survives these
            if paused and await lifecycle.rejection_of(QueueDeclare(self._queue, passive=True)):
                self.consumers.forget_deliveries()
                await lifecycle.resume_consumer(paused[0])
                return False
        return True

    def on_message(self, message: IncomingMessage, is_awaited: bool) -> None:
        """Handle a message that was added to the backlog, before its reader is woken."""
        if self._watching is not None:
            self._stop_watching()
        consumer = message._delivery.consumer
        self.consumers.record("" if consumer is None else consumer.tag, message)
        if self.starting is None:
            self._stop_unneeded_consumers()
        if not is_awaited:
            self._start_timer()

    def on_interrupted(self) -> None:
        """Record that the broker has requeued all unacked messages."""
        self.consumers.forget_deliveries()
        self._stop_watching()

    def on_read(self) -> None:
        """Record that the application has received a message."""
        self._read_at = self._loop.time()
        if not self._backlog:
            self._cancel_timer()

    def _stop_unneeded_consumers(self) -> None:
        # The tasks that send these cancels run before the reader, and therefore before its ack.
        for tag in self.consumers.take_surplus():
            self._channel._client.undoing.undo(self._channel._lifecycle.cancel(tag, None, True))
        if not self._is_fast:
            self._pause()

    def _pause(self) -> bool:
        """Pause the consumers if that is safe, and return whether they are paused."""
        channel, tags = self._channel, self.consumers.tags
        paused = channel._lifecycle.consumers.paused
        if self.keeps_consumer or self._is_limited_by_application:
            return False
        return all(tag in paused or channel._pause(tag) for tag in tags)

    @uninterruptible_if_embedded
    def _requeue_unread(self) -> None:
        self._timer = None
        if self._backlog and self.starting is None and self._pause():
            channel = self._channel
            for message in [self._backlog.popleft() for _ in range(len(self._backlog))]:
                channel._client.undoing.undo(channel._lifecycle.undo_get(message._delivery))

    def _start_timer(self) -> None:
        if self._may_requeue and not self.keeps_consumer and self._timer is None:
            self._timer = self._loop.call_later(MAX_UNREAD, self._requeue_unread)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def close(self) -> list[str]:
        """Stop all background work, and return the tags of the consumers to cancel."""
        self._cancel_timer()
        self._stop_watching()
        if self.starting is not None:
            self.starting.cancel()
        return self.consumers.take_all()
