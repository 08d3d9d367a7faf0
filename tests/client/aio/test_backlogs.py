"""Backpressure: a slow consumer is not flooded and does not stall other consumers."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from minibroker_client import aio
from minibroker_client.aio import Connection, Queue, pulling
from minibroker_client.aio import backlog as module
from minibroker_client.aio.async_queue import QueueIterator
from minibroker_client.aio.shells.sockets import ReadingSwitch

from ...support.waiting import async_wait_until
from .running import Run

LARGE_PREFETCH = 10_000


class Transport(asyncio.ReadTransport):
    """A transport that records its pause and resume calls."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: list[str] = []
        self.closing = False

    def is_closing(self) -> bool:
        return self.closing

    def pause_reading(self) -> None:
        self.calls.append("pause")

    def resume_reading(self) -> None:
        self.calls.append("resume")


def test_reading_continues_while_a_call_awaits_a_reply() -> None:
    reading, transport = ReadingSwitch(lambda: 7.0), Transport()
    reading.transport = transport
    reading.add_waiters(1)
    reading.hold(True)
    assert (transport.calls, reading.is_reading) == ([], True)
    reading.add_waiters(-1)
    assert (transport.calls, reading.is_reading) == (["pause"], False)
    reading.add_waiters(1)
    reading.add_waiters(1)
    reading.add_waiters(-1)
    assert (transport.calls[1:], reading.resumed_at) == (["resume"], 7.0)
    reading.add_waiters(-1)
    reading.hold(False)
    reading.hold(False)
    assert transport.calls[2:] == ["pause", "resume"]


def test_a_missing_or_closing_socket_is_not_paused() -> None:
    reading, transport = ReadingSwitch(lambda: 0.0), Transport()
    reading.hold(True)
    reading.hold(False)
    reading.transport = transport
    transport.closing = True
    reading.hold(True)
    assert transport.calls == []


def test_reading_pauses_while_received_events_are_pending() -> None:
    reading, transport = ReadingSwitch(lambda: 0.0), Transport()
    reading.transport = transport
    reading.set_undispatched(True)
    reading.hold(True)
    reading.set_undispatched(False)
    assert transport.calls == ["pause"]
    reading.set_undispatched(True)
    reading.add_waiters(1)
    reading.hold(False)
    reading.add_waiters(-1)
    reading.set_undispatched(False)
    assert transport.calls == ["pause", "resume", "pause", "resume"]


@pytest.fixture
def small_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the client pause deliveries at 40 buffered messages and resume them at 10."""
    monkeypatch.setattr(module, "FULL", 40)
    monkeypatch.setattr(module, "LOW", 10)


async def filled_queue(connection: Connection, count: int) -> Queue:
    """Declare the queue `q` and publish `count` one-byte messages to it."""
    channel = await connection.channel()
    await channel.qos(LARGE_PREFETCH)
    queue = await channel.declare_queue("q")
    await asyncio.gather(*(channel.publish("", "q", b"x") for _ in range(count)))
    return queue


async def wait_for_full_buffer(messages: QueueIterator) -> None:
    await async_wait_until(lambda: len(messages._messages) >= 40)


@pytest.mark.integration
@pytest.mark.usefixtures("small_buffer")
def test_a_slow_application_is_not_flooded(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await filled_queue(connection, 60)
        async with queue.iterator(no_ack=True) as messages:
            await wait_for_full_buffer(messages)
            got = 0
            async for _ in messages:
                got += 1
                if got == 60:
                    break
            assert not messages._messages

    run(test)


@pytest.mark.usefixtures("small_buffer")
def test_a_full_consumer_still_gets_replies_and_can_be_cancelled(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await filled_queue(connection, 60)
        async with queue.iterator() as messages:
            await wait_for_full_buffer(messages)
            channel = await connection.channel()
            async for message in messages:
                await channel.publish("", "other", b"done", mandatory=False)
                message.ack()
                break
        assert (await channel.declare_queue("q")).name == "q"

    run(test)


BROKERS = pytest.mark.parametrize("broker_url", ["memory", "amqp", "minibroker"], indirect=True)
BODY = bytes(64 << 10)


async def large_message_queue(connection: Connection, count: int) -> Queue:
    """Declare the queue `q` and publish `count` messages of 64 KiB to it."""
    channel = await connection.channel()
    await channel.qos(LARGE_PREFETCH)
    queue = await channel.declare_queue("q")
    for _ in range(count // 50):
        await asyncio.gather(*(channel.publish("", "q", BODY) for _ in range(50)))
    return queue


@pytest.mark.integration
@BROKERS
@pytest.mark.usefixtures("small_buffer")
def test_a_full_consumer_is_paused_while_another_needs_messages(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await large_message_queue(connection, 300)
        channel = await connection.channel()
        await channel.qos(LARGE_PREFETCH)
        other = await channel.declare_queue("other")
        async with queue.iterator() as messages, other.iterator() as neighbour:
            await wait_for_full_buffer(messages)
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


@BROKERS
@pytest.mark.usefixtures("small_buffer")
def test_a_paused_consumer_can_be_cancelled(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await large_message_queue(connection, 100)
        other = await connection.channel()
        await other.qos(LARGE_PREFETCH)
        async with (await other.declare_queue("other")).iterator():
            async with queue.iterator() as messages:
                await wait_for_full_buffer(messages)
                await async_wait_until(lambda: queue.channel._lifecycle.consumers.paused)
            declared = (await other.declare_queue("q", passive=True)).declared
            assert (declared.message_count, declared.consumer_count) == (100, 0)

    run(test)


@pytest.mark.integration
@BROKERS
@pytest.mark.usefixtures("small_buffer")
def test_a_channel_may_be_closed_just_when_its_paused_consumer_has_room(run: Run) -> None:
    async def test(connection: Connection) -> None:
        loop_errors: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: loop_errors.append(context)
        )
        queue = await filled_queue(connection, 50)
        other = await connection.channel()
        await other.qos(LARGE_PREFETCH)
        async with (await other.declare_queue("other")).iterator(), queue.iterator() as messages:
            await async_wait_until(lambda: queue.channel._lifecycle.consumers.paused)
            await connection.undoing.finished()
            while len(messages._messages) > 10:
                await anext(messages)
            await queue.channel.close()
        assert loop_errors == []

    run(test)


@pytest.mark.integration
@BROKERS
@pytest.mark.usefixtures("small_buffer")
def test_a_paused_consumer_is_notified_that_its_queue_was_deleted(run: Run) -> None:
    async def test(connection: Connection) -> None:
        queue = await large_message_queue(connection, 100)
        other = await connection.channel()
        await other.qos(LARGE_PREFETCH)
        async with (await other.declare_queue("other")).iterator():
            async with queue.iterator(no_ack=True) as messages:
                await wait_for_full_buffer(messages)
                await async_wait_until(lambda: queue.channel._lifecycle.consumers.paused)
                await other.delete_queue("q")
                async for _ in messages:
                    pass
            assert not queue.channel.closed

    run(test)


@pytest.mark.integration
@BROKERS
@pytest.mark.usefixtures("small_buffer")
def test_an_overflowing_backlog_stops_the_whole_connection(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "OVERFLOW", 60)

    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        await channel.qos(LARGE_PREFETCH)
        ending = await channel.declare_queue("ending", auto_delete=True)
        for _ in range(80):
            await channel.publish("", "ending", b"x")
        other = await channel.declare_queue("other")
        async with ending.iterator() as messages, other.iterator():
            await async_wait_until(lambda: len(messages._messages) >= 60)
            assert connection._held
            for _ in range(80):
                (await anext(messages)).ack()
            assert not connection._held

    run(test)


@pytest.mark.integration
@pytest.mark.usefixtures("small_buffer")
def test_a_full_consumer_does_not_stall_another(run: Run) -> None:
    async def test(connection: Connection) -> None:
        slow = await filled_queue(connection, 200)
        quick = await (await connection.channel()).declare_queue("quick")
        async with slow.iterator() as messages, quick.iterator() as others:
            await wait_for_full_buffer(messages)
            await quick.channel.publish("", "quick", b"x")
            assert (await anext(others)).body == b"x"

    run(test)


@pytest.mark.integration
@pytest.mark.parametrize("broker_url", ["memory", "amqp", "minibroker"], indirect=True)
@pytest.mark.parametrize("by", ["loop", "callback"])
def test_a_backlog_does_not_starve_the_event_loop(broker_url: Any, by: str) -> None:
    count = 2500

    async def main() -> int:
        async with aio.connect(broker_url) as connection:
            queue = await filled_queue(connection, count)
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


def test_a_fast_loop_without_a_prefetch_limit_yields_rarely_but_regularly(monkeypatch) -> None:
    monkeypatch.setattr(pulling, "FAST_LOOP", 60)

    async def main() -> int:
        async with aio.connect("memory://") as connection:
            queue = await filled_queue(connection, 1000)
            await queue.channel.qos(0)

            async def read_all() -> None:
                async with queue.iterator() as messages:
                    for _ in range(1000):
                        (await anext(messages)).ack()

            reading, iterations = asyncio.create_task(read_all()), 0
            while not reading.done():
                iterations += 1
                await asyncio.sleep(0)
            await reading
            return iterations

    assert 10 <= asyncio.run(main()) < 100


async def read(queue: Queue, got: list[Any], count: int) -> None:
    async for message in queue:
        got.append(message)
        if len(got) == count:
            break
