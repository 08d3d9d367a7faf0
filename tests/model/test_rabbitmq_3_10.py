"""Behaviour found by running random programs against a live RabbitMQ 3.10.8."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest

from minibroker import Broker, Properties
from minibroker.core.local import LocalConnection
from minibroker.errors import PreconditionFailed, ResourceLocked
from minibroker.events import Returned
from minibroker.model.channel import Channel
from minibroker.model.queues import Entry

from .helpers import ready

REPLY_TO = "amq.rabbitmq.reply-to"
QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture
def broker(make_broker: Callable[..., Broker]) -> Broker:
    return make_broker(profile="rabbitmq-3.10")


def bodies(connection: LocalConnection) -> str:
    """Clear the delivery queue and return the delivered bodies, concatenated."""
    items = list(connection.delivery_queue)
    connection.delivery_queue.clear()
    return "".join(item.message.body.decode() for item in items if isinstance(item, Entry))


def publish(channel: Channel, letters: str, queue: str = "q", **properties: object) -> None:
    for letter in letters:
        channel.publish("", queue, letter.encode(), Properties().replace(**properties))


# -- declaring


@pytest.mark.semantics(40)
def test_a_binding_is_validated_before_queue_ownership(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("q", exclusive=True)
    other = broker.connect().channel()
    with pytest.raises(PreconditionFailed, match="Invalid x-match"):
        other.bind_queue("q", "amq.headers", arguments={"x-match": "none"})
    with pytest.raises(ResourceLocked):
        other.bind_queue("q", "amq.headers")


@pytest.mark.semantics(87)
def test_x_consumer_timeout_is_ignored(channel: Channel) -> None:
    channel.declare_queue("q", arguments={"x-consumer-timeout": -1})
    channel.consume("q", arguments={"x-consumer-timeout": "soon"})
    channel.declare_queue("q")


@pytest.mark.semantics(74)
def test_a_non_integer_delivery_limit_is_ignored(channel: Channel) -> None:
    channel.declare_queue("q", durable=True, arguments={**QUORUM, "x-delivery-limit": "1"})
    channel.publish("", "q", b"m")
    for _ in range(3):
        answer = channel.get("q")
        assert answer is not None
        channel.reject(answer.entry.tag)


# -- publishing


@pytest.mark.semantics(56)
def test_user_id_is_checked_after_reply_to_and_before_other_properties(channel: Channel) -> None:
    bad = Properties(user_id="nobody", expiration="abc", headers={"CC": 1})
    with pytest.raises(PreconditionFailed, match="^user_id"):
        channel.publish("", "q", b"", bad)
    with pytest.raises(PreconditionFailed, match="^fast reply consumer"):
        channel.publish("", "q", b"", bad.replace(reply_to=REPLY_TO))


@pytest.mark.semantics(52)
def test_the_default_exchange_does_not_work_as_an_alternate(channel: Channel) -> None:
    channel.declare_queue("q")
    channel.declare_exchange("x", arguments={"alternate-exchange": ""})
    channel.publish("x", "q", b"")
    assert ready(channel) == 0


@pytest.mark.semantics(117)
def test_a_reply_is_delivered_immediately_and_also_returned_if_mandatory(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.consume(REPLY_TO, no_ack=True)
    assert channel._reply_queue is not None
    other = broker.connect()
    responder = other.channel()
    responder.publish("", channel._reply_queue.name, b"a", mandatory=True)
    assert isinstance(other.delivery_queue.pop(), Returned)
    responder.tx_select()
    responder.publish("", channel._reply_queue.name, b"b")
    assert bodies(connection) == "ab"
    responder.tx_commit()
    assert bodies(connection) == ""


# -- ready messages


@pytest.mark.semantics(89, 112)
def test_a_ttl_0_message_that_reaches_the_head_by_priority_stays(
    connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", arguments={"x-max-priority": 9})
    publish(channel, "a")
    publish(channel, "b", priority=5, expiration="0")
    assert ready(channel) == 2
    answer = channel.get("q", no_ack=True)
    assert answer is not None
    assert answer.entry.message.body == b"b"
    publish(channel, "c", priority=5, expiration="0")
    publish(channel, "d", priority=5, expiration="0")
    channel.consume("q", no_ack=True)
    assert bodies(connection) == "ca"


@pytest.mark.semantics(73)
def test_headers_are_sorted_by_name_when_a_delivery_count_is_added(channel: Channel) -> None:
    channel.declare_queue("q", durable=True, arguments=QUORUM)
    channel.publish("", "q", b"", Properties(headers={"z": 1, "a": 1}))
    answer = channel.get("q")
    assert answer is not None
    assert list(answer.entry.message.headers) == ["a", "x-delivery-count", "z"]


# -- consumers


@pytest.mark.semantics(86, 71)
def test_the_new_active_consumer_first_gets_its_predecessors_messages(
    connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", arguments={"x-single-active-consumer": True})
    first = connection.channel()
    first.qos(2)
    first.consume("q")
    channel.consume("q")
    publish(channel, "abcd")
    assert bodies(connection) == "ab"
    first.close()
    assert bodies(connection) == "abcd"


@pytest.mark.semantics(35)
def test_quorum_queues_count_holders_of_unacked_messages_as_consumers(
    broker: Broker, channel: Channel
) -> None:
    channel.declare_queue("q", durable=True, arguments=QUORUM)

    def consumers() -> int:
        return channel.declare_queue("q", passive=True).consumer_count

    publish(channel, "abcd")
    channel.get("q")
    other = broker.connect().channel()
    other.get("q")
    assert consumers() == 2
    channel.consume("q", tag="C")
    assert consumers() == 3
    channel.cancel("C")
    assert consumers() == 3
    channel.tx_select()
    channel.ack(0, multiple=True)
    assert consumers() == 3
    channel.tx_commit()
    assert consumers() == 1
    other.close()
    assert consumers() == 0


@pytest.mark.semantics(35)
@pytest.mark.parametrize("single_active", [False, True])
def test_the_consumer_count_of_a_quorum_queue_equals_a_scan(
    broker: Broker, channel: Channel, single_active: bool
) -> None:
    arguments = {**QUORUM, "x-single-active-consumer": single_active}
    channel.declare_queue("q", durable=True, arguments=arguments)
    queue, random = channel.vhost.queues["q"], Random(1)
    channels = [broker.connect().channel() for _ in range(2)]
    for _ in range(600):
        at, tag, action = random.randrange(2), random.choice("AB"), random.randrange(12)
        user, unacked = channels[at], list(channels[at]._unacked)
        if action < 3:
            publish(channel, "a")
        elif action < 7 and tag in user.consumers:
            user.cancel(tag)
        elif action < 5:
            user.qos(2)
            user.consume("q", tag=tag)
        elif action < 7 and not single_active:
            user.get("q", no_ack=tag == "A")
        elif action < 9 and unacked:
            user.ack(random.choice(unacked), multiple=action == 8)
        elif action < 11 and unacked:
            user.nack(random.choice(unacked), multiple=action == 10, requeue=tag == "A")
        elif random.random() < 0.1:
            user.close()
            channels[at] = broker.connect().channel()
        holders = [each for each in queue.consumers.all if each.active]
        holders += [each.consumer or each for each in channel.vhost.unacked_entries()]
        scanned = {(getattr(each, "channel", each), each.tag) for each in holders}
        assert channel.declare_queue("q", passive=True).consumer_count == len(scanned)


@pytest.mark.semantics(115)
def test_the_arguments_of_a_direct_reply_consumer_are_ignored(channel: Channel) -> None:
    channel.consume(REPLY_TO, no_ack=True, arguments={"x-priority": "1"})
    assert channel._reply_queue is not None


@pytest.mark.semantics(101)
def test_a_dead_letter_is_queued_after_the_other_copies_of_its_message(channel: Channel) -> None:
    letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.declare_queue("a", arguments=letters)
    channel.declare_queue("q")
    for queue in ("a", "q"):
        channel.bind_queue(queue, "amq.fanout")
    channel.publish("amq.fanout", "", b"", Properties(expiration="0"))
    assert ready(channel) == 1


@pytest.mark.semantics(86)
def test_in_a_quorum_queue_the_oldest_consumer_takes_over(
    connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", durable=True, arguments={**QUORUM, "x-single-active-consumer": True})
    for tag, priority in (("A", 0), ("B", 0), ("C", 2)):
        channel.consume("q", tag=tag, arguments={"x-priority": priority})
    channel.cancel("A")
    publish(channel, "m")
    (delivered,) = [item for item in connection.delivery_queue if isinstance(item, Entry)]
    assert delivered.consumer is not None
    assert delivered.consumer.tag == "B"
