"""The names that aio-pika programs use, and the migration page's table of the other names."""

from __future__ import annotations

import asyncio
import inspect
import re
from pathlib import Path
from unittest import mock

import aio_pika
import pytest

from minibroker_client import aio
from minibroker_client.exceptions import MessageStateError, NotFound, PreconditionFailed

from .running import run_async

PAGE = Path(__file__).parents[3] / "docs/client/migrating-from-aio-pika.md"


@pytest.fixture(params=[{}, {"buffer": True}], ids=["plain", "buffered"])
def run(request, real_broker):
    async def main(test):
        async with aio.connect(real_broker, transport_options=request.param) as connection:
            await test(connection)

    return lambda test: run_async(lambda: main(test))


async def queue_with(connection, *bodies):
    channel = await connection.channel()
    queue = await channel.declare_queue("q")
    for body in bodies:
        await channel.publish("", "q", body)
    return queue


@pytest.mark.parametrize(
    ("arguments", "state", "requeued"),
    [
        ({}, "REQUEUED", 1),
        ({"multiple": True}, "REQUEUED", 2),
        ({"requeue": False}, "REJECTED", 0),
    ],
)
def test_nack_settles_the_message(run, arguments, state, requeued):
    async def test(connection):
        queue = await queue_with(connection, b"1", b"2")
        await queue.get()
        message = await queue.get()
        await message.nack(**arguments)
        with pytest.raises(MessageStateError, match=state):
            message.nack()
        assert await queue.purge() == requeued

    run(test)


def test_nack_of_an_auto_ack_message_raises(run):
    async def test(connection):
        queue = await queue_with(connection, b"1")
        with pytest.raises(MessageStateError, match="auto-ack"):
            (await queue.get(no_ack=True)).nack()

    run(test)


def test_channel_can_be_entered_awaited_or_wrapped_in_a_task(run):
    async def test(connection):
        async with connection.channel(confirm=False) as first, await connection.channel() as second:
            await first.tx_select()
            assert (first.is_closed, second.is_closed) == (False, False)
        assert (first.is_closed, second.is_closed) == (True, True)
        task = asyncio.create_task(connection.channel())
        channels = await asyncio.gather(task, connection.channel(), connection.channel())
        assert len(set(channels)) == 3
        assert {type(each) for each in channels} == {type(first)}
        assert connection.loop is asyncio.get_running_loop()
        assert not connection.is_closed
        await connection.close()
        assert connection.is_closed

    run(test)


@pytest.mark.integration
def test_mocked_channel_method_is_awaitable():
    async def test():
        await mock.create_autospec(aio.Connection).channel()
        await mock.create_autospec(aio.Connection, instance=True).channel(confirm=False)
        await mock.Mock(spec=aio.Connection).channel()
        async with aio.connect("memory://") as connection:
            with mock.patch.object(connection, "channel"):
                await connection.channel()

    asyncio.run(test())


@pytest.mark.parametrize("recover", [False, True])
def test_lost_connection_is_closed_unless_it_recovers(real_broker, recover):
    async def test():
        async with aio.connect(real_broker, recover=recover) as connection:
            real_broker.close()
            while connection.connected:
                await asyncio.sleep(0)
            await asyncio.sleep(0)
            assert connection.is_closed is not recover

    run_async(test)


@pytest.mark.parametrize(("method", "name"), [("get_queue", "q"), ("get_exchange", "amq.topic")])
def test_get_finds_only_an_existing_object(run, method, name):
    async def test(connection):
        get = getattr((await queue_with(connection)).channel, method)
        assert (await get(name)).name == name
        with pytest.raises(NotFound):
            await get("missing")

    run(test)


@pytest.mark.parametrize(("condition", "reason"), [("if_unused", "empty"), ("if_empty", "in use")])
def test_delete_has_each_condition_unless_it_is_turned_off(run, condition, reason):
    async def test(connection):
        queue = await queue_with(connection, b"1", b"2")
        await queue.channel.qos(1)
        await queue.consume(lambda _: None)
        other = await (await connection.channel()).get_queue("q")
        with pytest.raises(PreconditionFailed, match=reason):
            await other.delete(**{condition: False})
        assert await queue.delete(if_unused=False, if_empty=False)

    run(test)


async def objects_of(connection, body):
    channel = await connection.channel()
    exchange = await channel.declare_exchange("x", durable=True)
    queue = await channel.declare_queue("q", durable=True)
    await channel.default_exchange.publish(body, "q")
    return {
        "connection": connection, "channel": channel, "exchange": exchange, "queue": queue,
        "message": await queue.get(no_ack=True),
    }  # fmt: skip


def differences(theirs, ours):
    """Yield each attribute that we lack, and each argument that we lack or give another default."""
    for name in dir(theirs):
        if name.startswith("_") or name.isupper():
            continue
        is_method = inspect.isfunction(getattr(type(theirs), name, None))
        if not hasattr(ours, name) or is_method != inspect.ismethod(getattr(ours, name)):
            yield (name,)
        elif is_method:
            accepted = inspect.signature(getattr(ours, name)).parameters
            for each in inspect.signature(getattr(theirs, name)).parameters.values():
                same = accepted.get(each.name)
                if each.kind is each.VAR_KEYWORD:
                    continue
                if same is None or each.default not in (each.empty, same.default):
                    yield name, each.name


@pytest.mark.integration
def test_migration_table_lists_every_name_that_differs(real_broker):
    mapped, missing = PAGE.read_text(encoding="utf-8").split("no equivalent")
    cells = re.findall(r"(?m)^\|(.*?)\|", mapped) + re.findall(r"(?m)^\|.*", missing)
    rows = [set(re.findall(r"\w+", cell)) for cell in cells]
    [of_any_method] = [row for row in rows if "any" in row]

    async def test(url):
        async with await aio_pika.connect_robust(url) as robust, aio.connect(url) as connection:
            theirs = await objects_of(robust, aio_pika.Message(b""))
            ours = await objects_of(connection, b"")
            return [
                (kind, *names)
                for kind in theirs
                for names in differences(theirs[kind], ours[kind])
                if not any({kind, *names} <= row for row in rows)
                and not (names[1:] and names[1] in of_any_method)
            ]

    with real_broker.listen() as server:
        assert asyncio.run(test(server.url)) == []
