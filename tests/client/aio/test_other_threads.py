"""Using an asyncio connection from other threads and event loops."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from minibroker_client.aio import Connection

from .running import Run


def test_use_from_another_event_loop_is_rejected(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        producer = await connection.producer()
        await channel.publish("", "q", b"x")
        message = await queue.get()
        assert message is not None
        calls: list[Callable[[], Awaitable[Any]]] = [
            lambda: channel.publish("", "q", b"x"), lambda: producer.publish(1, "q"), queue.get,
            lambda: anext(aiter(queue)), connection.channel, connection.close, channel.close,
            lambda: channel.consume("q", print), lambda: channel.declare_queue("q"),
        ]  # fmt: skip

        def elsewhere(call: Callable[[], Awaitable[Any]]) -> None:
            async def called() -> None:
                await call()

            with pytest.raises(RuntimeError, match="belongs to another event loop"):
                asyncio.run(called())

        async def ack() -> None:
            message.ack()

        for call in (*calls, ack):
            await asyncio.to_thread(elsewhere, call)
        message.ack()

    run(test)


def test_a_thread_without_a_loop_may_settle(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        await channel.qos(1)
        queue = await channel.declare_queue("q")
        for _ in range(3):
            await channel.publish("", "q", b"x")
        async with queue.iterator() as messages:
            for _ in range(3):
                message = await anext(messages)
                await asyncio.to_thread(message.ack)
        assert await queue.get() is None

    run(test)
