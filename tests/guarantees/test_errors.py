"""The column "Error" of docs/guarantees.md."""

import asyncio

import pytest

from minibroker_client import Connection, JobClient, Queue, Worker, aio
from minibroker_client.exceptions import MessageReturned

from ..support.waiting import TIMEOUT
from .brokers import receive
from .programs import BODIES, HOLDS_ONE, fill, stalled_bridge

pytestmark = [pytest.mark.integration, pytest.mark.sample("memory", "file", "amqp", "redis")]


def fail(*_):
    raise RuntimeError("the bank is down")


def test_publish_that_fails_raises(url):
    with Connection(url) as connection:
        producer = connection.Producer(routing_key="missing")
        with pytest.raises(MessageReturned) as raised:
            producer.publish(0)
    assert [each.message.payload for each in raised.value.failed_messages] == [0]


def test_publish_with_asyncio_raises_by_itself(url):
    async def main():
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            with pytest.raises(MessageReturned):
                await channel.default_exchange.publish(0, "missing")

    asyncio.run(main())


def test_ack_is_not_sent_for_a_callback_that_raises(url):
    fill(url)
    with (
        pytest.raises(RuntimeError, match="bank"),
        Connection(url) as connection,
        connection.Consumer(Queue("q"), callbacks=[fail]),
    ):
        connection.drain_events(timeout=TIMEOUT)
    assert receive(url, BODIES) == BODIES


def test_job_that_raises_moves_to_the_dead_letter_queue(url):
    worker = Worker(url)
    worker.handler("q")(fail)
    with worker, JobClient(url) as client:
        client.send("q", 0)
        assert receive(url, {0}, "q.dead") == {0}


def test_bridge_retries_the_messages_that_its_target_rejects(url, other):
    with stalled_bridge(url, other):
        assert receive(other, BODIES, HOLDS_ONE) == BODIES
