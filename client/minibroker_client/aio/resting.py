"""Consumers to which the broker sends nothing for a while.

Some wait for their queue, which was not there when their connection came back. Others have enough
to do while others of their connection want messages: all comes over one connection, so what is sent
to a consumer without a prefetch limit would pile up here. It is cancelled instead, keeps what came,
and consumes again when it has room.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any

from minibroker.wire.amqp.spec import QueueDeclare

from ..exceptions import AMQPError, ChannelException
from ..resilience.recovery import left, resolve, restart_consumer
from ..transport.base import Listener
from .reconnecting import waits

if TYPE_CHECKING:
    from ..channel import Started
    from .channel import Channel

logger = logging.getLogger(__name__)
ENDS = "x-single-active-consumer", "x-expires"
"""Arguments of queues that notice when a consumer is not there for a while."""


class ConsumersWithoutQueue:
    """The consumers of one channel that wait for their queue to be declared."""

    def __init__(self, channel: Channel) -> None:
        self.consumers: dict[str, Started] = {}
        self._channel = channel
        self._task: asyncio.Task[None] | None = None

    def look(self) -> None:
        """Look for their queues from now on, as often as for a broker that is away."""
        if self.consumers and (self._task is None or self._task.done()):
            self._task = asyncio.get_running_loop().create_task(self._look_on())

    def stop(self) -> dict[str, Started]:
        """Look no more; those that still wait."""
        if self._task is not None:
            self._task.cancel()
            self._task = None
        consumers, self.consumers = self.consumers, {}
        return consumers

    async def _look_on(self) -> None:
        channel = self._channel
        pauses = waits(channel.connection.options)
        try:
            while self.consumers:
                await asyncio.sleep(next(pauses))
                for tag, started in list(self.consumers.items()):
                    if await self.is_there(started.queue) and tag in self.consumers:
                        channel.consumers[tag] = self.consumers.pop(tag)
                        await self.start(tag)
        except (AMQPError, OSError) as error:  # a lost connection comes back with them
            logger.warning("consumers of %s wait: %s", channel, error)

    async def start(self, tag: str) -> None:
        """Begin to consume anew, for a consumer of the channel."""
        channel = self._channel
        raw: Any = channel.raw
        prefetch = channel.consumers[tag].prefetch
        channel.watched = False  # an error is for this consumer alone
        try:
            if not await restart_consumer(channel, tag, channel.prefetch):
                await channel.open_again()
            elif channel.prefetch is not None and prefetch not in {None, channel.prefetch}:
                await resolve(raw.call(channel.prefetch))
        finally:
            channel.opened()

    async def is_there(self, queue: str, passive: bool = False) -> bool:
        """Whether there is a queue; one that was declared here is declared again.

        With `passive` it is only looked for.
        """
        connection = self._channel.connection
        topology = connection.topology
        raw: Any = await resolve(connection.shell.channel(Listener()))
        try:
            declared = topology.queues.get(queue)
            if declared is None or passive:
                await resolve(raw.call(QueueDeclare(queue, passive=True)))
            else:
                for method in (declared, *topology.bindings_of(queue)):
                    await resolve(raw.call(method))
        except ChannelException:
            return False
        finally:
            await resolve(raw.close())
        return True


class PausedConsumers:
    """The consumers of one channel that are cancelled until they have room again."""

    def __init__(self, channel: Channel) -> None:
        self.consumers: dict[str, Started] = {}
        self._channel = channel

    def begin(self, tag: str | None) -> bool:
        """Let the broker send nothing more to a consumer; whether it can be without."""
        channel = self._channel
        started = channel.consumers.get(tag or "")
        if tag is None or started is None or not self._may(started):
            return False
        self.consumers[tag] = channel.consumers.pop(tag)
        # Its callback gets what is on its way.
        leaving = left(channel.raw, tag, started.callback, started.no_ack)
        channel.connection.undoing.undo(leaving)
        return True

    def _may(self, started: Started) -> bool:
        """Whether nobody notices that it is not there: it is not what keeps its queue, or others
        from it, and goes on where it was.
        """
        queue = self._channel.connection.topology.queues.get(started.queue)
        if queue is None or queue.auto_delete or started.exclusive:
            return False
        arguments = queue.arguments
        return arguments.get("x-queue-type") != "stream" and not any(
            arguments.get(name) for name in ENDS
        )

    def end(self, tag: str | None) -> None:
        """A consumer has room, if it rested."""
        if tag in self.consumers:
            self._channel.connection.undoing.undo(self._go_on(tag))

    async def _go_on(self, tag: str) -> None:
        channel = self._channel
        there = await channel.missing.is_there(self.consumers[tag].queue, passive=True)
        started: Any = self.consumers.pop(tag, None)
        if started is None:  # it was left, or lost, meanwhile
            return
        channel.consumers[tag] = started
        if there:
            await channel.missing.start(tag)
        else:
            channel.on_cancelled(tag)

    def stop(self) -> dict[str, Started]:
        """The connection was lost, or the channel closed; those that rested."""
        consumers, self.consumers = self.consumers, {}
        return consumers
