"""A queue to iterate over."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, Self

from ..prefetching import acked_when_asked_for, counts_returns, patient, settled
from ..transport.base import Arguments, Declared
from .async_message import IncomingMessage, SettledIncomingMessage
from .async_producer import Exchange, name_of

if TYPE_CHECKING:
    from .async_channel import Channel

TURN = 100
"""Messages that are taken in one turn of the loop."""


class Queue:
    """A declared queue: `async for message in queue`."""

    def __init__(self, channel: Channel, declared: Declared) -> None:
        self.channel = channel
        self.name = declared.queue
        self.declared = declared
        """The broker's answer, with the counts of messages and consumers at that time."""

    def __aiter__(self) -> AsyncIterator[IncomingMessage]:
        return ForLoopIterator(self.iterator())

    def iterator(
        self, *, no_ack: bool = False, exclusive: bool = False, arguments: Arguments = None
    ) -> QueueIterator:
        """The messages of this queue as they come, for `async with` and `async for`.

        At the end of the block the consumer is cancelled, and what came and was not asked for is
        back in the queue, in order. How many come ahead is for `Channel.qos`.
        """
        return QueueIterator(self, no_ack, exclusive, arguments)

    async def bind(
        self, exchange: Exchange | str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Route from an exchange to this queue."""
        await self.channel.bind_queue(self.name, name_of(exchange), routing_key, arguments)

    async def unbind(
        self, exchange: Exchange | str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Undo `bind`."""
        await self.channel.unbind_queue(self.name, name_of(exchange), routing_key, arguments)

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
        """Let a function, or a coroutine function, have the messages; see `Channel.consume`."""
        return await self.channel.consume(
            self.name, callback, tag=tag, no_ack=no_ack, exclusive=exclusive,
            arguments=arguments, on_cancel=on_cancel, limit=limit,
        )  # fmt: skip

    async def cancel(self, tag: str) -> None:
        """Stop a consumer that `consume` has started."""
        await self.channel.cancel(tag)

    async def get(self, no_ack: bool = False) -> IncomingMessage | None:
        """The first ready message, None when there is none."""
        return await self.channel.get(self.name, no_ack)

    async def purge(self) -> int:
        """Remove all ready messages; returns how many."""
        return await self.channel.purge_queue(self.name)

    async def delete(self) -> int:
        """Delete it; returns how many messages it held."""
        return await self.channel.delete_queue(self.name)

    def __repr__(self) -> str:
        return f"<Queue {self.name!r}>"


class QueueIterator:
    """One consumer of a queue. Awaiting a message may be cancelled without losing one.

    Several tasks may ask for messages; each gets its own, in turn.
    """

    def __init__(self, queue: Queue, no_ack: bool, exclusive: bool, arguments: Arguments) -> None:
        self._queue = queue
        self.channel = channel = queue.channel
        declared = channel.connection.topology.queues.get(queue.name)
        ends = declared is not None and (declared.exclusive or declared.auto_delete)
        self._acks = no_ack and acked_when_asked_for(queue.name, ends, channel.transactional)
        """Whether each message is acked when it is asked for."""
        self._options = (
            (False, exclusive, patient(arguments)) if self._acks else (no_ack, exclusive, arguments)
        )
        self._few = declared is not None and counts_returns(declared.arguments)
        self._messages = channel.new_backlog()
        self._waiters: deque[asyncio.Future[None]] = deque()
        self._tag: str | None = None
        """Of the consumer, as long as that has to be cancelled."""
        self._turn = TURN
        self._begun = False
        self._starting = asyncio.Lock()
        self._loop = channel.connection.loop
        self._ended = False
        self._error: Exception | None = None

    async def __aenter__(self) -> Self:
        no_ack, exclusive, arguments = self._options
        channel = self.channel
        channel.iterators.add(self)
        try:
            self._tag = await channel.start(
                self._queue.name, self._came, "", no_ack, exclusive, arguments, self._end,
                self._messages, self._few,
            )  # fmt: skip
        except BaseException:
            channel.iterators.discard(self)
            raise
        self._begun = True
        if self._ended:  # it was closed meanwhile
            await self.close()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Cancel the consumer. What was not asked for is back in the queue when this returns."""
        leaving = self._start_leaving()
        if leaving is not None:
            await self.channel.connection.undoing.end_of(leaving)

    async def aclose(self) -> None:
        """`close`, by the name that `contextlib.aclosing` calls."""
        await self.close()

    def abandon(self) -> None:
        """Begin to `close`, from any thread. The connection's next call waits for the end."""
        loop = self._loop
        if self._tag is None or loop.is_closed():
            return
        if asyncio._get_running_loop() is loop:
            self._start_leaving()
        else:
            loop.call_soon_threadsafe(self._start_leaving)

    def _start_leaving(self) -> asyncio.Task[None] | None:
        """End the iteration. Returns the task that cancels the consumer, if there still is one."""
        channel = self.channel
        tag, self._tag = self._tag, None
        self._end()
        channel.iterators.discard(self)
        if tag is None:
            return None
        return channel._start_leaving(tag, self._messages.take_unacked, False, self._messages)

    def __aiter__(self) -> AsyncIterator[IncomingMessage]:
        return self if self._begun else ForLoopIterator(self)

    async def __anext__(self) -> IncomingMessage:
        """The next message. Ends when the broker cancels the consumer.

        Raises what closed the channel, or the connection if that does not come back by itself.
        """
        if asyncio._get_running_loop() is not self._loop:
            self.channel.connection.check_loop()
        if not self._begun and not self._ended:
            async with self._starting:  # several tasks may ask first
                if not self._begun:
                    await self.__aenter__()
        self._turn -= 1
        if self._turn < 0:  # a loop over what is there already would hold up all others
            self._turn = TURN
            await asyncio.sleep(0)
        while not self._messages:
            if self._error is not None:
                raise self._error
            if self._ended:
                raise StopAsyncIteration
            await self._wait()
        message: IncomingMessage = self._messages.take()
        return settled(message, SettledIncomingMessage) if self._acks else message

    async def _wait(self) -> None:
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled():
                self._wake(1)  # the message that it was woken for goes to the next
            elif waiter in self._waiters:
                self._waiters.remove(waiter)
            raise

    def _came(self, message: IncomingMessage) -> None:
        self._messages.put(message)
        self._wake(1)

    def _wake(self, count: int) -> None:
        while count and self._waiters:
            waiter = self._waiters.popleft()
            if not waiter.done():
                waiter.set_result(None)
                count -= 1

    def _end(self, _tag: str = "") -> None:
        self._ended = True
        self._wake(len(self._waiters))

    def lost(self, error: Exception | None) -> None:
        """The connection was lost, or the channel closed: unacked messages will come again.

        With an error the loss is for good, and the error is raised when a message is asked for.
        """
        self._messages.take_unacked()
        if error is not None and self._error is None:
            self._error = error
            self._wake(len(self._waiters))


class ForLoopIterator:
    """`async for message in queue`: a consumer that begins and ends with the loop.

    After a `break` Python calls nothing but `__del__`. That cancels the consumer, and the next call
    on the connection waits until the messages are back in the queue.
    """

    def __init__(self, messages: QueueIterator) -> None:
        self._messages = messages
        self._task: asyncio.Task[Any] | None = None
        self._shared = False
        """Whether several tasks ask for messages: one that is cancelled does not end it then."""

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
        """End it, as `QueueIterator.close`."""
        await self._messages.close()

    def __del__(self) -> None:
        self._messages.abandon()
