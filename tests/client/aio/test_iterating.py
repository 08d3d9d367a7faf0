"""Starting, sharing and ending `async for message in queue`."""

from __future__ import annotations

import asyncio

import pytest

from minibroker_client import aio
from minibroker_client.aio import Connection
from minibroker_client.exceptions import AMQPError, NotFound, RecoverableConnectionError

from .running import Run, run_async


def test_a_queue_is_iterated_over(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for number in range(5):
            await channel.publish("", "q", b"%d" % number)
        got = []
        async for message in queue:
            message.ack()
            got.append(message.body)
            if len(got) == 5:
                break
        assert got == [b"%d" % number for number in range(5)]

    run(test)


def test_unread_messages_are_requeued_at_the_end_of_the_block(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for number in range(5):
            await channel.publish("", "q", b"%d" % number)
        async with queue.iterator() as messages:
            async for message in messages:
                message.ack()
                break
        in_order = not connection.as_uri().startswith("nats")  # NATS may reorder requeued messages
        again = await channel.declare_queue("q", passive=True)
        while in_order and again.declared.message_count < 4:
            again = await channel.declare_queue("q", passive=True)
        assert again.declared.consumer_count == 0
        first = await queue.get()
        assert first is not None
        assert first.body in ([b"1"] if in_order else [b"1", b"2", b"3", b"4"])

    run(test)


def test_waiting_for_a_message_can_be_cancelled_without_losing_one(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        async with queue.iterator() as messages:
            for _ in range(3):
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.01):
                        await anext(messages)
            await channel.publish("", "q", b"x")
            message = await anext(messages)
            assert message.body == b"x"
            message.ack()

    run(test)


def test_the_iteration_ends_when_the_queue_is_deleted(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        await channel.publish("", "q", b"last")
        async with queue.iterator(no_ack=True) as messages:
            assert (await anext(messages)).body == b"last"
            other = await connection.channel()
            await other.delete_queue("q")
            assert [message.body async for message in messages] == []

    run(test)


def test_several_iterators_consume_one_queue(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        await channel.qos(1)
        queue = await channel.declare_queue("q")
        done: list[bytes] = []

        async def work() -> None:
            async for message in queue:
                await asyncio.sleep(0)
                message.ack()
                done.append(message.body)
                if len(done) == 30:
                    everything.set()

        everything = asyncio.Event()
        workers = [asyncio.create_task(work()) for _ in range(3)]
        for number in range(30):
            await channel.publish("", "q", b"%d" % number)
        await everything.wait()
        for worker in workers:
            worker.cancel()
        await asyncio.gather(*workers, return_exceptions=True)
        assert sorted(map(int, done)) == list(range(30))

    run(test)


def test_an_iterator_raises_the_error_that_closed_its_channel(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")

        async def work() -> None:
            async for message in queue:
                message.ack()
                message.channel.ack(999)

        await channel.publish("", "q", b"1")
        with pytest.raises(AMQPError):
            await work()

    run(test)


def test_tasks_that_share_an_iterator_each_get_a_message(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        async with queue.iterator() as messages:

            async def work() -> bytes:
                message = await anext(messages)
                message.ack()
                return message.body

            tasks = [asyncio.create_task(work()) for _ in range(4)]
            await asyncio.sleep(0)
            tasks.pop(0).cancel()
            for number in range(3):
                await channel.publish("", "q", b"%d" % number)
            assert sorted(await asyncio.gather(*tasks)) == [b"0", b"1", b"2"]

    run(test)


def test_tasks_that_share_a_loop_continue_when_one_is_cancelled(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for messages in (aiter(queue), queue.iterator()):
            tasks = [asyncio.create_task(anext(messages)) for _ in range(4)]
            await asyncio.sleep(0)
            tasks.pop(0).cancel()
            while (await channel.declare_queue("q", passive=True)).declared.consumer_count != 1:
                await asyncio.sleep(0)
            tasks.pop(0).cancel()
            for number in range(2):
                await channel.publish("", "q", b"%d" % number)
            got = await asyncio.gather(*tasks)
            assert sorted(each.body for each in got) == [b"0", b"1"]
            for each in got:
                each.ack()
            await messages.aclose()

    run(test)


def test_iterators_raise_another_calls_channel_error(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        waiting = [asyncio.create_task(anext(aiter(queue))) for _ in range(2)]
        ended: list[str] = []
        tag = await channel.consume("q", print, on_cancel=ended.append)
        while (await channel.declare_queue("q")).declared.consumer_count < 3:
            await asyncio.sleep(0)
        with pytest.raises(NotFound, match="nowhere"):
            await channel.get("nowhere")
        for each in waiting:
            with pytest.raises(NotFound, match="nowhere"):
                await each
        assert ended == [tag]

    run(test)


def test_closing_a_channel_ends_its_iterators(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        waiting = asyncio.create_task(anext(aiter(await channel.declare_queue("q"))))
        await asyncio.sleep(0.01)
        await channel.close()
        with pytest.raises(RecoverableConnectionError, match="channel is closed"):
            await waiting

    run(test)


@pytest.mark.parametrize("turns", range(4))
def test_concurrently_started_iterators_each_limit_prefetch(real_broker, turns) -> None:
    async def test() -> None:
        async with aio.connect(server.url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q", auto_delete=True)  # consumers start at once
            first = asyncio.ensure_future(queue.iterator().__aenter__())
            if turns % 2:
                await channel.declare_queue("other")
            for _ in range(turns // 2):
                await asyncio.sleep(0)
            async with queue.iterator():
                await first
                for _ in range(5):
                    await channel.publish("", "q", b"")
                assert await queue.purge() == 3

    with real_broker.listen() as server:
        run_async(test)


def test_recover_discards_the_prefetched_messages(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for number in range(3):
            await channel.publish("", "q", b"%d" % number)
        async with queue.iterator() as messages:
            await anext(messages)
            await channel.recover()
            received = [await anext(messages) for _ in range(3)]
            for message in received:
                await message.ack()
        assert {each.body for each in received} == {b"0", b"1", b"2"}
        assert await queue.get() is None

    run(test)
