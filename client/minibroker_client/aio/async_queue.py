"""Queues and queue iterators for asyncio."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from minibroker.common.interrupts import uninterruptible, uninterruptible_if_embedded
from minibroker.common.publish_roles import hand_out

from ..exceptions import ConsumerCancelled
from ..lifecycle.consumers import describe_cancellation, is_quorum
from ..lifecycle.prefetching import ack_and_convert, should_ack_on_read, without_consumer_timeout
from ..lifecycle.pulling import has_limit, is_only_reader, is_prefetching_harmless
from ..transport.base import Arguments, Declared
from .async_message import IncomingMessage, SettledIncomingMessage
from .async_producer import Exchange, name_of
from .pulling import AsyncPuller

if TYPE_CHECKING:
    from .async_channel import Channel

MESSAGES_PER_ITERATION = 100
"""The number of messages after which an iterator lets other tasks run."""


class Queue:
    """A queue returned by `Channel.declare_queue`. Consume it with `async for message in queue`.

    Args:
        channel: The channel to use.
        declared: The broker's reply to the declaration.
    """

    def __init__(self, channel: Channel, declared: Declared) -> None:
        self.channel = channel
        self.name = declared.queue
        self.declared = declared
        """The broker's reply to the declaration, with the message and consumer counts
        at that time.
        """
        self._consumer_arguments: Arguments = None
        """The defaults from the `minibroker_client.Queue` that was declared."""

    def __aiter__(self) -> AsyncIterator[IncomingMessage]:
        return ForLoopIterator(self.iterator())

    def iterator(
        self, *, no_ack: bool = False, exclusive: bool = False, arguments: Arguments = None
    ) -> QueueIterator:
        """Create an iterator over the queue's messages, for `async with` and `async for`.

        The iterator takes one message at a time, unless `Channel.qos` has set a prefetch limit.
        When the `async with` block ends, the consumer is cancelled and unread prefetched messages
        are requeued in order.

        Args:
            no_ack: Yield messages that need no ack.
            exclusive: Require this to be the queue's only consumer.
            arguments: Consumer arguments, such as `x-priority` or `x-stream-offset`.

        Returns:
            The iterator. Its consumer starts on first use.
        """
        return QueueIterator(self, no_ack, exclusive, arguments or self._consumer_arguments)

    async def bind(
        self, exchange: Exchange | str, routing_key: str | None = None, arguments: Arguments = None
    ) -> None:
        """Bind the queue to an exchange.

        Args:
            exchange: The exchange or its name.
            routing_key: The binding key. Defaults to the queue's name.
            arguments: Binding arguments.
        """
        key = self.name if routing_key is None else routing_key
        await self.channel.bind_queue(self.name, name_of(exchange), key, arguments)

    async def unbind(
        self, exchange: Exchange | str, routing_key: str | None = None, arguments: Arguments = None
    ) -> None:
        """Remove a binding between the queue and an exchange.

        Args:
            exchange: The exchange or its name.
            routing_key: The key that the binding was created with. Defaults to the queue's name.
            arguments: The arguments that the binding was created with.
        """
        key = self.name if routing_key is None else routing_key
        await self.channel.unbind_queue(self.name, name_of(exchange), key, arguments)

    async def consume(  # noqa: PLR0913 -- as Channel.consume
        self,
        callback: Callable[[Any], object],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
        on_cancel: Callable[[str], object] | None = None,
        limit: int | None = None,
    ) -> str:
        """Start a consumer that passes each message to a callback. See `Channel.consume`.

        Args:
            callback: Called with each `IncomingMessage`. A coroutine function runs as one task per
                message.
            tag: The consumer tag. If it is empty, one is generated.
            no_ack: Use auto-ack mode.
            exclusive: Require this to be the queue's only consumer.
            arguments: Consumer arguments.
            on_cancel: Called with the consumer tag if the consumer ends without `cancel`.
            limit: The maximum number of concurrent callback tasks.

        Returns:
            The consumer tag.
        """
        return await self.channel.consume(
            self.name, callback, tag=tag, no_ack=no_ack, exclusive=exclusive,
            arguments=arguments or self._consumer_arguments, on_cancel=on_cancel, limit=limit,
        )  # fmt: skip

    async def cancel(self, tag: str) -> None:
        """Cancel a consumer.

        Args:
            tag: The tag that `consume` returned.
        """
        await self.channel.cancel(tag)

    async def get(self, no_ack: bool = False) -> IncomingMessage | None:
        """Fetch one message without waiting for one to arrive.

        Args:
            no_ack: Return a message that needs no ack.

        Returns:
            The first ready message, or `None` if the queue is empty.
        """
        return await self.channel.get(self.name, no_ack)

    async def purge(self) -> int:
        """Remove all ready messages from the queue and return the number removed."""
        return await self.channel.purge_queue(self.name)

    async def delete(self, if_unused: bool = True, if_empty: bool = True) -> int:
        """Delete the queue, by default only if it has neither consumers nor messages.

        Args:
            if_unused: Delete the queue only if it has no consumers.
            if_empty: Delete the queue only if it has no messages.

        Returns:
            The number of messages deleted with the queue.

        Raises:
            PreconditionFailed: The `if_unused` or `if_empty` condition is not met.
            ValueError: The queue is a quorum queue, which supports neither condition.
        """
        # The broker would close the connection, with an error that names no remedy.
        if (if_unused or if_empty) and is_quorum(await self.channel._describe(self.name)):
            raise ValueError(
                f"quorum queue {self.name!r} cannot be deleted on a condition. To delete it with "
                "any messages and consumers, pass if_unused=False and if_empty=False"
            )
        return await self.channel.delete_queue(self.name, if_unused, if_empty)

    def __repr__(self) -> str:
        return f"<Queue {self.name!r}>"


class QueueIterator:
    """An async iterator over the messages of one consumer. Create one with `Queue.iterator`.

    Cancelling a wait for the next message loses no message. Several tasks may share the iterator;
    each message goes to one of them, in the order in which they started waiting.

    Args:
        queue: The queue to consume from.
        no_ack: Yield messages that need no ack.
        exclusive: Require this to be the queue's only consumer.
        arguments: Consumer arguments.
    """

    def __init__(self, queue: Queue, no_ack: bool, exclusive: bool, arguments: Arguments) -> None:
        self._queue = queue
        self.channel = channel = queue.channel
        declared = channel._client._topology.queues.get(queue.name)
        self._may_prefetch = is_prefetching_harmless(queue.name, declared, exclusive)
        """Whether the consumer prefetches even without a prefetch limit."""
        ends = declared is not None and (declared.exclusive or declared.auto_delete)
        self._acks_on_read = no_ack and should_ack_on_read(
            queue.name, ends and self._may_prefetch, channel._transactional
        )
        """Whether each message is acked when it is read."""
        if self._acks_on_read and is_quorum(declared):
            arguments = without_consumer_timeout(arguments)
        self._options = no_ack and not self._acks_on_read, exclusive, arguments
        self._messages = channel._new_backlog()
        self._waiters: deque[asyncio.Future[None]] = deque()
        self._tag: str | None = None
        """The consumer tag, while the consumer still has to be cancelled."""
        self._puller: AsyncPuller | None = None
        """The owner of the consumer instead, if the iterator takes one message at a time."""
        self._until_yield = MESSAGES_PER_ITERATION
        self._begun = False
        self._starting = asyncio.Lock()
        self._loop = channel._client._loop
        self._ended = False
        self._error: Exception | None = None

    @property
    def _is_embedded(self) -> bool:
        return self.channel._is_embedded

    @uninterruptible_if_embedded
    async def __aenter__(self) -> Self:
        no_ack, exclusive, _ = self._options
        channel, name = self.channel, self._queue.name
        channel.iterators.add(self)
        try:
            declared = channel._lifecycle.declaration_of(name)
            if declared is not None and is_only_reader(declared, exclusive):
                described = await channel._describe(name)  # the default type may be quorum
                self._may_prefetch = is_prefetching_harmless(name, described, exclusive)
            if self._may_prefetch or no_ack or has_limit(channel._lifecycle.prefetch):
                self._tag = await self._consume()
            else:
                self._puller = puller = AsyncPuller(
                    channel, name, exclusive, self._messages, self._consume_one,
                    self._on_consumer_added, partial(bool, self._waiters),
                )  # fmt: skip
                if puller.keeps_consumer:
                    await puller.start_consumer()
                    self._puller = puller  # again, in case the iterator was closed meanwhile
        except BaseException:
            channel.iterators.discard(self)
            raise
        self._begun = True
        if self._ended:  # it was closed meanwhile
            await self.close()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _consume(self, default_prefetch: int = 0) -> str:
        no_ack, exclusive, arguments = self._options
        return await self.channel._start_consumer(
            self._queue.name, self._on_message, "", no_ack, exclusive, arguments, self._end,
            self._messages, default_prefetch,
        )  # fmt: skip

    async def _consume_one(self) -> str:
        tag = await self._consume(default_prefetch=1)
        self._messages.tag = ""  # or the backlog would resume a consumer that the puller has paused
        return tag

    def _on_consumer_added(self, error: Exception | None) -> None:
        self._error = self._error or error
        self._wake(len(self._waiters))

    async def close(self) -> None:
        """Cancel the consumer and wait until unread prefetched messages have been requeued."""
        starting = None if self._puller is None else self._puller.starting
        for cancelling in self._start_cancelling():
            await self.channel._client.undoing.end_of(cancelling)
        if starting is not None:
            await asyncio.wait([starting])

    async def aclose(self) -> None:
        """Close the iterator. This is the name for `close` that `contextlib.aclosing` calls."""
        await self.close()

    def _abandon(self) -> None:
        """Start closing, from any thread. The connection's next call waits until that is done."""
        loop = self._loop
        if (self._tag is None and self._puller is None) or loop.is_closed():
            return
        if asyncio._get_running_loop() is loop:
            self._start_cancelling()
        else:
            loop.call_soon_threadsafe(self._start_cancelling)

    def _start_cancelling(self) -> list[asyncio.Task[None]]:
        """End the iteration. Returns the tasks that cancel the remaining consumers."""
        channel = self.channel
        tags = [] if self._tag is None else [self._tag]
        if self._puller is not None:
            tags += self._puller.close()
        self._tag = self._puller = None
        self._end()
        channel.iterators.discard(self)
        return [channel._stop_consumer(tag, self._messages) for tag in tags]

    def __aiter__(self) -> AsyncIterator[IncomingMessage]:
        return self if self._begun else ForLoopIterator(self)

    async def __anext__(self) -> IncomingMessage:
        """Return the next message. Iteration stops when this connection deletes the queue.

        Raises `ConsumerCancelled` if the broker cancels the consumer for another reason, or the
        error that closed the channel, or the connection if it is not being recovered. Raises
        `PrefetchRequired` if the queue withholds the message until an earlier one is settled.
        """
        if asyncio._get_running_loop() is not self._loop:
            self.channel._client._check_loop()
        if not self._begun and not self._ended:
            async with self._starting:  # several tasks may ask first
                if not self._begun:
                    await self.__aenter__()
        self._until_yield -= 1
        if self._until_yield < 0:  # a long backlog must not starve other tasks
            self._until_yield = MESSAGES_PER_ITERATION
            await asyncio.sleep(0)
        while not self._messages:
            if self._error is not None:
                raise self._error
            if self._ended:
                raise StopAsyncIteration
            await self._wait()
        message = self._messages.take()
        if self._puller is not None:
            self._puller.on_read()
            self._wake(1)  # another waiting task must request its own message
        if self.channel._directory_id:
            hand_out(message)
        return ack_and_convert(message, SettledIncomingMessage) if self._acks_on_read else message

    async def _wait(self) -> None:
        if self._puller is not None:
            self._puller.request()
            if self._messages or self._ended or self._error:
                return
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled():
                self._wake(1)  # pass the message on to the next waiting task
            elif waiter in self._waiters:
                self._waiters.remove(waiter)
            if self._puller is not None:
                self._puller.on_wait_ended()
            raise

    def _on_message(self, message: IncomingMessage) -> None:
        self._messages.put(message)
        if self._puller is not None:
            self._puller.on_message(message, bool(self._waiters))
            if self._puller.starting is not None:
                return  # the puller may first have to pause the new consumer
        self._wake(1)

    def _wake(self, count: int) -> None:
        while count and self._waiters:
            waiter = self._waiters.popleft()
            if not waiter.done():
                waiter.set_result(None)
                count -= 1

    def _end(self, _tag: str = "") -> None:
        if self._messages.is_lost and not self._ended:
            cause = describe_cancellation(self._queue.name)
            self._error = self._error or ConsumerCancelled(
                f"{cause}. Declare it again, and start a new iterator"
            )
        self._ended = True
        self._wake(len(self._waiters))

    async def _fail(self, error: Exception) -> None:
        """Close the iterator, so that iteration raises `error`."""
        self._error = self._error or error
        await self.close()

    def _interrupt(self, error: Exception | None) -> None:
        """Discard the unacked messages after the channel or connection has ended.

        With an `error`, the consumer will not be restored, and iteration raises the error.
        """
        self._messages.discard_unacked()
        if self._puller is not None:
            self._puller.on_interrupted()
        if error is not None and self._error is None:
            self._error = error
            self._wake(len(self._waiters))


class ForLoopIterator:
    """The iterator of `async for message in queue`, whose consumer ends with the loop.

    After a `break` Python calls nothing but `__del__`. That cancels the consumer, and the next call
    on the connection waits until the messages are back in the queue.
    """

    def __init__(self, messages: QueueIterator) -> None:
        self._messages = messages
        self._task: asyncio.Task[Any] | None = None
        self._shared = False
        """Whether several tasks iterate. Cancelling one of them then does not end the consumer."""

    def __aiter__(self) -> ForLoopIterator:
        return self

    async def __anext__(self) -> IncomingMessage:
        task = asyncio.current_task()
        if task is not self._task:
            self._shared = self._task is not None
            self._task = task
        try:
            return await anext(self._messages)
        except BaseException:
            if not self._shared:
                await self.aclose()
            raise

    async def aclose(self) -> None:
        """Close the underlying `QueueIterator`."""
        await self._messages.close()

    @uninterruptible
    def __del__(self) -> None:
        self._messages._abandon()
