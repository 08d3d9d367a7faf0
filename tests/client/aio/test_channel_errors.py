"""The effects of an error or a cancelled call on its channel and on other channels."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from minibroker_client.aio import Connection
from minibroker_client.exceptions import (
    ChannelException,
    NotFound,
    RecoverableConnectionError,
)

from .running import Run


def test_without_recover_a_failed_channel_stays_closed(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        with pytest.raises(NotFound, match="nowhere"):
            await channel.get("nowhere")
        assert channel.closed
        with pytest.raises(RecoverableConnectionError, match="channel is closed"):
            await channel.declare_queue("q")
        async with await connection.channel() as other:
            await other.declare_queue("q")
        assert other.closed
        await other.close()

    run(test)


def test_a_reply_to_a_cancelled_call_is_harmless(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        for _ in range(3):
            declaring = asyncio.ensure_future(channel.declare_queue("q"))
            await asyncio.sleep(0)
            declaring.cancel()
            await asyncio.gather(declaring, return_exceptions=True)
        assert (await channel.declare_queue("other")).name == "other"
        task = asyncio.ensure_future(channel.publish("", "q", b"x"))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await channel.publish("", "other", b"y")
        assert await channel.get("other") is not None

    run(test)


INVALID_CALLS: dict[str, Callable[[Any], Awaitable[Any]]] = {
    "text": lambda channel: channel.publish("", "q", "x"),
    "long text": lambda channel: channel.publish("", "q", "x" * 100_000),
    "nothing": lambda channel: channel.publish("", "q", None),
    "a key of bytes": lambda channel: channel.publish("", b"q", b"x"),
    "a long key": lambda channel: channel.publish("", "q" * 300, b"x"),
    "a property": lambda channel: channel.publish("", "q", b"x", {"priorty": 5}),
    "a queue": lambda channel: channel.declare_queue(5),
    "a prefetch": lambda channel: channel.qos(-1),
    "a callback": lambda channel: channel.consume("q", None),
}


def test_a_value_of_the_wrong_type_fails_only_its_own_call(run: Run) -> None:
    async def test(connection: Connection) -> None:
        other = await connection.channel()
        queue = await other.declare_queue("q")
        for call in INVALID_CALLS.values():
            channel = await connection.channel()
            results = await asyncio.gather(
                call(channel), *(other.publish("", "q", b"x") for _ in range(2)),
                return_exceptions=True,
            )  # fmt: skip
            assert isinstance(results[0], (TypeError, ValueError, ChannelException)), results
            assert results[1:] == [None, None]
            await channel.close()
        assert await queue.purge() == 2 * len(INVALID_CALLS)

    run(test)
