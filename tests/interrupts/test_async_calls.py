"""An interrupted call of the asyncio client has happened wholly or not at all.

Only the client's own code is interrupted. The event loop is not designed to survive an exception
in its own code.
"""

import asyncio
from functools import partial

import pytest

from minibroker_client import aio

from .brokers import cases, trial_on
from .sweep import sweep

CALLS = {}
HANG = 1
PERSISTENT = {"delivery_mode": 2}


def everyday(function):
    CALLS[function.__name__] = function
    return function


def run_like_asyncio(loop, call):
    """Run a coroutine function. After an interrupt, cancel it as `asyncio.run` does."""

    async def main():
        async with asyncio.timeout(HANG):
            return await call()

    task = loop.create_task(main())
    try:
        return loop.run_until_complete(task)
    except KeyboardInterrupt:
        task.cancel()
        loop.stop()  # a task that had finished has scheduled a stop too
        loop.run_forever()
        loop.run_until_complete(asyncio.wait([task], timeout=HANG))
        assert task.done()
        raise


@everyday
async def publish(connection, channel):
    return partial(channel.publish, "all", "", b"new", PERSISTENT)


@everyday
async def publish_unconfirmed(connection, channel):
    producer = aio.Producer(await connection.channel(confirm=False), "all")
    return partial(producer.publish, {"id": 1})


@everyday
async def get(connection, channel):
    return partial(channel.get, "a")


@everyday
async def ack(connection, channel):
    return (await channel.get("a")).ack


@everyday
async def nack(connection, channel):
    return partial((await channel.get("a")).nack, requeue=False)


@everyday
async def consume(connection, channel):
    async def finish():
        return [len(channel._lifecycle.consumers.active)]

    return partial(channel.consume, "b", id), finish


@everyday
async def cancel(connection, channel):
    return partial(channel.cancel, await channel.consume("b", id))


@everyday
async def iterate(connection, channel):
    messages = (await channel.get_queue("a")).iterator()

    async def finish():
        while (await anext(messages)).body != b"2":
            pass

    return partial(anext, messages), finish


@everyday
async def receive_in_a_callback(connection, channel):
    last = asyncio.Event()
    await channel.consume("b", lambda message: message.body == b"last" and last.set())

    async def receive():
        await channel.publish("", "b", b"first")
        await asyncio.sleep(0)

    async def finish():
        await channel.publish("", "b", b"last")
        await last.wait()

    return receive, finish


@everyday
async def declare_queue(connection, channel):
    return partial(channel.declare_queue, "c", durable=True)


@everyday
async def commit(connection, channel):
    channel = await connection.channel(confirm=False)
    await channel.tx_select()
    await (await channel.get("a")).ack()
    await channel.publish("all", "", b"new", PERSISTENT)
    return channel.tx_commit, channel.tx_rollback


@everyday
async def open_channel(connection, channel):
    return connection.channel


@everyday
async def close_channel(connection, channel):
    await channel.get("a")
    return channel.close


@everyday
async def close_connection(connection, channel):
    await channel.get("a")
    return connection.close


@pytest.mark.parametrize(("name", "store"), cases(CALLS))
def test_interrupted_call_is_whole_or_absent(name, store, tmp_path, limit):
    def program(broker, stack):
        run = partial(run_like_asyncio, stack.enter_context(asyncio.Runner()).get_loop())
        connection = run(partial(aio.connect, broker))
        stack.callback(run, connection.close)
        calls = run(partial(CALLS[name], connection, run(connection.channel)))
        call, then = calls if isinstance(calls, tuple) else (calls, calls)
        return partial(run, call), partial(run, then)

    # The event loop only logs an ordinary exception from one of its callbacks.
    sweep(
        trial_on(store, tmp_path, program), limit, within="minibroker", errors=[KeyboardInterrupt]
    )
