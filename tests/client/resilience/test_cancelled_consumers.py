"""A cancelled consumer is not restored after a reconnect, and holds on to no messages."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue, aio

if TYPE_CHECKING:
    from minibroker_client import Message

    from ...proxy import Proxy

SECONDS = 100.0
JOBS = Queue("jobs")


def count(broker: Broker) -> int:
    return broker.connect().channel().declare_queue("jobs", passive=True).consumer_count


def lose(connection: Connection, proxy: Proxy) -> None:
    """Cut the connection, and find out."""
    proxy.cut()
    while True:
        connection.drain_events(timeout=SECONDS)


def test_a_closed_simple_queue_is_not_restored(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    with Connection(proxy.url(scheme)) as connection:
        jobs = connection.SimpleQueue("jobs")
        jobs.put("first")
        jobs.get(timeout=SECONDS).ack()
        assert jobs.qsize() == 0  # the ack has arrived
        with pytest.raises(connection.connection_errors), jobs:
            lose(connection, proxy)
        connection.ensure_connection(max_retries=3)
        assert count(real_broker) == 0
        with connection.SimpleQueue("jobs") as jobs:
            jobs.put("second")
            assert jobs.get(timeout=SECONDS).payload == "second"


def test_a_consumer_whose_block_ended_is_not_restored(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    with Connection(proxy.url(scheme)) as connection:
        consumer = connection.Consumer(JOBS, callbacks=[print])
        with pytest.raises(connection.connection_errors), consumer:
            lose(connection, proxy)
        connection.ensure_connection(max_retries=3)
        assert count(real_broker) == 0
        with consumer:
            assert count(real_broker) == 1


def test_a_block_that_ends_on_a_lost_connection_requeues_everything(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    got: list[Any] = []

    def take(body: Any, message: Message) -> None:
        got.append(body)
        message.ack()

    with Connection(proxy.url(scheme)) as connection:
        for number in range(5):
            connection.Producer().publish(number, routing_key="jobs", declare=[JOBS])
        with connection.Consumer(JOBS, callbacks=[take]):
            connection.drain_events(timeout=SECONDS)
            connection.default_channel.declare_queue("jobs", passive=True)  # the ack has arrived
            proxy.cut()
        connection.ensure_connection(max_retries=3)
        queue = JOBS(connection.channel())
        while (message := queue.get()) is not None:
            take(message.payload, message)
    assert got == [0, 1, 2, 3, 4]
    assert count(real_broker) == 0


def test_no_ack_deliveries_are_dispatched_although_the_connection_is_lost(
    proxy: Proxy, scheme: str
) -> None:
    got: list[Any] = []
    with Connection(proxy.url(scheme)) as connection:
        for number in range(5):
            connection.Producer().publish(number, routing_key="jobs", declare=[JOBS])
        take = [lambda body, _: got.append(body)]
        with connection.Consumer(JOBS, callbacks=take, no_ack=True):
            # Behind the deliveries come answers, so that all of them are here.
            connection.default_channel.declare_queue("jobs", passive=True)
            proxy.cut()
            with pytest.raises(connection.connection_errors):
                connection.default_channel.declare_queue("jobs", passive=True)
        assert got == [0, 1, 2, 3, 4]


def test_a_simple_queues_prefetched_messages_arrive_once_after_a_reconnect(
    proxy: Proxy, scheme: str
) -> None:
    with Connection(proxy.url(scheme)) as connection:
        jobs = connection.SimpleQueue("jobs")
        for number in range(3):
            jobs.put(number)
        jobs.get(timeout=SECONDS).ack()
        connection.drain_events(timeout=SECONDS)
        assert len(jobs.buffer) == 1
        connection.default_channel.declare_queue("jobs", passive=True)
        with pytest.raises(connection.connection_errors):
            lose(connection, proxy)
        connection.ensure_connection(max_retries=3)
        got = []
        for _ in range(2):
            message = jobs.get(timeout=SECONDS)
            got.append(message.payload)
            message.ack()
        assert got == [1, 2]
        jobs.close()


def test_an_iterator_closed_during_an_outage_is_not_restored(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    async def main() -> None:
        async with asyncio.timeout(SECONDS), aio.connect(proxy.url(scheme), recover=True) as c:
            channel = await c.channel()
            queue = await channel.declare_queue("jobs")
            await channel.publish("", "jobs", b"1")
            async with queue.iterator() as messages:
                assert (await anext(messages)).body == b"1"
                proxy.cut()
                while c.connected:
                    await asyncio.sleep(0.001)
            await c.available()
            assert count(real_broker) == 0
            message = await queue.get()
            assert message is not None
            assert message.body == b"1"

    asyncio.run(main())


@pytest.mark.parametrize("profile", ["rabbitmq-3.10", "rabbitmq-4.2"])
@pytest.mark.parametrize("way", ["in process", "url", "native_url"])
def test_a_message_with_a_stream_offset_header_in_a_queue_is_not_lost(
    profile: str, way: str
) -> None:
    with Broker(profile=profile) as broker, broker.listen("127.0.0.1", 0) as server:
        with Connection(getattr(server, way, broker)) as connection:
            headers = {"x-stream-offset": 7}
            connection.Producer().publish(1, routing_key="jobs", declare=[JOBS], headers=headers)
            channel = connection.channel()
            channel.stop_consumer(channel.consume("jobs", print))
            channel.close()
        assert broker.connect().channel().declare_queue("jobs", passive=True).message_count == 1


@pytest.mark.parametrize("profile", ["rabbitmq-3.10", "rabbitmq-3.13"])
@pytest.mark.parametrize("arguments", [None, {"x-stream-offset": "next"}])
@pytest.mark.parametrize("way", ["in process", "url"])
def test_a_stream_consumer_is_cancelled_without_an_error(
    profile: str, arguments: Any, way: str
) -> None:
    with (
        Broker(profile=profile) as broker,
        broker.listen("127.0.0.1", 0) as server,
        Connection(getattr(server, way, broker)) as connection,
    ):
        channel = connection.channel()
        channel.declare_queue("jobs", durable=True, arguments={"x-queue-type": "stream"})
        channel.qos(10)
        tag = channel.consume("jobs", print, arguments=arguments)
        channel.publish("", "jobs", b"1")
        channel.stop_consumer(tag)
        channel.qos(10)
