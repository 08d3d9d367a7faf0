"""asyncio consumers whose callbacks are functions or coroutine functions."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from minibroker_client.aio import Connection

from ...support.waiting import async_wait_until
from .running import Run


def test_limit_bounds_concurrent_coroutine_callbacks(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for number in range(6):
            await channel.publish("", "q", b"%d" % number)
        active, peak, done = 0, 0, []

        async def work(message: Any) -> None:
            nonlocal active, peak
            async with message.process():
                active += 1
                peak = max(peak, active)
                await async_wait_until(lambda: peak >= 2)  # a backend may deliver them separately
                await asyncio.sleep(0.001)
                active -= 1
                done.append(message.body)

        tag = await queue.consume(work, limit=2)
        await async_wait_until(lambda: len(done) >= 6)
        await queue.cancel(tag)
        assert (peak, sorted(done)) == (2, [b"%d" % number for number in range(6)])

    run(test)


def test_waiting_messages_are_requeued_when_the_consumer_is_cancelled(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for number in range(5):
            await channel.publish("", "q", b"%d" % number)
        begun, end = asyncio.Event(), asyncio.Event()

        async def work(message: Any) -> None:
            async with message.process():
                begun.set()
                await end.wait()

        tag = await queue.consume(work, limit=1)
        await begun.wait()
        await queue.cancel(tag)
        left = [await queue.get(no_ack=True) for _ in range(5)]
        assert [each and each.body for each in left] == [b"1", b"2", b"3", b"4", None]
        end.set()

    run(test)


def test_a_coroutine_error_goes_to_the_loop_and_consuming_continues(run: Run) -> None:
    async def test(connection: Connection) -> None:
        loop_errors: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: loop_errors.append(context)
        )
        channel = await connection.channel()
        queue = await channel.declare_queue("q")

        async def fail(message: Any) -> None:
            message.ack()
            raise KeyError(message.body)

        with pytest.raises(ValueError, match="limit must be at least 1, got 0"):
            await queue.consume(fail, limit=0)
        await queue.consume(fail, limit=1)
        for _ in range(2):
            await channel.publish("", "q", b"x")
        await async_wait_until(lambda: len(loop_errors) >= 2)
        assert [type(each["exception"]) for each in loop_errors] == [KeyError, KeyError]

    run(test)


def test_a_callback_that_starts_no_task_does_not_stall_waiting_messages(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for body in (b"slow", b"1", b"2", b"3"):
            await channel.publish("", "q", body)
        seen: list[bytes] = []
        proceed = asyncio.Event()

        def handle(message: Any) -> object:
            seen.append(message.body)
            return proceed.wait() if message.body == b"slow" else None

        await channel.qos(4)
        tag = await queue.consume(handle, limit=1)
        await async_wait_until(lambda: len(channel._backlogs[tag]) == 3)
        proceed.set()
        await async_wait_until(lambda: len(seen) == 4)
        assert seen == [b"slow", b"1", b"2", b"3"]

    run(test)


def test_a_consumer_cancelled_by_the_broker_leaves_no_state_behind(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        ended: list[str] = []
        await queue.consume(print, on_cancel=ended.append)
        await queue.delete(if_unused=False, if_empty=False)
        await async_wait_until(lambda: ended)
        assert not channel._backlogs

    run(test)
