"""Keeps the messages that fail in an asyncio consumer. See `dead_lettering.keeping`."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..dead_lettering.keeping import Fate, Keeper, decide
from ..exceptions import MessageNotKept
from ..transport.steps import ChannelSource

if TYPE_CHECKING:
    from .async_channel import Channel
    from .async_connection import Connection
    from .async_message import IncomingMessage


@dataclass(slots=True, eq=False)
class AsyncCopyConnection:
    """A `CopyConnection` in the consumer's event loop."""

    connection: Connection
    channel: Channel | None = None

    @property
    def source(self) -> ChannelSource:
        """The transport connection."""
        return self.connection._shell

    async def publish(self, queue: str, body: bytes, properties: dict[str, Any]) -> None:
        """Publish a mandatory message, and wait for its confirm."""
        self.channel = self.channel or await self.connection.channel()
        await self.channel.publish("", queue, body, properties, mandatory=True)

    async def close(self) -> None:
        """Close the connection."""
        await self.connection.close()


class AsyncKeeper:
    """Settles the failed messages of one connection. Their copies are published in order."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._keeper = Keeper(self._connect)
        self._lock = asyncio.Lock()

    async def _connect(self) -> AsyncCopyConnection:
        second = await self._connection._open_another()
        second.recovers = False  # after an outage, the broker redelivers the original
        if self._connection.is_closed:  # `close` has found nothing to close
            await second.close()
        return AsyncCopyConnection(second)

    async def settle(self, message: IncomingMessage, error: BaseException) -> None:
        """Keep or reject a message. If it cannot be kept, end its consumer and requeue it."""
        channel, delivery, (queue, declared) = message.channel, message._delivery, message._source
        fate = decide(channel._lifecycle, delivery, queue, declared, message._is_undecodable(error))
        try:
            if fate is Fate.KEEP:
                async with self._lock:
                    await self._keeper.keep(channel._lifecycle, delivery, queue, error)
        except MessageNotKept as failure:
            await _fail_consumers(channel, queue, failure)  # first, or they would receive it again
            message._requeue_if_held()
            raise
        except asyncio.CancelledError:
            message._requeue_if_held()
            raise
        if fate is not Fate.LEAVE and message._is_unsettled:
            await (message.reject() if fate is Fate.REJECT else message.ack())

    async def close(self) -> None:
        """Close the second connection."""
        await self._keeper.close()


async def _fail_consumers(channel: Channel, queue: str, error: Exception) -> None:
    """End the channel's consumers of a queue, and pass them the reason."""
    consumers = channel._lifecycle.consumers
    for iterator in [each for each in list(channel.iterators) if each._queue.name == queue]:
        await iterator._fail(error)
    for tag in consumers.tags_of(queue):
        if (backlog := channel._backlogs.pop(tag, None)) is None:
            continue
        on_cancel = consumers.cancel_callbacks.pop(tag, None)
        await channel._client.undoing.end_of(channel._stop_consumer(tag, backlog))
        if on_cancel is None:
            channel._client._lifecycle.on_consumer_failed(queue, error)
        else:
            channel._client._loop.call_soon(on_cancel, tag)
