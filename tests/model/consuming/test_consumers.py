"""Consumers: round-robin order, tags, exclusivity and cancellation (rules 80 to 83, 85, 86)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.errors import (
    AccessRefused,
    NotAllowed,
    NotFound,
    PreconditionFailed,
    ResourceLocked,
)
from minibroker.events import Cancelled
from minibroker.model import credit
from minibroker.model.queues import Entry

from ..helpers import consumer_order, entries, publish, ready

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel

QUORUM = {"x-queue-type": "quorum"}
SINGLE_ACTIVE = {"x-single-active-consumer": True}


# -- 80, 81: round-robin order and tags


@pytest.mark.semantics(80)
def test_consumers_are_served_round_robin(
    broker: Broker, connection: LocalConnection, q: Channel
) -> None:
    for tag in "XYZ":
        connection.channel().consume("q", tag=tag)
    publish(q, 7)
    assert consumer_order(connection) == "XYZXYZX"


@pytest.mark.semantics(80)
def test_a_higher_priority_gets_everything_until_its_prefetch_is_full(
    connection: LocalConnection, q: Channel
) -> None:
    q.qos(1)
    for tag, priority in (("Z", -1), ("X", 0), ("Y", 0)):
        q.consume("q", tag=tag, arguments={"x-priority": priority})
    q.qos(2)
    q.consume("q", tag="H", arguments={"x-priority": 10})
    publish(q, 5)
    assert consumer_order(connection) == "HHXYZ"
    publish(q, 1)
    q.ack(1)
    assert consumer_order(connection) == "H"


@pytest.mark.semantics(80)
def test_the_highest_priority_is_served_first_when_several_regain_credit(
    connection: LocalConnection, q: Channel
) -> None:
    q.qos(1)
    q.consume("q", tag="L")
    q.consume("q", tag="H", arguments={"x-priority": 1})
    publish(q, 3)
    assert consumer_order(connection) == "HL"
    q.ack(0, multiple=True)
    assert consumer_order(connection) == "H"


@pytest.mark.semantics(81)
def test_the_broker_generates_a_missing_tag(q: Channel) -> None:
    tags = {q.consume("q"), q.consume("q", tag="")}
    assert len(tags) == 2
    assert all(tag.startswith("amq.ctag-") for tag in tags)
    assert q.consume("q", tag="mine") == "mine"


@pytest.mark.semantics(81)
def test_a_tag_in_use_on_the_channel_is_not_allowed(
    connection: LocalConnection, q: Channel
) -> None:
    q.consume("q", tag="x")
    with pytest.raises(NotAllowed) as caught:
        q.consume("missing", tag="x")
    assert caught.value.reply_code == 530
    assert str(caught.value) == "attempt to reuse consumer tag 'x'"
    assert q.declare_queue("q", passive=True).consumer_count == 1
    connection.channel().consume("q", tag="x")
    q.cancel("x")
    q.consume("q", tag="x")


# -- 82, 83: exclusive, no_local


IN_USE = "queue 'q' in vhost '/' in exclusive use"


@pytest.mark.semantics(82)
def test_an_exclusive_consumer_requires_a_queue_without_consumers(
    connection: LocalConnection, q: Channel
) -> None:
    tag = q.consume("q")
    other = connection.channel()
    with pytest.raises(AccessRefused) as caught:
        other.consume("q", exclusive=True)
    assert (caught.value.reply_code, str(caught.value)) == (403, IN_USE)
    q.cancel(tag)
    other.consume("q", exclusive=True)


@pytest.mark.semantics(82)
@pytest.mark.parametrize("exclusive", [True, False])
def test_an_exclusive_consumer_locks_out_later_consumers(
    connection: LocalConnection, q: Channel, exclusive: bool
) -> None:
    q.consume("q", tag="A", exclusive=True)
    other = connection.channel()
    with pytest.raises(AccessRefused) as caught:
        other.consume("q", tag="B", exclusive=exclusive)
    assert (caught.value.reply_code, str(caught.value)) == (403, IN_USE)
    publish(q, 1)
    assert consumer_order(connection) == "A"
    q.close()
    other.consume("q", tag="B", exclusive=exclusive)
    assert consumer_order(connection) == "B"


@pytest.mark.semantics(82)
def test_get_and_purge_are_allowed_beside_an_exclusive_consumer(broker: Broker, q: Channel) -> None:
    q.qos(1)
    q.consume("q", exclusive=True)
    publish(q, 3)
    other = broker.connect().channel()
    assert other.get("q", no_ack=True) is not None
    assert other.purge_queue("q") == 1


@pytest.mark.semantics(82)
@pytest.mark.parametrize(("arguments", "counted"), [(QUORUM, 3), ({**QUORUM, **SINGLE_ACTIVE}, 1)])
def test_a_quorum_queue_ignores_that_a_consumer_is_exclusive(
    channel: Channel, arguments: dict[str, str | bool], counted: int
) -> None:
    channel.declare_queue("q", durable=True, arguments=arguments)
    channel.consume("q", tag="A")
    channel.consume("q", tag="B", exclusive=True)
    channel.consume("q", tag="C")
    assert channel.declare_queue("q", passive=True).consumer_count == counted


@pytest.mark.semantics(83)
def test_own_messages_are_delivered(connection: LocalConnection, q: Channel) -> None:
    # The model has no no_local option, because the protocol layer discards the flag.
    q.consume("q", tag="A")
    publish(q, 1)
    assert consumer_order(connection) == "A"


# -- 85: the broker cancels


@pytest.mark.semantics(85)
def test_consumers_are_cancelled_when_their_queue_is_deleted(
    broker: Broker, connection: LocalConnection, q: Channel
) -> None:
    q.consume("q", tag="A")
    publish(q, 2)
    other = broker.connect()
    elsewhere = other.channel()
    elsewhere.consume("q", tag="B")
    q.delete_queue("q")
    first, second, cancelled = connection.delivery_queue
    assert isinstance(first, Entry)
    assert isinstance(second, Entry)
    assert cancelled == Cancelled(q, "A")
    assert list(other.delivery_queue) == [Cancelled(elsewhere, "B")]
    assert q.consumers == {}
    q.ack(second.tag, multiple=True)  # succeeds although the queue is deleted
    q.declare_queue("q")
    q.consume("q", tag="A")


@pytest.mark.semantics(85)
def test_messages_requeued_to_a_deleted_queue_are_dropped(q: Channel) -> None:
    publish(q, 2)
    q.get("q")
    q.get("q")
    q.delete_queue("q")
    q.declare_queue("q")
    q.nack(1)
    q.reject(2, requeue=False)
    assert ready(q) == 0


# -- 86: single active consumer


@pytest.fixture(params=["classic", "quorum"])
def single(request: pytest.FixtureRequest, channel: Channel) -> Channel:
    """Declare the queue `q` with `x-single-active-consumer`, and return the channel."""
    arguments = {"x-queue-type": request.param, "x-single-active-consumer": True}
    channel.declare_queue("q", durable=True, arguments=arguments)
    return channel


@pytest.mark.semantics(86)
def test_the_first_consumer_is_active_and_the_rest_stand_by(
    connection: LocalConnection, single: Channel
) -> None:
    single.qos(2)
    for tag in "ABC":
        single.consume("q", tag=tag)
    publish(single, 3)
    assert consumer_order(connection) == "AA"  # no takeover, although A has no credit
    single.ack(1)
    assert consumer_order(connection) == "A"


@pytest.mark.semantics(86)
def test_the_next_in_order_of_subscription_takes_over(
    connection: LocalConnection, single: Channel
) -> None:
    for tag in "ABC":
        single.consume("q", tag=tag)
    single.cancel("A")
    publish(single, 2)
    assert consumer_order(connection) == "BB"
    single.cancel("B")
    publish(single, 1)
    assert consumer_order(connection) == "C"
    single.consume("q", tag="A")
    publish(single, 1)
    assert consumer_order(connection) == "C"
    single.cancel("C")
    publish(single, 1)
    assert consumer_order(connection) == "A"


@pytest.mark.semantics(86)
def test_the_highest_priority_takes_over(connection: LocalConnection, single: Channel) -> None:
    for tag, priority in (("A", 5), ("B", 0), ("C", 5), ("D", 5)):
        single.consume("q", tag=tag, arguments={"x-priority": priority})
    publish(single, 1)
    single.cancel("A")
    publish(single, 1)
    assert consumer_order(connection) == "AC"


@pytest.mark.semantics(86)
@pytest.mark.parametrize(("kind", "expected"), [("classic", "AA"), ("quorum", "BA")])
def test_in_a_quorum_queue_a_higher_priority_takes_over_on_subscribing(
    channel: Channel, kind: str, expected: str
) -> None:
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind, **SINGLE_ACTIVE})
    channel.consume("q", tag="A")
    channel.consume("q", tag="B", arguments={"x-priority": 1})
    publish(channel, 1)
    channel.cancel("B")
    publish(channel, 1)
    assert consumer_order(channel.connection) == expected


@pytest.mark.semantics(86)
@pytest.mark.parametrize(
    ("last", "expected"),
    [
        pytest.param(lambda channel: channel.ack(2), "B", id="ack"),
        pytest.param(lambda channel: channel.ack(2, multiple=True), "B", id="multiple"),
        pytest.param(lambda channel: channel.reject(2, requeue=False), "B", id="reject"),
        pytest.param(lambda channel: channel.nack(2), "BB", id="requeue"),
        pytest.param(lambda channel: channel.cancel("A"), "B", id="cancel"),
        pytest.param(lambda channel: channel.cancel("B"), "", id="in vain"),
        pytest.param(lambda channel: (channel.cancel("B"), channel.ack(2)), "A", id="back"),
    ],
)
def test_a_preempted_consumer_gets_nothing_more_and_must_settle_first(
    channel: Channel, last: Callable[[Channel], object], expected: str
) -> None:
    channel.declare_queue("q", durable=True, arguments={**QUORUM, **SINGLE_ACTIVE})
    channel.consume("q", tag="A")
    publish(channel, 2)
    channel.consume("q", tag="B", arguments={"x-priority": 1})
    publish(channel, 1)
    channel.ack(1)
    assert consumer_order(channel.connection) == "AA"
    last(channel)
    assert consumer_order(channel.connection) == expected


@pytest.fixture
def single_active_channel(broker: Broker) -> Channel:
    """Open a new connection and declare a single-active-consumer quorum queue."""
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True, arguments={**QUORUM, **SINGLE_ACTIVE})
    return channel


@pytest.mark.semantics(86)
@pytest.mark.parametrize("granted", [2, 3])
@pytest.mark.parametrize(
    ("cause", "requeue", "expected"),
    [("ack", False, "B"), ("reject", False, "B"), ("nack", True, "BB")],
)
def test_a_credit_based_consumer_is_preempted_with_or_without_credit_left(
    channel: Channel,
    single_active_channel: Channel,
    granted: int,
    cause: str,
    *,
    requeue: bool,
    expected: str,
) -> None:
    consumer = channel.consumers[channel.consume("q", credited=True)]
    for left in (granted, granted - 1):
        credit.grant(consumer, left)
        publish(channel, 1)
    single_active_channel.consume("q", tag="B", arguments={"x-priority": 1})
    publish(channel, 1)
    channel.accept([1])
    assert consumer_order(single_active_channel.connection) == ""
    credit.settle(channel, [2], cause, requeue)
    assert consumer_order(single_active_channel.connection) == expected


@pytest.mark.semantics(86)
@pytest.mark.parametrize(("shared", "multiple"), [(0, False), (0, True), (5, False)])
def test_a_consumer_on_a_congested_connection_is_still_preempted(
    channel: Channel, single_active_channel: Channel, shared: int, *, multiple: bool
) -> None:
    channel.consume("q")
    channel.qos(shared, global_=True)
    publish(channel, 1)
    channel.connection._pause_consumers()
    single_active_channel.consume("q", tag="B", arguments={"x-priority": 1})
    publish(single_active_channel, 1)
    channel.ack(1, multiple)
    assert consumer_order(single_active_channel.connection) == "B"


@pytest.mark.semantics(86)
def test_the_new_active_consumer_first_gets_messages_requeued_by_a_commit(
    channel: Channel, single_active_channel: Channel
) -> None:
    channel.consume("q")
    publish(channel, 2)
    single_active_channel.consume("q", tag="B", arguments={"x-priority": 1})
    single_active_channel.publish("", "q", b"later")
    channel.tx_select()
    channel.ack(1)
    channel.nack(2)
    channel.tx_commit()
    assert [each.message.body for each in entries(single_active_channel.connection)] == [
        b"1",
        b"later",
    ]


@pytest.mark.semantics(86)
def test_closing_a_channel_passes_its_unacked_messages_to_the_next_consumer(
    connection: LocalConnection, single: Channel
) -> None:
    active = connection.channel()
    active.consume("q", tag="A")
    single.consume("q", tag="B")
    publish(single, 2)
    assert consumer_order(connection) == "AA"
    active.close()
    passed_on = entries(connection)
    assert [entry.consumer.tag for entry in passed_on if entry.consumer is not None] == ["B", "B"]
    assert [entry.message.body for entry in passed_on] == [b"0", b"1"]


@pytest.mark.semantics(86)
def test_a_single_active_consumer_of_a_classic_queue_cannot_be_exclusive(
    channel: Channel,
) -> None:
    channel.declare_queue("q", arguments=SINGLE_ACTIVE)
    with pytest.raises(AccessRefused) as caught:
        channel.consume("q", exclusive=True)
    assert str(caught.value) == IN_USE
    channel.consume("q")
    with pytest.raises(AccessRefused):
        channel.consume("q", exclusive=True)


@pytest.mark.semantics(86)
def test_get_works_on_a_classic_queue_with_a_single_active_consumer(channel: Channel) -> None:
    channel.declare_queue("q", arguments=SINGLE_ACTIVE)
    channel.qos(1)
    channel.consume("q")
    publish(channel, 2)
    assert channel.get("q") is not None


@pytest.mark.semantics(86)
@pytest.mark.parametrize("consumers", [0, 1])
def test_get_is_locked_on_a_quorum_queue_with_a_single_active_consumer(
    channel: Channel, consumers: int
) -> None:
    channel.declare_queue("q", durable=True, arguments={**QUORUM, **SINGLE_ACTIVE})
    publish(channel, 1)
    for _ in range(consumers):
        channel.consume("q")
    with pytest.raises(ResourceLocked) as caught:
        channel.get("q")
    assert caught.value.reply_code == 405
    assert str(caught.value) == (
        "cannot obtain access to locked queue 'q' in vhost '/'. basic.get operations are not "
        'supported by <<"quorum">> queues with single active consumer'
    )


# -- a channel's consumer state, and `get`


def test_a_consumer_stores_its_consume_parameters(connection: LocalConnection, q: Channel) -> None:
    def callback(entry: Entry) -> None:
        raise AssertionError(f"{entry} is for whoever drains the outbox")

    publish(q, 1)
    q.qos(3)
    tag = q.consume("q", no_ack=True, callback=callback, arguments={"x-priority": 5})
    consumer = q.consumers[tag]
    assert (consumer.tag, consumer.no_ack, consumer.exclusive) == (tag, True, False)
    assert (consumer.prefetch, consumer.settings.priority) == (3, 5)
    assert consumer.callback is callback
    (entry,) = entries(connection)
    assert entry.consumer is consumer


REFUSED: list[tuple[type[Exception], Callable[[Channel], object]]] = [
    (NotAllowed, lambda channel: channel.consume("q", tag="x")),
    (NotFound, lambda channel: channel.consume("missing")),
    (AccessRefused, lambda channel: channel.consume("q", exclusive=True)),
    (PreconditionFailed, lambda channel: channel.consume("q", arguments={"x-priority": "a"})),
    (PreconditionFailed, lambda channel: channel.consume("amq.rabbitmq.reply-to")),
]


def test_a_rejected_consume_leaves_no_state_behind(q: Channel) -> None:
    q.consume("q", tag="x")
    for error, call in REFUSED:
        with pytest.raises(error):
            call(q)
    assert list(q.consumers) == ["x"]
    assert q._reply_queue is None
    assert q.declare_queue("q", passive=True).consumer_count == 1


def test_cancelling_passes_the_turn_on(connection: LocalConnection, q: Channel) -> None:
    q.consume("q", tag="A")
    q.consume("q", tag="B")
    q.cancel("A")
    q.cancel("A")
    publish(q, 2)
    assert consumer_order(connection) == "BB"


def test_get_returns_the_head_or_none(q: Channel) -> None:
    assert q.get("q") is None
    publish(q, 3)
    first, second = q.get("q"), q.get("q", no_ack=True)
    assert first is not None
    assert second is not None
    assert (first.entry.message.body, first.entry.tag, first.message_count) == (b"0", 1, 2)
    assert (second.entry.message.body, second.entry.tag, second.message_count) == (b"1", 2, 1)
    assert first.entry.consumer is None
    assert list(q._unacked) == [1]


def test_get_follows_a_deleted_and_redeclared_queue(q: Channel) -> None:
    publish(q, 1)
    q.get("q", no_ack=True)
    q.delete_queue("q")
    with pytest.raises(NotFound):
        q.get("q")
    q.declare_queue("q")
    publish(q, 1)
    assert q.get("q") is not None


def test_get_is_rejected_after_read_permission_is_revoked(broker: Broker) -> None:
    broker.add_user("bob")
    broker.set_permissions("bob")
    connection = broker.connect(user="bob")
    channel = connection.channel()
    channel.declare_queue("q")
    publish(channel, 2)
    assert channel.get("q") is not None
    broker.set_permissions("bob", read="^$")
    with pytest.raises(AccessRefused):
        channel.get("q")


def test_an_auto_ack_get_frees_the_messages_memory(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker(memory_limit=10_000)
    channel = broker.connect().channel()
    channel.declare_queue("q")
    publish(channel, 2)
    channel.get("q", no_ack=True)
    channel.get("q")
    channel.ack(2)
    assert broker.memory_used == 0


def test_consumers_of_a_deleted_queue_are_notified_and_removed(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q")
    tags = [channel.consume("q"), connection.channel().consume("q")]
    broker.connect().channel().delete_queue("q")
    events = [connection.drain(0) for _ in tags]
    assert [each.consumer_tag for each in events if isinstance(each, Cancelled)] == tags
    assert all(not each.consumers for each in connection.channels)
