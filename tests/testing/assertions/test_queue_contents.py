"""Inspection of the ready and unacked messages in queues."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker import Properties
from minibroker.model.queues.listing import ready_entries
from minibroker.testing.kit_broker import TestBroker
from minibroker.testing.watching.messages import original_of

if TYPE_CHECKING:
    from minibroker.model.channel import Channel


def bodies(broker: TestBroker, queue: str) -> list[object]:
    return [message.body for message in broker.messages(queue)]


def test_inspection_removes_no_messages(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("q")
    channel.publish("", "q", b"1")
    assert bodies(broker, "q") == bodies(broker, "q") == [b"1"]
    assert [each.redelivered for each in broker.messages("q")] == [False]


def test_priority_queue_is_listed_in_delivery_order(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("q", arguments={"x-max-priority": 5})
    for body, priority in ((b"low", 1), (b"high", 5), (b"none", None), (b"high too", 5)):
        channel.publish("", "q", body, Properties(priority=priority))
    seen = bodies(broker, "q")
    assert seen == [b"high", b"high too", b"low", b"none"]
    taken = [channel.get("q", no_ack=True) for _ in seen]
    assert [got.entry.message.body for got in taken if got is not None] == seen


def test_stream_lists_all_retained_messages(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    assert bodies(broker, "s") == []
    channel.publish("", "s", b"1")
    channel.publish("", "s", b"2")
    assert bodies(broker, "s") == [b"1", b"2"]
    channel.qos(1)
    channel.consume("s", arguments={"x-stream-offset": "first"})
    assert bodies(broker, "s") == [b"1", b"2"]
    assert [each.body for each in broker.unacked("s")] == [b"1"]


def test_quorum_queue_lists_ready_messages(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    channel.publish("", "q", b"1")
    assert bodies(broker, "q") == [b"1"]


def test_requeued_message_returns_to_its_position(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("q")
    channel.publish("", "q", b"1")
    channel.publish("", "q", b"2")
    assert channel.get("q") is not None
    assert bodies(broker, "q") == [b"2"]
    channel.reject(1, requeue=True)
    assert bodies(broker, "q") == [b"1", b"2"]
    assert [each.redelivered for each in broker.messages("q")] == [True, False]


def test_unacked_covers_one_queue_across_all_channels(broker: TestBroker, channel: Channel) -> None:
    for name in ("a", "b"):
        channel.declare_queue(name)
        channel.publish("", name, name.encode())
        channel.publish("", name, name.upper().encode())
    for taker in (channel, broker.connect().channel()):
        assert taker.get("a") is not None
    vhost = broker.vhosts["/"]
    queue = vhost.queues["a"]
    held = [message.raw for message in broker.unacked("a")]
    assert sorted(held) == [b"A", b"a"]
    assert ready_entries(queue) == []
    assert broker.unacked("b") == []


def test_original_message_is_recovered_from_a_delivery(
    broker: TestBroker, channel: Channel
) -> None:
    channel.declare_queue(
        "s", durable=True, arguments={"x-queue-type": "stream", "x-max-length-bytes": 1}
    )
    channel.qos(1)
    channel.consume("s")
    channel.publish("", "s", b"1")
    (delivery,) = broker.vhosts["/"].unacked_entries()
    assert delivery.message.headers == {"x-stream-offset": 0}
    assert original_of(delivery).headers == {}
    channel.publish("", "s", b"2")
    assert original_of(delivery) is delivery.message, "the stream has discarded it"
