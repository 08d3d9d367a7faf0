"""A consumer without a prefetch limit does not let a quorum queue drop unseen messages."""

from __future__ import annotations

from contextlib import suppress

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue
from minibroker_client.exceptions import PrefetchRequired

from ...support.waiting import TIMEOUT, wait_until
from .clients import acking
from .endpoints import QUICK_TRANSPORTS

BODIES = [b"%d" % number for number in range(30)]
QUORUM = {"x-queue-type": "quorum"}
SINGLE_ACTIVE = {"x-single-active-consumer": True}
ON_BROKERS = pytest.mark.parametrize(
    "endpoint", [*QUICK_TRANSPORTS, pytest.param("rabbitmq", marks=pytest.mark.integration)],
    indirect=True,
)  # fmt: skip


def redeliver(endpoint, count):
    before = endpoint.message_count("q")
    for message in [endpoint.observer.get("q") for _ in range(count)]:
        message.requeue()
    wait_until(lambda: endpoint.message_count("q") == before)


def open_queue(connection, arguments):
    channel = connection.channel()
    channel.declare_queue("q", arguments=arguments)
    return channel


@pytest.mark.parametrize("pattern", ["first", "every third", "batch"])
@pytest.mark.parametrize("known", ["declared", "default type", "described", "not declared"])
def test_a_crash_loop_drops_only_what_the_callback_has_seen(known, pattern):
    seen, queue = set(), Queue("q", queue_arguments={} if known == "default type" else QUORUM)
    reading = {
        "described": Queue("q", queue_arguments=QUORUM, no_declare=True),
        "not declared": Queue("q", no_declare=True),
    }.get(known, queue)

    def work(number, message):
        seen.add(number)
        run.append(number)
        if pattern == "first" or len(run) == 3:
            raise LookupError
        if pattern == "every third":
            message.ack()

    with Broker() as broker, broker.listen() as server, Connection(broker) as observer:
        broker.describe_vhost("/", default_queue_type="quorum")
        broker.set_policy("limit", ".*", {"delivery-limit": 3})
        for number in range(40):
            observer.Producer().publish(number, routing_key="q", declare=[queue])
        for _ in range(6):
            run = []
            with (
                suppress(LookupError),
                Connection(server.url) as connection,
                connection.Consumer(reading, callbacks=[work]),
            ):
                while True:
                    connection.drain_events(timeout=TIMEOUT)
        left = iter(lambda: observer.default_channel.get("q", no_ack=True), None)
        assert seen | {each.payload for each in left} == set(range(40))


@ON_BROKERS
def test_redelivered_messages_are_taken_one_at_a_time(endpoint, connection):
    channel, counts = open_queue(connection, QUORUM), []
    endpoint.fill("q", BODIES[:4])
    redeliver(endpoint, 4)

    def count_and_ack(message):
        counts.append(endpoint.message_count("q"))
        message.ack()

    channel.consume("q", count_and_ack)
    connection.run_until(lambda: len(counts) == 4)
    assert counts == [3, 2, 1, 0]


@ON_BROKERS
def test_the_limit_ends_after_a_new_message_and_keeps_the_order(endpoint, connection):
    channel, got = open_queue(connection, QUORUM), []
    endpoint.fill("q", BODIES)
    tag = channel.consume("q", acking(got))
    connection.run_until(lambda: len(got) == len(BODIES))
    assert got == BODIES
    assert channel.lifecycle.consumers.active[tag].limit == 0


@ON_BROKERS
def test_a_callback_that_acks_later_receives_all_messages(endpoint, connection):
    channel, got = open_queue(connection, QUORUM), []
    endpoint.fill("q", BODIES[:6])
    redeliver(endpoint, 3)
    tag = channel.consume("q", got.append)
    connection.run_until(lambda: len(got) == 6)
    assert sorted(each.body for each in got) == BODIES[:6]
    assert {each.delivery_info["consumer_tag"] for each in got} == {tag}
    channel.cancel(tag)
    endpoint.fill("q", [b"late"])
    assert endpoint.take_all("q") == [b"late"]


@ON_BROKERS
def test_the_cancellation_of_a_restarted_consumer_is_reported(endpoint, connection):
    channel, got, ended = open_queue(connection, QUORUM), [], []
    endpoint.fill("q", BODIES[:2])
    tag = channel.consume("q", acking(got), on_cancel=ended.append)
    connection.run_until(lambda: len(got) == 2)
    endpoint.observer.delete_queue("q")
    connection.run_until(lambda: ended == [tag])


@ON_BROKERS
def test_a_restored_consumer_starts_slowly_again(endpoint, recovering):
    channel, got = open_queue(recovering, QUORUM), []
    endpoint.fill("q", BODIES[:5])
    tag = channel.consume("q", got.append)
    recovering.run_until(lambda: len(got) == 5)
    recovering.reconnect()
    recovering.run_until(lambda: len(got) == 10)
    recovering.run_until(lambda: tag in channel.lifecycle.consumers.active)
    assert channel.lifecycle.consumers.active[tag].limit == 1


@ON_BROKERS
@pytest.mark.parametrize("obstacle", [SINGLE_ACTIVE, {"x-delivery-limit": 1}])
def test_an_unsafe_queue_needs_a_limit_or_a_dead_letter_exchange(endpoint, connection, obstacle):
    channel, got = open_queue(connection, QUORUM | obstacle), []
    with pytest.raises(PrefetchRequired, match="prefetch_count"):
        channel.consume("q", print)
    channel.declare_queue("r", arguments=QUORUM | obstacle | {"x-dead-letter-exchange": "x"})
    channel.consume("r", acking(got))
    channel.qos(5)
    channel.consume("q", acking(got))
    for queue in "q", "r":
        endpoint.fill(queue, [b"1"])
    connection.run_until(lambda: len(got) == 2)


def test_each_drain_handles_one_message_while_the_limit_changes(endpoint):
    queue, got = Queue("q", queue_arguments=QUORUM), []
    queue(endpoint.observer).declare()
    endpoint.fill("q", BODIES[:4])
    with (
        Connection(endpoint.url, transport_options=endpoint.options) as connection,
        connection.Consumer(queue, on_message=acking(got)),
    ):
        for count in range(1, 5):
            connection.drain_events(timeout=TIMEOUT)
            assert got == BODIES[:count]
