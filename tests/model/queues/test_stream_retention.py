"""Stream retention, and the operations that streams do not support."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Message, Properties
from minibroker.errors import NotImplementedByBroker, PreconditionFailed
from minibroker.model.queues import Entry, Stream
from minibroker.model.queues.offsets import COMPACT_THRESHOLD, StreamEntry

from ...support.invariants import check_invariants
from ..helpers import delivered
from .streams import consume, declare, publish, retained

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker, ManualClock
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue


@pytest.mark.semantics(143)
def test_the_oldest_messages_are_removed_above_max_length_bytes(
    broker: Broker, channel: Channel
) -> None:
    declare(channel, max_length_bytes=10)
    publish(channel, "aaaa", "bbbb", "cc")
    assert retained(broker) == ["aaaa", "bbbb", "cc"]
    publish(channel, "d")
    assert retained(broker) == ["bbbb", "cc", "d"]
    publish(channel, "larger than the limit")
    assert retained(broker) == ["larger than the limit"]


@pytest.mark.semantics(143)
def test_messages_older_than_max_age_are_removed(
    clock: ManualClock, broker: Broker, channel: Channel
) -> None:
    declare(channel, max_age="1m")
    publish(channel, "a")
    clock.advance("30s")
    publish(channel, "b", "c")
    clock.advance("29999ms")
    assert retained(broker) == ["a", "b", "c"]
    clock.advance("1ms")
    assert retained(broker) == ["b", "c"]
    clock.advance("30s")
    assert retained(broker) == []


def test_retention_ignores_whether_messages_were_read(
    clock: ManualClock, broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    declare(channel, max_length_bytes=2)
    consume(channel, prefetch=1)
    publish(channel, "a", "b", "c", "d")
    assert delivered(connection) == ["a"]
    channel.ack(1)
    assert delivered(connection) == ["c"]


def test_offsets_continue_after_retention(connection: LocalConnection, channel: Channel) -> None:
    declare(channel, max_length_bytes=2)
    publish(channel, "a", "b", "c", "d")
    consume(channel, 0)
    offsets = [
        item.message.headers["x-stream-offset"]
        for item in connection.delivery_queue
        if isinstance(item, Entry)
    ]
    assert offsets == [2, 3]


def test_a_long_stream_with_retention_keeps_the_right_ones(
    broker: Broker, channel: Channel
) -> None:
    declare(channel, max_length_bytes=30)
    for number in range(5000):
        publish(channel, f"{number:03}")
    check_invariants(broker)
    assert retained(broker) == [str(number) for number in range(4993, 5000)]


@pytest.mark.semantics(111)
def test_policies_set_and_lower_the_retention(
    clock: ManualClock, broker: Broker, channel: Channel
) -> None:
    declare(channel, max_length_bytes=3)
    publish(channel, "a", "b", "c")
    broker.set_policy("p", "^s$", {"max-length-bytes": 2}, apply_to="streams")
    assert retained(broker) == ["b", "c"]
    broker.set_policy("p", "^s$", {"max-age": "10s", "max-length-bytes": 9})
    clock.advance("10s")
    assert retained(broker) == []
    broker.delete_policy("p")
    publish(channel, "d", "e", "f", "g")
    clock.advance("1h")
    assert retained(broker) == ["e", "f", "g"]


# -- unsupported operations


@pytest.mark.semantics(142)
def test_get_and_purge_are_rejected(channel: Channel) -> None:
    declare(channel)
    publish(channel, "a")
    with pytest.raises(NotImplementedByBroker, match="basic.get not supported by stream queues"):
        channel.get("s")
    with pytest.raises(NotImplementedByBroker, match="queue.purge not supported by stream queues"):
        channel.purge_queue("s")
    assert channel.declare_queue("s", passive=True).message_count == 1


@pytest.mark.semantics(142)
def test_reading_needs_acks_and_a_prefetch_limit(channel: Channel) -> None:
    declare(channel)
    with pytest.raises(PreconditionFailed, match="consumer prefetch count is not set"):
        channel.consume("s")
    channel.qos(1)
    with pytest.raises(NotImplementedByBroker, match="automatic acknowledgement not supported"):
        channel.consume("s", no_ack=True)


@pytest.mark.parametrize(
    "argument",
    ["message_ttl", "expires", "max_length", "max_priority", "delivery_limit"],
)
def test_arguments_of_other_queue_types_are_rejected(channel: Channel, argument: str) -> None:
    with pytest.raises(PreconditionFailed, match="of queue type rabbit_stream_queue"):
        declare(channel, **{argument: 5})


def test_stream_entries_count_towards_the_memory_limit_until_removed(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker(memory_limit=1_000_000)
    connection = broker.connect()
    channel = connection.channel()
    declare(channel, max_length_bytes=1000)
    publish(channel, "x" * 1000)
    held = broker.memory_used
    assert held is not None
    assert held >= 1000
    consume(channel)
    channel.ack(1)
    assert broker.memory_used == held
    publish(channel, "y" * 1000)
    channel.ack(2)
    assert broker.memory_used == held
    channel.delete_queue("s")
    assert broker.memory_used == 0


# -- offsets and readers


def new_stream(broker: Broker, channel: Channel, **arguments: FieldValue) -> Stream:
    """Declare and return the stream `s`."""
    table: dict[str, FieldValue] = {"x-queue-type": "stream"}
    table.update({f"x-{name.replace('_', '-')}": value for name, value in arguments.items()})
    channel.declare_queue("s", durable=True, arguments=table)
    stream = broker.vhosts["/"].queues["s"]
    assert isinstance(stream, Stream)
    return stream


def read(connection: LocalConnection, channel: Channel) -> list[bytes]:
    """Drain and ack deliveries until none is left, and return their bodies."""
    found = []
    while connection.delivery_queue:
        item = connection.drain(0)
        assert isinstance(item, Entry)
        found.append(item.message.body)
        channel.ack(item.tag)
    return found


def test_offsets_continue_while_retention_removes_the_oldest(
    broker: Broker, channel: Channel
) -> None:
    stream = new_stream(broker, channel, max_length_bytes=5)
    for number in range(20):
        channel.publish("", "s", b"%d" % (number % 10))
        check_invariants(stream)
    assert (stream.offsets.first, stream.offsets.next, stream.size) == (15, 20, 5)
    assert stream.offsets.at(15).message.body == b"5"


def test_slots_of_removed_entries_are_compacted(broker: Broker, channel: Channel) -> None:
    stream = new_stream(broker, channel, max_length_bytes=100)
    for _ in range(3 * COMPACT_THRESHOLD):
        channel.publish("", "s", b"1")
    assert len(stream.offsets._in_memory) < 2 * COMPACT_THRESHOLD
    assert (stream.offsets.first, stream.offsets.next) == (
        3 * COMPACT_THRESHOLD - 100,
        3 * COMPACT_THRESHOLD,
    )
    check_invariants(stream)


def test_a_consumer_overtaken_by_retention_resumes_at_the_first_offset(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    new_stream(broker, channel, max_length_bytes=3)
    channel.publish("", "s", b"0")
    channel.qos(1)
    channel.consume("s", arguments={"x-stream-offset": "first"})
    for number in range(1, 8):
        channel.publish("", "s", b"%d" % number)
    assert read(connection, channel) == [b"0", b"5", b"6", b"7"]


def test_max_age_removes_entries_without_any_client_call(
    broker: Broker, channel: Channel, clock: ManualClock
) -> None:
    stream = new_stream(broker, channel, max_age="1h")
    channel.publish("", "s", b"0")
    clock.advance("30m")
    channel.publish("", "s", b"1")
    clock.advance("30m")
    assert (stream.offsets.first, stream.message_count) == (1, 1)
    clock.advance("30m")
    assert stream.message_count == 0
    assert broker._next_deadline() is None


def test_a_stream_restores_another_streams_entries_at_their_offsets(
    broker: Broker, connection: LocalConnection, channel: Channel, clock: ManualClock
) -> None:
    stream = new_stream(broker, channel, max_age="1s")
    message = Message("", "s", Properties(), b"12345")
    now = clock.now()
    entries = [StreamEntry(stream, message, seq, now - 1000 + seq * 10) for seq in (7, 8)]
    stream.restore([], 9, 10, entries)
    check_invariants(broker)
    assert (stream.offsets.first, stream.offsets.next, stream.size) == (7, 9, 10)
    channel.publish("", "s", b"new")
    channel.qos(10)
    channel.consume("s", arguments={"x-stream-offset": 8})
    assert read(connection, channel) == [b"12345", b"new"]
    clock.advance("75ms")
    assert (stream.offsets.first, stream.size) == (8, 8)
