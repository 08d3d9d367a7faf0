"""The client passes `x-consumer-timeout` only where RabbitMQ 4.3 accepts it."""

import asyncio

import pytest

from minibroker import Broker, ManualClock
from minibroker_client import Connection, aio

KINDS = pytest.mark.parametrize("kind", ["classic", "quorum"])


@pytest.fixture
def broker():
    with Broker(profile="rabbitmq-4.3", clock=ManualClock()) as broker:
        yield broker


def has_consumer_after_an_hour(broker):
    broker.clock.advance("1h")
    return len(broker.vhosts["/"].queues["q"].consumers) == 1


@KINDS
def test_a_simple_queue_prefetches_without_a_timeout(broker, kind):
    with Connection(broker) as connection:
        arguments = {"x-queue-type": kind, "x-single-active-consumer": True}  # needs a consumer
        queue = connection.SimpleQueue("q", no_ack=True, queue_args=arguments)
        for body in "ab":
            queue.put(body)
        assert queue.get(timeout=5).payload == "a"
        assert has_consumer_after_an_hour(broker)


@KINDS
def test_an_iterator_prefetches_without_a_timeout(broker, kind):
    async def read():
        async with await aio.connect(broker) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
            for body in b"a", b"b":
                await channel.publish("", "q", body)
            await channel.qos(10)
            async with queue.iterator(no_ack=True) as messages:
                assert (await anext(messages)).body == b"a"
                assert has_consumer_after_an_hour(broker)

    asyncio.run(read())
