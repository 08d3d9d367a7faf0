"""An asyncio workload on a backend queue, using our client or the backend's own library."""

from __future__ import annotations

import asyncio
import secrets
from importlib import import_module
from typing import TYPE_CHECKING, Any, Protocol

from minibroker_client import aio

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

__all__ = ["AsyncClient", "NatsPy", "Ours", "RedisPy", "run_concurrently"]

PREFETCH = 100
RECEIVE_TIMEOUT = 60
"""Seconds to wait for the next message."""
BODY = b"x" * 100


class AsyncClient(Protocol):
    """An asyncio client with its own connection and queue."""

    name: str

    async def open(self, url: str) -> None:
        """Connect and create the queue."""

    async def publish(self) -> None:
        """Publish a message and wait until the backend has stored it."""

    async def get(self) -> None:
        """Fetch one message and ack it."""

    async def consume(self, number: int) -> None:
        """Consume and ack `number` messages."""

    async def purge(self) -> None:
        """Purge the queue."""

    async def close(self) -> None:
        """Delete the queue, and disconnect."""


async def run_concurrently(
    step: Callable[[], Coroutine[Any, Any, None]], number: int, tasks: int
) -> None:
    """Run `step` a total of `number` times, spread over `tasks` concurrent tasks."""

    async def work() -> None:
        for _ in range(number // tasks):
            await step()

    await asyncio.gather(*(work() for _ in range(tasks)))


class Ours:
    """The workload implemented with `minibroker_client.aio`."""

    name = "minibroker_client.aio"

    async def open(self, url: str) -> None:
        self._connection = await aio.connect(url)
        self._channel = await self._connection.channel()
        await self._channel.qos(PREFETCH)
        self._queue = await self._channel.declare_queue(f"bench{secrets.token_hex(6)}")

    async def publish(self) -> None:
        await self._channel.publish("", self._queue.name, BODY)

    async def get(self) -> None:
        message = await self._queue.get()
        assert message is not None
        message.ack()

    async def consume(self, number: int) -> None:
        async with self._queue.iterator() as messages:
            for _ in range(number):
                (await anext(messages)).ack()

    async def purge(self) -> None:
        await self._queue.purge()

    async def close(self) -> None:
        await self._queue.delete(if_unused=False, if_empty=False)
        await self._connection.close()


class NatsPy:
    """The workload implemented with nats-py: a work-queue stream and a pull consumer."""

    name = "nats-py"

    async def open(self, url: str) -> None:
        self._queue = f"bench{secrets.token_hex(6)}"
        self._client: Any = await import_module("nats").connect(url)
        self._stream = self._client.jetstream()
        retention = import_module("nats.js.api").RetentionPolicy.WORK_QUEUE
        await self._stream.add_stream(
            name=self._queue, subjects=[self._queue], retention=retention
        )  # fmt: skip
        self._pull = await self._stream.pull_subscribe(self._queue, "c")
        self._idle_subscriptions: list[Any] = []

    async def publish(self) -> None:
        await self._stream.publish(self._queue, BODY)

    async def get(self) -> None:
        # Concurrent fetches on one subscription share an inbox, and one of them can time out.
        idle = self._idle_subscriptions
        pull = idle.pop() if idle else await self._stream.pull_subscribe_bind("c", self._queue)
        [message] = await pull.fetch(1, timeout=RECEIVE_TIMEOUT)
        idle.append(pull)
        await message.ack()

    async def consume(self, number: int) -> None:
        left = number
        while left:
            found = await self._pull.fetch(min(PREFETCH, left), timeout=RECEIVE_TIMEOUT)
            left -= len(found)
            for message in found:
                await message.ack()

    async def purge(self) -> None:
        await self._stream.purge_stream(self._queue)

    async def close(self) -> None:
        await self._stream.delete_stream(self._queue)
        await self._client.close()


class RedisPy:
    """The workload implemented with `redis.asyncio`: a stream and a consumer group."""

    name = "redis.asyncio"

    async def open(self, url: str) -> None:
        self._queue = f"bench{secrets.token_hex(6)}"
        self._client: Any = import_module("redis.asyncio").Redis.from_url(url)
        await self._client.xgroup_create(self._queue, "g", mkstream=True)

    async def publish(self) -> None:
        await self._client.xadd(self._queue, {"body": BODY})

    async def get(self) -> None:
        await self._take(1)

    async def _take(self, limit: int) -> int:
        ((_, entries),) = await self._client.xreadgroup(
            "g", "c", {self._queue: ">"}, count=limit, block=RECEIVE_TIMEOUT * 1000
        )
        keys = [key for key, _ in entries]
        async with self._client.pipeline(transaction=False) as pipeline:
            pipeline.xack(self._queue, "g", *keys)
            pipeline.xdel(self._queue, *keys)
            await pipeline.execute()
        return len(keys)

    async def consume(self, number: int) -> None:
        left = number
        while left:
            left -= await self._take(min(PREFETCH, left))

    async def purge(self) -> None:
        await self._client.xtrim(self._queue, 0, approximate=False)

    async def close(self) -> None:
        await self._client.delete(self._queue)
        await self._client.aclose()
