"""Connections and channels: the delivery queue, backpressure and closing."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import ChannelInvalid, ConnectionForced, ResourceError
from minibroker.events import Blocked, ChannelClosed, Unblocked
from minibroker.model.queues import Entry

from ..support.invariants import check_invariants
from .helpers import delivered_bodies

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import Table


def tags(connection: LocalConnection) -> list[str]:
    """Return the consumer tag of each pending delivery, in order."""
    return [
        item.consumer.tag
        for item in connection.delivery_queue
        if isinstance(item, Entry) and item.consumer is not None
    ]


# -- channels


def test_channels_get_the_next_or_the_requested_number(
    connection: LocalConnection,
) -> None:
    numbers = [connection.channel().number, connection.channel(7).number]
    assert numbers == [1, 7]
    assert connection.channel().number == 3
    assert [channel.number for channel in connection.channels] == [1, 7, 3]


def test_a_connection_stores_its_user_and_virtual_host(broker: Broker) -> None:
    broker.add_vhost("v")
    connection = broker.connect("v", "bob")
    assert (connection.vhost.name, connection.user, connection._may_impersonate) == (
        "v",
        "bob",
        False,
    )


# -- the delivery queue


def test_events_and_deliveries_are_queued_in_order(
    connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q")
    channel.consume("q")
    connection._send(Blocked("why"))
    channel.publish("", "q", b"")
    connection._send(Unblocked())
    blocked, entry, unblocked = connection.delivery_queue
    assert (blocked, unblocked) == (Blocked("why"), Unblocked())
    assert isinstance(entry, Entry)


def test_the_owner_is_woken_by_events_and_deliveries(
    connection: LocalConnection, channel: Channel
) -> None:
    woken: list[int] = []
    connection._add_wake_callback(lambda: woken.append(len(connection.delivery_queue)))
    channel.declare_queue("q")
    channel.consume("q")
    connection._send(Unblocked())
    channel.publish("", "q", b"")
    connection.close()
    assert woken[:2] == [1, 2]
    assert len(woken) == 3


def test_discarding_pending_deliveries_keeps_the_rest_in_order(connection: LocalConnection) -> None:
    first, second = connection.channel(), connection.channel()
    first.declare_queue("q")
    first.consume("q", tag="A")
    second.consume("q", tag="B")
    first.consume("q", tag="N", no_ack=True)
    first.consume("q", tag="C")
    for _ in range(4):
        first.publish("", "q", b"")
    event = Unblocked()
    connection._send(event)
    first.get("q")
    for _ in range(4):
        first.publish("", "q", b"")
    assert tags(connection) == ["A", "B", "N", "C"] * 2
    connection._discard_pending(first, first.consumers["C"])
    assert tags(connection) == ["A", "B", "N"] * 2
    connection._discard_pending(first)
    assert tags(connection) == ["B", "N"] * 2
    assert connection.delivery_queue[2] is event
    first.close()
    second.close()
    assert tags(connection) == ["N", "N"]


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_unseen_deliveries_are_requeued_in_order_and_not_counted(
    connection: LocalConnection, kind: str
) -> None:
    channel = connection.channel()
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    for number in range(4):
        channel.publish("", "q", b"%d" % number)
    channel.tx_select()  # transaction mode makes no difference
    for _ in range(3):
        channel.consume("q", tag="mine")
        channel.cancel("mine")
        entries = connection._take_pending(channel, "mine")
        assert [entry.message.body for entry in entries] == [b"0", b"1", b"2", b"3"]
        assert [entry.message.properties.headers for entry in entries] == [None] * 4
        channel._requeue_unseen([*(entry.tag for entry in entries), 99])
    assert not channel._unacked
    assert not connection.delivery_queue


# -- backpressure


@pytest.mark.parametrize("no_ack", [True, False])
def test_consumers_of_a_congested_connection_get_nothing_more(
    broker: Broker, connection: LocalConnection, channel: Channel, no_ack: bool
) -> None:
    channel.declare_queue("q", durable=True)
    channel.consume("q", no_ack=no_ack)
    connection._send_budget = 100_000
    other = broker.connect().channel()
    for _ in range(20):
        other.publish("", "q", bytes(40_000))
    assert connection._congested
    assert len(delivered_bodies(connection)) == 3
    assert channel.vhost.queues["q"].message_count == 17
    check_invariants(broker)
    connection._refill_send_budget(100_000)
    assert len(delivered_bodies(connection)) == 3
    check_invariants(broker)
    connection._refill_send_budget(1 << 30)
    assert not connection._congested
    assert len(delivered_bodies(connection)) == 14
    check_invariants(broker)


def test_messages_bypass_a_congested_connection_for_other_consumers(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", durable=True)
    other = broker.connect()
    channel.consume("q")
    other.channel().consume("q")
    connection._send_budget = 1
    for number in range(6):
        channel.publish("", "q", bytes((number,)))
    assert delivered_bodies(connection) == [b"\x00"]
    assert delivered_bodies(other) == [b"\x01", b"\x02", b"\x03", b"\x04", b"\x05"]
    connection._refill_send_budget(1 << 20)
    channel.publish("", "q", b"x")
    channel.publish("", "q", b"y")
    assert sorted(delivered_bodies(connection) + delivered_bodies(other)) == [b"x", b"y"]


def test_acks_do_not_resume_a_congested_connection(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", durable=True)
    channel.qos(2)
    channel.consume("q")
    for number in range(4):
        channel.publish("", "q", bytes((number,)))
    connection._pause_consumers()
    channel.ack(1)
    channel.ack(2)
    assert delivered_bodies(connection) == [b"\x00", b"\x01"]
    check_invariants(broker)
    connection._refill_send_budget(1 << 20)
    assert delivered_bodies(connection) == [b"\x02", b"\x03"]


def test_a_new_consumer_on_a_congested_connection_is_paused_too(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", durable=True)
    channel.publish("", "q", b"m")
    connection._pause_consumers()
    channel.consume("q")
    assert delivered_bodies(connection) == []
    check_invariants(broker)
    connection._refill_send_budget(1 << 20)
    assert delivered_bodies(connection) == [b"m"]


def test_direct_replies_are_delivered_to_a_congested_connection(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.consume("amq.rabbitmq.reply-to", no_ack=True)
    assert channel._reply_queue is not None
    connection._pause_consumers()
    broker.connect().channel().publish("", channel._reply_queue.name, b"answer")
    assert delivered_bodies(connection) == [b"answer"]
    check_invariants(broker)


def test_a_congested_connection_can_be_closed(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", durable=True)
    channel.consume("q")
    connection._send_budget = 1
    for _ in range(3):
        channel.publish("", "q", b"m")
    connection.close()
    connection._refill_send_budget(1 << 20)
    other = broker.connect().channel()
    assert other.declare_queue("q", passive=True).message_count == 3


# -- closing a connection


def test_closing_closes_channels_and_deletes_exclusive_queues(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("mine", exclusive=True)
    channel.declare_queue("all")
    channel.publish("", "all", b"")
    channel.get("all")
    assert list(connection._exclusive_queues) == ["mine"]
    connection.close()
    connection.close()
    assert connection.closed
    assert channel.closed
    assert connection.channels == []
    assert connection._exclusive_queues == {}
    other = broker.connect().channel()
    assert "mine" not in other.vhost.queues
    assert other.declare_queue("all", passive=True).message_count == 1
    assert connection not in other.vhost.connections
    with pytest.raises(ConnectionForced, match="the connection is closed"):
        connection.channel()


def test_requeued_messages_are_not_redelivered_to_a_closing_connection(
    broker: Broker, connection: LocalConnection
) -> None:
    asking = broker.connect().channel()
    for queue, single in (("q", False), ("single", True)):
        arguments: Table = {"x-single-active-consumer": single, "x-queue-type": "quorum"}
        asking.declare_queue(queue, durable=True, arguments=arguments)
        asking.publish("", queue, b"")
        asking.publish("", queue, b"")
        for _ in range(3):
            channel = connection.channel()
            channel.qos(1)
            channel.consume(queue)
    connection.delivery_queue.clear()
    connection.close()
    assert list(connection.delivery_queue) == []
    asking.consume("q")
    asking.consume("single")
    counts = [
        item.message.headers.get("x-delivery-count")
        for item in asking.connection.delivery_queue
        if isinstance(item, Entry)
    ]
    assert counts == [1, 1, 1, None]


def test_the_invariant_check_detects_a_wrong_exclusive_queue(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("mine", exclusive=True)
    other = broker.connect()
    other._exclusive_queues = dict(connection._exclusive_queues)
    with pytest.raises(AssertionError, match="'mine' belongs to another connection"):
        check_invariants(other)
    other._exclusive_queues = {"gone": connection._exclusive_queues["mine"]}
    with pytest.raises(AssertionError, match="'gone' is not a queue any more"):
        check_invariants(other)
    other._exclusive_queues = {}


# -- closing a channel


@pytest.fixture
def q(channel: Channel) -> Channel:
    """Declare the queue `q` with three messages, and return the channel."""
    channel.declare_queue("q")
    for body in (b"1", b"2", b"3"):
        channel.publish("", "q", body)
    return channel


def test_the_broker_reports_why_it_closes_a_channel(
    connection: LocalConnection, q: Channel
) -> None:
    error = ResourceError("enough")
    q._close_with_error(error)
    assert list(connection.delivery_queue) == [ChannelClosed(q, error)]
    assert q.closed


def test_closing_releases_all_of_the_channels_state(
    connection: LocalConnection, q: Channel
) -> None:
    other = connection.channel()
    q.consume("amq.rabbitmq.reply-to", no_ack=True)
    q.get("q")
    q.qos(1)
    q.consume("q")
    q.tx_select()
    q.ack(1)
    q.publish("", "q", b"4")
    q.close()
    q.close()
    assert (q.closed, q._fast_path, q._unacked, q.consumers) == (True, False, {}, {})
    assert (q._reply_queue, q._transaction, q.timeouts.running) == (None, None, False)
    assert connection.channels == [other]
    assert list(connection.delivery_queue) == []
    assert other.declare_queue("q", passive=True) == ("q", 3, 0)


def test_requeued_messages_are_delivered_to_other_channels(
    connection: LocalConnection, q: Channel
) -> None:
    q.consume("q", tag="A")
    connection.delivery_queue.clear()
    connection.channel().consume("q", tag="B")
    q.close()
    deliveries = [item for item in connection.delivery_queue if isinstance(item, Entry)]
    assert [entry.message.body for entry in deliveries] == [b"1", b"2", b"3"]
    assert all(entry.redelivered for entry in deliveries)


CALLS: list[Callable[[Channel], object]] = [
    lambda channel: channel.declare_queue("q"),
    lambda channel: channel.declare_exchange("x"),
    lambda channel: channel.delete_queue("q"),
    lambda channel: channel.delete_exchange("x"),
    lambda channel: channel.purge_queue("q"),
    lambda channel: channel.bind_queue("q", "amq.direct"),
    lambda channel: channel.unbind_queue("q", "amq.direct"),
    lambda channel: channel.bind_exchange("amq.topic", "amq.direct"),
    lambda channel: channel.unbind_exchange("amq.topic", "amq.direct"),
]


@pytest.mark.parametrize("call", CALLS)
def test_a_closed_channel_declares_nothing(
    channel: Channel, call: Callable[[Channel], object]
) -> None:
    channel.close()
    with pytest.raises(ChannelInvalid):
        call(channel)
