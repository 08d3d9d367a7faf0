"""Faults on a channel's confirms, transactions and deliveries."""

from __future__ import annotations

from pathlib import Path

import pytest

from minibroker import Properties
from minibroker.errors import ConnectionForced, PreconditionFailed
from minibroker.model.channel import Channel
from minibroker.testing import TestBroker
from minibroker.testing.faults import Faults
from minibroker.testing.faults.faulty_channel import FaultyChannel, FaultyDeliveryQueue

from .outboxes import bodies, confirms, drained

PERSISTENT = Properties(delivery_mode=2)


def test_channel_behaves_normally_without_faults(broker: TestBroker, channel: Channel) -> None:
    assert isinstance(channel, FaultyChannel)
    assert [channel.publish("", "q", b"1") for _ in range(3)] == [1, 2, 3]
    assert confirms(channel) == [(1, True), (2, True), (3, True)]
    got = channel.get("q")
    assert got is not None
    channel.ack(got.entry.tag)
    with pytest.raises(PreconditionFailed, match="unknown delivery tag 9"):
        channel.ack(9)
    assert broker.faults.happened == []


def test_multiple_confirm_is_split_if_a_fault_affects_it(tmp_path: Path) -> None:
    with TestBroker(data=tmp_path) as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.declare_queue("q", durable=True)
        broker.faults.after(publish=2).lose_confirm()
        broker.faults.after(publish=3).delay_confirm()
        broker.faults.after(publish=4).nack()
        for number in range(1, 6):
            channel.publish("", "q", b"%d" % number, PERSISTENT)
        channel.publish("", "q", b"6")
        assert confirms(channel) == [(4, False), (6, True)], "these confirms need no fsync"
        broker.sync()
        assert confirms(channel) == [(1, True), (5, True)]
        broker.faults.release()
        assert confirms(channel) == [(3, True)]
        assert bodies(broker) == [b"1", b"2", b"3", b"5", b"6"]


def test_multiple_confirm_is_unchanged_without_a_fault(tmp_path: Path) -> None:
    with TestBroker(data=tmp_path) as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.declare_queue("q", durable=True)
        for _ in range(3):
            channel.publish("", "q", b"1", PERSISTENT)
        broker.sync()
        (event,) = drained(channel)
        assert (event.tag, event.multiple) == (3, True)  # type: ignore[attr-defined]  # Confirmed
        broker.faults.after(publish=1).lose_confirm()
        channel.publish("", "q", b"1", PERSISTENT)
        channel.publish("", "q", b"1", PERSISTENT)
        broker.sync()
        assert confirms(channel) == [(5, True)]


def test_empty_get_and_ack_without_a_delivery_do_not_count(
    faults: Faults, channel: Channel
) -> None:
    faults.after(get=1).close_connection(320)
    assert channel.get("q") is None
    channel.publish("", "q", b"1")
    with pytest.raises(ConnectionForced):
        channel.get("q")
    faults.after(ack=1).lose_ack()
    with pytest.raises(PreconditionFailed):
        channel.ack(9)
    channel.ack(0, multiple=True)
    assert list(channel._unacked) == [1], "the ack for the last delivery must be lost"
    channel.ack(0, multiple=True)
    channel.ack(0, multiple=True)
    assert not channel._unacked


def test_journey_includes_faults(broker: TestBroker, faults: Faults, channel: Channel) -> None:
    faults.after(publish=1).drop_message()
    channel.publish("", "q", b"1", Properties(message_id="1"))
    assert broker.journey("1").what == ["published", "fault", "lost"]
    assert "fault injected at publish: drop_message()" in str(broker.journey("1"))
    faults.after(delivery=1).deliver_twice()
    channel.publish("", "q", b"2", Properties(message_id="2"))
    channel.consume("q")
    channel.ack(1)
    channel.ack(2)
    steps = broker.journey("2").what
    assert steps == [
        "published", "entered", "delivered", "fault", "requeued", "delivered", "acked",
    ]  # fmt: skip


def test_requeue_to_several_queues_counts_once_per_queue(faults: Faults, channel: Channel) -> None:
    channel.declare_queue("r")
    for queue in ("q", "r", "q"):
        channel.publish("", queue, queue.encode())
        channel.get(queue)
    seen: list[tuple[str, ...]] = []
    faults.on("requeue").call(lambda case: seen.append(case.queues))
    channel.recover()
    assert seen == [("q",), ("r",)]


def test_publish_in_a_transaction_triggers_at_commit(broker: TestBroker, faults: Faults) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("q")
    channel.tx_select()
    faults.after(publish=2).drop_message()
    faults.after(publish=3).deliver_twice()
    for body in (b"1", b"2", b"3"):
        channel.publish("", "q", body)
    assert (bodies(broker), faults.happened) == ([], [])
    channel.tx_commit()
    assert bodies(broker) == [b"1", b"3", b"3"]
    faults.after(publish=1).nack()
    channel.publish("", "q", b"4")
    with pytest.raises(PreconditionFailed, match="partial tx completion"):
        channel.tx_commit()
    faults.after(publish=1).close_connection(320)
    for body in (b"5", b"6"):
        channel.publish("", "q", body)
    with pytest.raises(ConnectionForced):
        channel.tx_commit()
    assert bodies(broker) == [b"1", b"3", b"3", b"5", b"6"]


# -- Delivery faults and their timing


def test_delivery_fault_takes_effect_when_the_delivery_is_popped(
    faults: Faults, channel: Channel
) -> None:
    done: list[str] = []
    faults.after(delivery=1).call(lambda case: done.append(str(case)))
    channel.consume("q", tag="c")
    channel.publish("", "q", b"1")
    outbox = channel.connection.delivery_queue
    assert isinstance(outbox, FaultyDeliveryQueue)
    assert done == []
    outbox.popleft()  # the confirm follows the delivery
    assert done == ["delivery from queue 'q' to consumer 'c' on channel 1 of connection 1"]


def test_delivery_popped_twice_triggers_only_once(faults: Faults, channel: Channel) -> None:
    done: list[object] = []
    faults.on("delivery").call(done.append)
    channel.consume("q")
    channel.publish("", "q", b"1")
    outbox = channel.connection.delivery_queue
    outbox.appendleft(outbox.popleft())
    outbox.popleft()
    assert len(done) == 1


def test_in_process_connection_gets_the_error_at_its_next_wait(
    broker: TestBroker, faults: Faults
) -> None:
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.consume("q")
        faults.after(delivery=1).close_connection(541)
        channel.publish("", "q", b"1")
        assert connection.drain(0).message.body == b"1"  # type: ignore[union-attr]  # an Entry
        with pytest.raises(ConnectionForced):
            connection.drain(0)
        assert connection._close_reason().reply_code == 541
        broker.assert_queue("q", ready=1)


def test_empty_delivery_queue_raises_index_error(channel: Channel) -> None:
    with pytest.raises(IndexError):
        channel.connection.delivery_queue.popleft()
