"""The blocking client's pools, batches and confirm windows on a channel that an error has closed.

The behaviour that both clients share is in `contract/test_channel_errors.py`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker_client import Connection, Producer, Queue
from minibroker_client.common import drain_consumer
from minibroker_client.exceptions import (
    MessageNacked,
    NotFound,
    OperationalError,
)

from ..support.servers.shared import rabbitmq_vhost
from ..support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from minibroker_client import Channel

JOBS = Queue("jobs", durable=False)


@pytest.fixture(params=["memory", "file", "amqp", "minibroker", "rabbitmq"])
def connection(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Connection]:
    if request.param == "memory":
        with Connection("memory://") as connection:
            yield connection
    elif request.param == "file":
        with Connection(f"file://{tmp_path}/queues") as connection:
            yield connection
    elif request.param == "rabbitmq":
        with rabbitmq_vhost() as url, Connection(url) as connection:
            yield connection
    else:
        with Broker() as broker, broker.listen() as server:
            url = server.url if request.param == "amqp" else server.native_url
            with Connection(url) as connection:
                yield connection


@pytest.fixture
def channel(connection: Connection) -> Channel:
    channel = connection.channel()
    JOBS(channel).declare()
    return channel


def cause_channel_error(channel: Channel) -> None:
    with pytest.raises(NotFound):
        channel.declare_queue("nowhere", passive=True)


@pytest.mark.parametrize("answer_was_read", [False, True])
def test_messages_unconfirmed_when_the_channel_closed_are_reported(
    connection: Connection, answer_was_read: bool
) -> None:
    connection.transport_options["confirm_window"] = 10
    channel = connection.channel()
    channel.confirm_select()
    full = {"x-max-length": 0, "x-overflow": "reject-publish"}
    channel.publish("", channel.declare_queue(exclusive=True, arguments=full).queue, b"1")
    if answer_was_read:
        channel._usable_transport.wait_for_answers(0, TIMEOUT)
    else:
        with suppress(NotFound):
            channel.publish("nowhere", "", b"2")
    with suppress(NotFound):
        channel.declare_queue("nowhere", passive=True)
    with pytest.raises((MessageNacked, NotFound), match="1 to queue 'amq.gen"):
        channel.wait_for_confirms()
    channel.wait_for_confirms()


def test_the_default_channel_stays_the_same(connection: Connection) -> None:
    channel = connection.default_channel
    cause_channel_error(channel)
    assert channel.is_open
    assert connection.default_channel is channel
    channel.declare_queue(exclusive=True)
    cause_channel_error(channel)
    channel.close()
    assert not channel.is_open


def test_a_pooled_channel_stays_usable_after_an_error(connection: Connection) -> None:
    with connection.ChannelPool(limit=1) as pool:
        with pool.acquire() as channel:
            cause_channel_error(channel)
            channel.declare_queue(exclusive=True)
            cause_channel_error(channel)
        with pool.acquire() as after:
            assert after.declare_queue(exclusive=True).message_count == 0


def test_a_pooled_connection_does_not_raise_its_previous_users_error(
    connection: Connection,
) -> None:
    with connection.Pool(limit=1) as pool:
        one = pool.acquire()
        cause_channel_error(one.default_channel)
        one.release()
        again = pool.acquire()
        assert again is one
        again.default_channel.declare_queue(exclusive=True)


def test_a_channel_reopens_after_an_error_in_a_batch(channel: Channel) -> None:
    channel.confirm_select()
    producer = Producer(channel, routing_key=JOBS.name)
    producer.publish(1)
    with pytest.raises(NotFound), producer.batch():
        producer.publish(2, exchange="nowhere")
    producer.publish(3)
    with producer.batch():  # the earlier error is not raised again
        producer.publish(4)
    assert JOBS(channel).queue_declare(passive=True).message_count == 3


def test_wait_for_confirms_reports_a_nack_of_a_failed_channel(
    connection: Connection,
) -> None:
    connection.transport_options["confirm_window"] = 10
    channel = connection.channel()
    channel.confirm_select()
    full = {"x-max-length": 0, "x-overflow": "reject-publish"}
    channel.publish("", channel.declare_queue(exclusive=True, arguments=full).queue, b"1")
    cause_channel_error(channel)
    with pytest.raises(MessageNacked, match="rejected 1 messages"):
        connection.wait_for_confirms(TIMEOUT)


def test_a_retried_publish_stays_on_its_confirm_channel(channel: Channel) -> None:
    channel.confirm_select()
    full = {"x-max-length": 0, "x-overflow": "reject-publish"}
    name = channel.declare_queue(exclusive=True, arguments=full).queue
    producer = Producer(channel, routing_key=name)
    with pytest.raises(OperationalError, match="rejected the message"):
        producer.publish(1, retry=True, retry_policy={"max_retries": 1, "interval_start": 0})
    assert producer.channel is channel


def test_a_loop_over_two_queues_requeues_prefetched_messages_once(
    connection: Connection, channel: Channel
) -> None:
    for number in range(2):
        Producer(channel).publish(number, JOBS.name)
    channel.qos(2)
    loop = drain_consumer(channel.Consumer([JOBS, Queue(exclusive=True)]), limit=None)
    _, message = next(loop)
    connection.drain_events(timeout=TIMEOUT)
    del loop
    assert not channel.closed
    message.ack()
