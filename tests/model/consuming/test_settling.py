"""Delivery tags, acks and requeueing (rules 69 to 72, 75, 84)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import ChannelInvalid, NotImplementedByBroker, PreconditionFailed
from minibroker.model.settlement import Settlement, group_by_consumer

from ..helpers import consumer_order, entries, publish, ready

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import Table


def bodies(connection: LocalConnection) -> list[bytes]:
    return [entry.message.body for entry in entries(connection)]


def publish_bodies(channel: Channel, *bodies: bytes, queue: str = "q") -> None:
    for body in bodies:
        channel.publish("", queue, body)


def tag_of_get(channel: Channel, no_ack: bool = False) -> int:
    answer = channel.get("q", no_ack)
    assert answer is not None
    return answer.entry.tag


def drain_ready(channel: Channel, queue: str = "q") -> list[tuple[bytes, bool]]:
    """Consume all ready messages, and return each body with its redelivered flag."""
    found = []
    while (answer := channel.get(queue, no_ack=True)) is not None:
        found.append((answer.entry.message.body, answer.entry.redelivered))
    return found


# -- 69: delivery tags


@pytest.mark.semantics(69)
def test_deliveries_and_gets_share_one_counter_per_channel(
    connection: LocalConnection, q: Channel
) -> None:
    publish_bodies(q, b"1", b"2", b"3")
    assert tag_of_get(q) == 1
    assert tag_of_get(q, no_ack=True) == 2
    q.consume("q")
    assert [entry.tag for entry in entries(connection)] == [3]
    other = connection.channel()
    publish_bodies(other, b"4")
    other.consume("q", no_ack=True)
    assert [entry.tag for entry in entries(connection)] == [4]
    q.close()
    assert {entry.tag for entry in entries(connection)} == {1, 2, 3}


@pytest.mark.semantics(69)
def test_a_redelivery_gets_a_new_tag(connection: LocalConnection, q: Channel) -> None:
    publish_bodies(q, b"0", b"1", b"2", b"3")
    q.consume("q")
    assert [entry.tag for entry in entries(connection)] == [1, 2, 3, 4]
    q.nack(4, multiple=True)
    again = entries(connection)
    assert [(entry.tag, entry.message.body) for entry in again] == [
        (5, b"0"),
        (6, b"1"),
        (7, b"2"),
        (8, b"3"),
    ]


# -- 70: unknown tags


@pytest.mark.semantics(70)
@pytest.mark.parametrize("tag", [0, 1, 3])
@pytest.mark.parametrize("method", ["ack", "nack", "reject"])
def test_a_tag_that_is_not_outstanding_is_unknown(q: Channel, method: str, tag: int) -> None:
    publish_bodies(q, b"1", b"2")
    q.ack(tag_of_get(q))
    unacked = tag_of_get(q)
    with pytest.raises(PreconditionFailed) as caught:
        getattr(q, method)(tag)
    assert caught.value.reply_code == 406
    assert str(caught.value) == f"unknown delivery tag {tag}"
    assert list(q._unacked) == [unacked]


@pytest.mark.semantics(70)
@pytest.mark.parametrize("method", ["ack", "nack"])
def test_tag_0_with_multiple_means_all_even_if_there_is_none(q: Channel, method: str) -> None:
    getattr(q, method)(0, multiple=True)
    publish_bodies(q, b"1", b"2")
    tag_of_get(q)
    tag_of_get(q)
    getattr(q, method)(0, multiple=True)
    assert q._unacked == {}


@pytest.mark.semantics(70)
@pytest.mark.parametrize("method", ["ack", "nack"])
@pytest.mark.parametrize("tag", [1, 2, 4])
def test_another_tag_must_be_outstanding_with_multiple_too(
    q: Channel, method: str, tag: int
) -> None:
    if tag != 1:  # lower outstanding tags do not make it valid
        publish_bodies(q, b"1", b"2", b"3")
        for _ in range(3):
            tag_of_get(q)
        q.ack(2)
    before = list(q._unacked)
    with pytest.raises(PreconditionFailed) as caught:
        getattr(q, method)(tag, multiple=True)
    assert str(caught.value) == f"unknown delivery tag {tag}"
    assert list(q._unacked) == before


@pytest.mark.semantics(70)
def test_an_ack_settles_one_delivery_or_all_up_to_it(q: Channel) -> None:
    publish_bodies(q, b"1", b"2", b"3", b"4")
    for _ in range(4):
        tag_of_get(q)
    q.ack(3)
    q.ack(2, multiple=True)
    assert list(q._unacked) == [4]
    q.close()


@pytest.mark.semantics(70)
def test_an_auto_ack_delivery_cannot_be_acked(connection: LocalConnection, q: Channel) -> None:
    publish_bodies(q, b"1", b"2")
    got = tag_of_get(q, no_ack=True)
    q.consume("q", no_ack=True)
    (delivered,) = entries(connection)
    for tag in (got, delivered.tag):
        with pytest.raises(PreconditionFailed, match=f"unknown delivery tag {tag}"):
            q.ack(tag)


@pytest.mark.semantics(70)
def test_a_tag_is_only_valid_on_its_channel(connection: LocalConnection, q: Channel) -> None:
    publish_bodies(q, b"1")
    tag = tag_of_get(q)
    with pytest.raises(PreconditionFailed, match="unknown delivery tag"):
        connection.channel().ack(tag)
    q.ack(tag)


# -- 71: original positions


@pytest.mark.semantics(71)
@pytest.mark.parametrize("way", ["nack", "reject", "recover", "close", "connection"])
def test_requeued_messages_take_their_original_positions(
    broker: Broker, connection: LocalConnection, q: Channel, way: str
) -> None:
    publish_bodies(q, *(b"%d" % number for number in range(6)))
    taker = broker.connect()
    channel = taker.channel()
    for _ in range(4):
        tag_of_get(channel)
    channel.ack(2)
    publish_bodies(q, b"6")
    if way == "nack":
        channel.nack(4, multiple=True)
    elif way == "reject":
        for tag in (3, 1, 4):
            channel.reject(tag)
    elif way == "recover":
        channel.recover()
    elif way == "close":
        channel.close()
    else:
        taker.close()
    assert drain_ready(q) == [
        (b"0", True),
        (b"2", True),
        (b"3", True),
        (b"4", False),
        (b"5", False),
        (b"6", False),
    ]


@pytest.mark.semantics(71)
def test_messages_requeued_from_several_channels_are_merged_in_order(
    connection: LocalConnection, q: Channel
) -> None:
    publish_bodies(q, *(b"%d" % number for number in range(6)))
    first, second = connection.channel(), connection.channel()
    for channel in (first, second) * 3:
        tag_of_get(channel)
    second.nack(0, multiple=True)
    first.close()
    assert [body for body, _ in drain_ready(q)] == [b"0", b"1", b"2", b"3", b"4", b"5"]


@pytest.mark.semantics(71)
def test_deliveries_that_were_never_drained_are_requeued_too(
    connection: LocalConnection, q: Channel
) -> None:
    publish_bodies(q, b"1", b"2")
    consuming = connection.channel()
    consuming.consume("q")
    consuming.close()
    assert entries(connection) == []
    assert drain_ready(q) == [(b"1", True), (b"2", True)]


@pytest.mark.semantics(71)
@pytest.mark.parametrize("channels", [1, 3])
def test_closing_a_connection_counts_one_requeue_for_all_its_channels(
    broker: Broker, channel: Channel, channels: int
) -> None:
    quorum: Table = {"x-queue-type": "quorum", "x-delivery-limit": 1}
    channel.declare_queue("quorum", durable=True, arguments=quorum)
    publish_bodies(channel, b"1", queue="quorum")
    taker = broker.connect()
    for _ in range(channels):
        taker.channel().consume("quorum")
    taker.close()
    answer = channel.get("quorum")
    assert answer is not None
    assert answer.entry.message.headers == {"x-delivery-count": 1}


# -- 72: redelivered


@pytest.mark.semantics(72)
def test_everything_after_a_requeue_is_redelivered(connection: LocalConnection, q: Channel) -> None:
    publish_bodies(q, b"1")
    first = q.get("q")
    assert first is not None
    assert not first.entry.redelivered
    q.nack(first.entry.tag)
    q.consume("q")
    for method in (q.nack, q.reject, lambda _: q.recover(), lambda _: None):
        (entry,) = entries(connection)
        assert entry.redelivered
        assert entry.message.headers == {}
        method(entry.tag)
    assert not first.entry.redelivered  # the earlier delivery is unchanged


@pytest.mark.semantics(72)
def test_a_dead_lettered_copy_starts_as_not_redelivered(q: Channel) -> None:
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    q.declare_queue("source", arguments=arguments)
    publish_bodies(q, b"1", queue="source")
    for requeue in (True, False):
        answer = q.get("source")
        assert answer is not None
        q.reject(answer.entry.tag, requeue=requeue)
    assert drain_ready(q) == [(b"1", False)]


# -- 75: recover


@pytest.mark.semantics(75)
def test_recover_without_requeue_is_not_implemented(q: Channel) -> None:
    publish_bodies(q, b"1")
    tag = tag_of_get(q)
    with pytest.raises(NotImplementedByBroker) as caught:
        q.recover(requeue=False)
    assert caught.value.reply_code == 540
    assert str(caught.value) == "requeue=false"
    q.ack(tag)


@pytest.mark.semantics(75)
def test_recover_requeues_only_its_own_channels_deliveries(
    connection: LocalConnection, q: Channel
) -> None:
    publish_bodies(q, b"1", b"2", b"3")
    other = connection.channel()
    q.declare_queue("r")
    publish_bodies(q, b"r", queue="r")
    tag_of_get(q)
    tag_of_get(other)
    q.get("r")
    q.recover()
    assert q._unacked == {}
    assert len(other._unacked) == 1
    assert drain_ready(q) == [(b"1", True), (b"3", False)]
    assert drain_ready(q, "r") == [(b"r", True)]


@pytest.mark.semantics(75)
def test_recover_delivers_again_to_a_consumer_of_the_channel(
    connection: LocalConnection, q: Channel
) -> None:
    q.qos(2)
    q.consume("q")
    publish_bodies(q, b"1", b"2", b"3")
    assert bodies(connection) == [b"1", b"2"]
    q.recover()
    again = entries(connection)
    assert [(entry.message.body, entry.tag, entry.redelivered) for entry in again] == [
        (b"1", 3, True),
        (b"2", 4, True),
    ]


# -- 84: cancel


@pytest.mark.semantics(84)
def test_cancelling_an_unknown_consumer_is_no_error(q: Channel) -> None:
    q.cancel("nobody")
    tag = q.consume("q")
    q.cancel(tag)
    q.cancel(tag)


def recover(channel: Channel) -> None:
    channel.recover()


def close(channel: Channel) -> None:
    channel.close()


def requeue(channel: Channel) -> None:
    channel.nack(0, multiple=True)


@pytest.mark.semantics(84)
@pytest.mark.parametrize("give_back", [recover, close, requeue])
def test_deliveries_of_a_cancelled_consumer_stay_unacked(
    connection: LocalConnection, q: Channel, give_back: Callable[[Channel], None]
) -> None:
    consuming = connection.channel()
    tag = consuming.consume("q")
    publish_bodies(q, b"1", b"2")
    assert bodies(connection) == [b"1", b"2"]
    consuming.cancel(tag)
    assert drain_ready(q) == []
    consuming.ack(1)
    publish_bodies(q, b"3")
    assert bodies(connection) == []
    give_back(consuming)
    assert drain_ready(q) == [(b"2", True), (b"3", False)]


# -- effects of a settlement


def test_an_ack_of_get_gives_no_credit(connection: LocalConnection, q: Channel) -> None:
    q.qos(1)
    publish(q, 3)
    q.get("q")
    q.consume("q", tag="A")
    assert consumer_order(connection) == "A"
    q.ack(1)
    assert consumer_order(connection) == ""


def test_a_nack_or_reject_without_requeue_dead_letters(q: Channel) -> None:
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    q.declare_queue("source", arguments=arguments)
    publish(q, 3, "source")
    for _ in range(3):
        q.get("source")
    q.nack(2, multiple=True, requeue=False)
    q.reject(3, requeue=False)
    assert (ready(q, "source"), ready(q)) == (0, 3)


def test_settling_for_a_queue_that_is_gone_does_nothing(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker(memory_limit=10_000)
    channel = broker.connect().channel()
    channel.declare_queue("q")
    publish(channel, 3)
    for _ in range(3):
        channel.get("q")
    channel.delete_queue("q")
    channel.ack(1)
    channel.nack(2)
    channel.reject(3, requeue=False)
    assert broker.memory_used == 0


def test_recover_removes_pending_deliveries_from_the_delivery_queue(
    connection: LocalConnection, q: Channel
) -> None:
    publish(q, 2)
    q.qos(1)
    q.consume("q", tag="A")
    q.recover()
    (entry,) = entries(connection)
    assert (entry.message.body, entry.tag, entry.redelivered) == (b"0", 2, True)
    with pytest.raises(NotImplementedByBroker, match="requeue=false"):
        q.recover(requeue=False)


@pytest.mark.parametrize("tag", [0, 1, 7])
@pytest.mark.parametrize("multiple", [True, False])
def test_only_outstanding_tags_can_be_settled(q: Channel, tag: int, multiple: bool) -> None:
    publish(q, 3)
    for _ in range(3):
        q.get("q")
    q.ack(1)
    if multiple and not tag:
        q.nack(tag, multiple=True)
        assert q._unacked == {}
        return
    for method in (q.ack, q.nack):
        with pytest.raises(PreconditionFailed, match=f"unknown delivery tag {tag}"):
            method(tag, multiple)
    assert list(q._unacked) == [2, 3]


CALLS: list[Callable[[Channel], object]] = [
    lambda channel: channel.consume("q"),
    lambda channel: channel.cancel("tag"),
    lambda channel: channel.qos(1),
    lambda channel: channel.get("q"),
    lambda channel: channel.ack(1),
    lambda channel: channel.ack(0, multiple=True),
    lambda channel: channel.nack(1),
    lambda channel: channel.reject(1),
    lambda channel: channel.recover(),
]


@pytest.mark.parametrize("call", CALLS)
def test_a_closed_channel_consumes_and_settles_nothing(
    q: Channel, call: Callable[[Channel], object]
) -> None:
    publish(q, 1)
    q.get("q")
    q.close()
    with pytest.raises(ChannelInvalid):
        call(q)


def test_a_stream_accepts_acks_but_the_profile_may_reject_nacks(
    make_broker: Callable[..., Broker],
) -> None:
    connection = make_broker(profile="rabbitmq-3.10").connect()
    channel = connection.channel()
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    channel.declare_queue("q")
    channel.qos(10)
    channel.consume("s")
    publish(channel, 1)
    channel.get("q")
    publish(channel, 1, "s")
    with pytest.raises(NotImplementedByBroker):
        channel.reject(2)
    with pytest.raises(NotImplementedByBroker):
        channel.nack(2, multiple=True)
    assert list(channel._unacked) == [1, 2]
    channel.ack(2, multiple=True)


def test_consumers_that_had_the_same_tag_requeue_as_one_group(
    connection: LocalConnection, q: Channel
) -> None:
    publish(q, 2)
    q.qos(1)
    q.consume("q", tag="A")
    q.cancel("A")
    q.consume("q", tag="A")
    q.consume("q", tag="B")
    assert consumer_order(connection) == "AA"
    q.nack(0, multiple=True)
    assert [entry.message.body for entry in entries(connection)] == [b"0", b"1"]


@pytest.mark.parametrize(("requeue", "number"), [(False, 2), (True, 4)])
def test_get_deliveries_are_grouped_by_queue_unless_requeued(
    q: Channel, requeue: bool, number: int
) -> None:
    q.declare_queue("r")
    for name in ("q", "r", "q", "r"):
        publish(q, 1, name)
        q.get(name)
    settled = list(group_by_consumer(Settlement(list(q._unacked.values()), "nack", requeue)))
    assert len(settled) == number
    assert [entry.tag for group in settled for entry in group] == [1, 3, 2, 4]
