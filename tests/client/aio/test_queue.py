from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import aio
from minibroker_client.aio import backlog as module
from minibroker_client.exceptions import AMQPError, NotFound, RecoverableConnectionError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from minibroker_client.aio import Connection, Queue
    from minibroker_client.aio.queue import QueueIterator

    Run = Callable[[Callable[[Connection], Awaitable[Any]]], Any]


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


def test_at_the_end_of_the_block_what_was_not_asked_for_goes_back(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for number in range(5):
            await channel.publish("", "q", b"%d" % number)
        async with queue.iterator() as messages:
            async for message in messages:
                message.ack()
                break
        in_order = not connection.as_uri().startswith("nats")  # there it only comes before new ones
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


@pytest.fixture
def soon_full(monkeypatch: pytest.MonkeyPatch) -> None:
    """An application has enough to do with 40 messages, and wants more when it has 10."""
    monkeypatch.setattr(module, "FULL", 40)
    monkeypatch.setattr(module, "LOW", 10)


async def full(connection: Connection, count: int) -> Queue:
    """A queue with so many messages."""
    channel = await connection.channel()
    queue = await channel.declare_queue("q")
    await asyncio.gather(*(channel.publish("", "q", b"x") for _ in range(count)))
    return queue


async def until_full(messages: QueueIterator) -> None:
    while len(messages._messages) < 40:
        await asyncio.sleep(0.001)  # 0 would take the time of who brings them


@pytest.mark.usefixtures("soon_full")
def test_a_slow_application_is_not_flooded(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await full(connection, 60)
        async with queue.iterator(no_ack=True) as messages:
            await until_full(messages)
            got = 0
            async for _ in messages:
                got += 1
                if got == 60:
                    break
            assert not messages._messages

    run(test)


@pytest.mark.usefixtures("soon_full")
def test_who_has_enough_to_do_still_gets_answers_and_may_leave(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await full(connection, 60)
        async with queue.iterator() as messages:
            await until_full(messages)
            channel = await connection.channel()
            async for message in messages:
                await channel.publish("", "other", b"done")
                message.ack()
                break
        assert (await channel.declare_queue("q")).name == "q"

    run(test)


NEIGHBOURS = pytest.mark.parametrize("where", ["memory", "amqp", "minibroker"], indirect=True)
BODY = bytes(64 << 10)


async def crowded(connection: Connection, count: int) -> Queue:
    """A queue with so many messages of 64 KiB."""
    channel = await connection.channel()
    queue = await channel.declare_queue("q")
    for _ in range(count // 50):
        await asyncio.gather(*(channel.publish("", "q", BODY) for _ in range(50)))
    return queue


@NEIGHBOURS
@pytest.mark.usefixtures("soon_full")
def test_who_has_enough_rests_while_a_neighbour_wants_messages(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await crowded(connection, 300)
        channel = await connection.channel()
        other = await channel.declare_queue("other")
        async with queue.iterator() as messages, other.iterator() as neighbour:
            await until_full(messages)
            for _ in range(3):
                await channel.publish("", "other", b"x")
                (await anext(neighbour)).ack()
            declared = (await channel.declare_queue("q", passive=True)).declared
            assert declared.consumer_count == 0
            assert declared.message_count + len(messages._messages) == 300
            assert declared.message_count > 0
            for number in range(1, 301):
                message = await anext(messages)
                assert message.delivery_tag == number
                message.ack()
        assert (await channel.declare_queue("q", passive=True)).declared.message_count == 0

    run(test)


@NEIGHBOURS
@pytest.mark.usefixtures("soon_full")
def test_who_rests_may_leave(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await crowded(connection, 100)
        other = await connection.channel()
        async with (await other.declare_queue("other")).iterator():
            async with queue.iterator() as messages:
                await until_full(messages)
                while not queue.channel.paused:
                    await asyncio.sleep(0.001)
            declared = (await other.declare_queue("q", passive=True)).declared
            assert (declared.message_count, declared.consumer_count) == (100, 0)

    run(test)


@NEIGHBOURS
@pytest.mark.usefixtures("soon_full")
def test_a_channel_may_be_closed_just_when_its_paused_consumer_has_room(run: Run) -> None:
    async def test(connection: Connection) -> None:
        told: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
        queue = await full(connection, 50)
        other = await connection.channel()
        async with (await other.declare_queue("other")).iterator(), queue.iterator() as messages:
            while not queue.channel.paused:
                await asyncio.sleep(0.001)
            await connection.undoing.finished()
            while len(messages._messages) > 10:
                await anext(messages)
            await queue.channel.close()
        assert told == []

    run(test)


@NEIGHBOURS
@pytest.mark.usefixtures("soon_full")
def test_who_rests_hears_that_its_queue_is_gone(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await crowded(connection, 100)
        other = await connection.channel()
        async with (await other.declare_queue("other")).iterator():
            async with queue.iterator(no_ack=True) as messages:
                await until_full(messages)
                while not queue.channel.paused:
                    await asyncio.sleep(0.001)
                await other.delete_queue("q")
                async for _ in messages:
                    pass
            assert not queue.channel.closed

    run(test)


@NEIGHBOURS
@pytest.mark.usefixtures("soon_full")
def test_an_overflowing_backlog_stops_the_whole_connection(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MOST", 60)

    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        ending = await channel.declare_queue("ending", auto_delete=True)
        for _ in range(80):
            await channel.publish("", "ending", b"x")
        other = await channel.declare_queue("other")
        async with ending.iterator() as messages, other.iterator():
            while len(messages._messages) < 60:
                await asyncio.sleep(0.001)
            assert connection._held
            for _ in range(80):
                (await anext(messages)).ack()
            assert not connection._held

    run(test)


def test_several_iterate_over_one_queue(run: Run) -> None:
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


def test_who_iterates_hears_why_the_channel_was_closed(run: Run) -> None:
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


def test_tasks_that_share_a_loop_go_on_when_one_is_cancelled(run: Run) -> None:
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


def test_iterators_hear_why_another_call_has_closed_their_channel(run: Run) -> None:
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


def test_a_channel_that_is_closed_here_ends_its_iterators(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        waiting = asyncio.create_task(anext(aiter(await channel.declare_queue("q"))))
        await asyncio.sleep(0.01)
        await channel.close()
        with pytest.raises(RecoverableConnectionError, match="channel is closed"):
            await waiting

    run(test)


@pytest.mark.usefixtures("soon_full")
def test_an_application_that_has_enough_does_not_hold_up_its_neighbour(run: Run) -> None:
    async def test(connection: Connection) -> None:
        slow = await full(connection, 200)
        quick = await (await connection.channel()).declare_queue("quick")
        async with slow.iterator() as messages, quick.iterator() as others:
            await until_full(messages)
            await quick.channel.publish("", "quick", b"x")
            assert (await anext(others)).body == b"x"

    run(test)


@pytest.mark.parametrize("where", ["memory", "amqp", "minibroker"], indirect=True)
@pytest.mark.parametrize("by", ["loop", "callback"])
def test_a_backlog_leaves_the_event_loop_to_others(where: Any, by: str) -> None:
    count = 2500

    async def main() -> int:
        async with aio.connect(where) as connection:
            queue = await full(connection, count)
            got: list[Any] = []
            if by == "callback":
                await queue.channel.consume("q", got.append, no_ack=True)
                reading = None
            else:
                reading = asyncio.create_task(read(queue, got, count))
            most = 0
            while len(got) < count:
                before = len(got)
                await asyncio.sleep(0)
                most = max(most, len(got) - before)
            if reading is not None:
                await reading
            return most

    assert asyncio.run(main()) <= 1000


async def read(queue: Queue, got: list[Any], count: int) -> None:
    async for message in queue:
        got.append(message)
        if len(got) == count:
            break
