"""Tasks share a channel under failures; each publish gets its own confirm and is delivered."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from minibroker_client import aio
from minibroker_client.exceptions import (
    LeaseLost,
    MessageNacked,
    MessageReturned,
    NotFound,
    RecoverableConnectionError,
)

from ..support.waiting import async_wait_until
from .targets import FAST_RETRY, TIMEOUT, open_target


async def publish_outcome(channel, key, body) -> str:
    """Publish a message, and return the routing key that the broker's response corresponds to."""
    try:
        await channel.publish("", key, body, mandatory=key == "nowhere")
    except MessageNacked:
        return "full"
    except MessageReturned as error:
        assert error.message.body == body, "received another task's returned message"
        return "nowhere"
    return "a"


async def publish(channel, keys, name, sent, random):
    for number in range(15):
        key, body = random.choice(keys), b"%d %d" % (name, number)
        answer = await publish_outcome(channel, key, body)
        assert answer == key, f"the publish to {key!r} got the response for {answer!r}"
        sent.update([body] * (key == "a"))
        await asyncio.sleep(random.random() * 0.003)


async def consume(queue, got, random):
    while True:
        async with queue.iterator() as messages:
            async for message in messages:
                got.add(message.body)
                with suppress(LeaseLost, RecoverableConnectionError):
                    message.ack()
                if random.random() < 0.1:
                    break


async def disturb(target, channel, random):
    for _ in range(5):
        await asyncio.sleep(random.random() * 0.012)
        if target.proxy is not None and random.random() < 0.8:
            target.proxy.cut()
        else:
            with suppress(NotFound):
                await channel.publish("missing", "", b"")


async def share(target, random):
    sent, got = set(), set()
    connecting = aio.connect(
        target.url_or_broker, recover=True, transport_options=target.options | FAST_RETRY
    )
    async with asyncio.timeout(TIMEOUT), connecting as connection, asyncio.TaskGroup() as group:
        channel = await connection.channel()
        queue = await (await connection.channel()).declare_queue("a", durable=True)
        consumers = [group.create_task(consume(queue, got, random)) for _ in range(2)]
        publishers = [publish(channel, target.keys, name, sent, random) for name in range(5)]
        await asyncio.gather(disturb(target, channel, random), *publishers)
        await async_wait_until(lambda: sent <= got, "all messages")
        for each in consumers:
            each.cancel()


def run(kind, random):
    with open_target(kind, lease=2) as target:
        asyncio.run(share(target, random))
