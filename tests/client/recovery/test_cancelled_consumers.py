"""A cancelled consumer is not restored after a reconnect, and holds on to no messages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue

from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from minibroker_client import Message

    from ...support.proxy import Proxy

JOBS = Queue("jobs")


def consumer_count(broker: Broker) -> int:
    return broker.connect().channel().declare_queue("jobs", passive=True).consumer_count


def cut_and_drain(connection: Connection, proxy: Proxy) -> None:
    """Cut the connection, and drain events until the client raises the connection error."""
    proxy.cut()
    while True:
        connection.drain_events(timeout=TIMEOUT)


def test_a_consumer_whose_block_ended_is_not_restored(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    with Connection(proxy.url(scheme)) as connection:
        consumer = connection.Consumer(JOBS, callbacks=[print])
        with pytest.raises(connection.connection_errors), consumer:
            cut_and_drain(connection, proxy)
        connection.ensure_connection(max_retries=3)
        assert consumer_count(real_broker) == 0
        with consumer:
            assert consumer_count(real_broker) == 1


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
            connection.drain_events(timeout=TIMEOUT)
            connection.default_channel.declare_queue("jobs", passive=True)  # the ack has arrived
            proxy.cut()
        connection.ensure_connection(max_retries=3)
        queue = JOBS(connection.channel())
        while (message := queue.get()) is not None:
            take(message.payload, message)
    assert got == [0, 1, 2, 3, 4]
    assert consumer_count(real_broker) == 0


def test_no_ack_deliveries_are_dispatched_although_the_connection_is_lost(
    proxy: Proxy, scheme: str
) -> None:
    got: list[Any] = []
    with Connection(proxy.url(scheme)) as connection:
        for number in range(5):
            connection.Producer().publish(number, routing_key="jobs", declare=[JOBS])
        take = [lambda body, _: got.append(body)]
        with connection.Consumer(JOBS, callbacks=take, no_ack=True):
            # Replies follow the deliveries, so all deliveries have arrived after a round trip.
            connection.default_channel.declare_queue("jobs", passive=True)
            proxy.cut()
            with pytest.raises(connection.connection_errors):
                connection.default_channel.declare_queue("jobs", passive=True)
        assert got == [0, 1, 2, 3, 4]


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
            channel._stop_consumer(channel.consume("jobs", print))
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
        channel._stop_consumer(tag)
        channel.qos(10)
