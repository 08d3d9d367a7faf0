"""Two asyncio clients with the same workload: publish with confirms, consume with acks."""

from __future__ import annotations

import asyncio
from typing import Any

import aio_pika

from minibroker_client import aio

__all__ = ["AioPika", "Ours"]

PREFETCH = 1000
CONCURRENCY = 100
"""The number of publishes that await their confirms concurrently."""
BODY = b"x" * 100


class Ours:
    """The workload implemented with `minibroker_client.aio`."""

    name = "minibroker_client.aio"

    async def open(self, url: str) -> None:
        """Connect and declare the queue."""
        self._connection = await aio.connect(url)
        self._channel = await self._connection.channel()
        await self._channel.qos(PREFETCH)
        self._queue = await self._channel.declare_queue("bench-ours")

    async def publish(self, number: int) -> None:
        """Publish `number` messages and wait for their confirms."""
        publish, queue = self._channel.publish, self._queue.name
        for first in range(0, number, CONCURRENCY):
            count = min(CONCURRENCY, number - first)
            await asyncio.gather(*(publish("", queue, BODY) for _ in range(count)))

    async def consume(self, number: int) -> None:
        """Consume and ack `number` messages."""
        async with self._queue.iterator() as messages:
            for _ in range(number):
                (await anext(messages)).ack()

    async def purge(self) -> None:
        """Purge the queue."""
        await self._queue.purge()

    async def close(self) -> None:
        """Close the connection."""
        await self._connection.close()


class AioPika:
    """The workload implemented with aio-pika, which enables confirms by default."""

    name = "aio-pika"

    async def open(self, url: str) -> None:
        """Connect and declare the queue."""
        self._connection: Any = await aio_pika.connect(url)
        self._channel = await self._connection.channel()
        await self._channel.set_qos(PREFETCH)
        self._queue = await self._channel.declare_queue("bench-theirs")

    async def publish(self, number: int) -> None:
        """Publish `number` messages and wait for their confirms."""
        publish, queue = self._channel.default_exchange.publish, self._queue.name
        for first in range(0, number, CONCURRENCY):
            count = min(CONCURRENCY, number - first)
            await asyncio.gather(*(publish(aio_pika.Message(BODY), queue) for _ in range(count)))

    async def consume(self, number: int) -> None:
        """Consume and ack `number` messages."""
        async with self._queue.iterator() as messages:
            for _ in range(number):
                await (await anext(messages)).ack()

    async def purge(self) -> None:
        """Purge the queue."""
        await self._queue.purge()

    async def close(self) -> None:
        """Close the connection."""
        await self._connection.close()
