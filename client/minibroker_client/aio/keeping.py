"""Keeps the messages that fail in an asyncio consumer. See `dead_lettering.keeping`."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..dead_lettering.keeping import Fate, Keeper, decide
from ..exceptions import EncodeError, MessageNotKept, SerializationError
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
        fate = decide(
            channel._lifecycle, delivery, queue, declared, _is_undecodable(message, error)
        )
        try:
            if fate is Fate.KEEP:
                async with self._lock:
                    await self._keeper.keep(channel._lifecycle, delivery, queue, error)
        except MessageNotKept as failure:
            await channel._fail_consumers(queue, failure)  # first, or they would receive it again
            if message._is_unsettled:
                await message.requeue()
            raise
        except asyncio.CancelledError:
            if message._is_unsettled and channel._lifecycle.holds(delivery):
                message.requeue()
            raise
        if fate is not Fate.LEAVE and message._is_unsettled:
            await (message.reject() if fate is Fate.REJECT else message.ack())

    async def close(self) -> None:
        """Close the second connection."""
        await self._keeper.close()


def _is_undecodable(message: IncomingMessage, error: BaseException) -> bool:
    is_decoding = isinstance(error, SerializationError) and not isinstance(error, EncodeError)
    return is_decoding and "payload" not in vars(message)
