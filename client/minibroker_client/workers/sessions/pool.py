"""The confirm channels of an asyncio connection, on which workers and job clients make requests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, cast

from minibroker.common.loop_thread import in_thread
from minibroker.wire.amqp import spec

from ...aio.async_channel import ERRORS, Channel
from ...aio.async_connection import Connection
from ...transport.declaration_scope import async_declaring
from ...transport.steps import TRANSPORT_ERRORS, SocketChannel
from ..dialects.channels import MAX_POOLED_CHANNELS, Channels
from ..messages.publishing import Headers, TrackedMessage, publish_batch


class ChannelPool(Channels):
    """An open connection and its reusable channels. The connection is never recovered."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.shell = connection._shell
        self.urls = connection._urls
        self._idle: list[Channel] = []
        self._limit = asyncio.Semaphore(MAX_POOLED_CHANNELS)

    @asynccontextmanager
    async def channel(self) -> AsyncIterator[Channel]:
        """Lend a channel to one task, so that a channel error cannot fail another task's call."""
        async with self._limit:
            while self._idle and self._idle[-1].closed:
                self._idle.pop()
            channel = self._idle.pop() if self._idle else await self.connection.channel()
            try:
                yield channel
            finally:
                self._idle.append(channel)

    async def call(self, method: spec.MethodRecord) -> Any:
        """Execute a method, and return its reply."""
        async with self.channel() as channel:
            return await channel._call(method)

    async def bind(self, *bindings: spec.QueueBind) -> None:
        """Bind queues to exchanges, in order. Over a socket, that takes one round trip."""
        if not self.shell.uses_socket:
            async with async_declaring():
                await super().bind(*bindings)
            return
        async with self.channel() as channel:
            socket = cast("SocketChannel", channel._transport.socket_channel)
            for each in bindings[:-1]:  # an error closes the channel, and so fails the last one
                socket.send_nowait(each._replace(nowait=True))
            await channel._call(bindings[-1])

    async def run_in_process(self, function: Callable[[bool], Any]) -> Any:
        """Call a function in the event loop, and again in a new thread if it would block."""
        result = function(False)
        return await in_thread(partial(function, True)) if result is None else result

    async def send(self, queue: str, body: Any, **options: Any) -> None:
        """Publish to a queue and await the confirm. Raises `MessageReturned` if it is missing.

        Where a Kombu program's queue would look missing, that requires `mandatory=True`.
        """
        options.setdefault("mandatory", not self.shell.has_implicit_queues)
        async with self.channel() as channel:
            await channel.default_exchange.publish(body, queue, **options)

    async def send_batch(
        self,
        routing_key: str,
        messages: Sequence[TrackedMessage],
        exchange: str = "",
        headers: Headers = None,
        mandatory: bool = True,
    ) -> None:
        """Publish the unconfirmed messages in order, with additional headers, as `send` does."""
        route = exchange, routing_key, mandatory and not self.shell.has_implicit_queues
        async with self.channel() as channel:
            raw = channel._transport
            try:
                await publish_batch(self.shell, raw, route, messages, headers)
            except ERRORS as error:
                channel._on_error(raw, error)
                raise

    async def drop_if_silent(self, seconds: float) -> None:
        """Abort the connection if its server does not answer, long before heartbeats would."""
        with suppress(*TRANSPORT_ERRORS):
            try:
                async with asyncio.timeout(seconds):
                    channel = await self.connection.channel(confirm=False)
            except TimeoutError:
                if self.shell.blocked is None:
                    self.shell.abort_as_silent(f"no reply within {seconds:g} seconds")
            else:
                await channel.close()

    async def close(self) -> None:
        """Close the connection. If this is cancelled, stop waiting for the broker."""
        try:
            with suppress(*TRANSPORT_ERRORS):
                await self.connection.close()
        except asyncio.CancelledError:
            self.shell.abort()
            raise
