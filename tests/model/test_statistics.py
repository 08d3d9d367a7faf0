"""Message statistics and queue listeners."""

from __future__ import annotations

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.model.message import Message
from minibroker.model.queues import Entry
from minibroker.model.queues.listeners import combine_listeners
from minibroker.model.statistics import channel_counts, exchange_counts, queue_counts, vhost_counts
from minibroker.wire.properties import PLAIN

from ..support.invariants import check_invariants


@pytest.fixture
def broker():
    with Broker(clock=ManualClock()) as broker:
        yield broker
        check_invariants(broker)


@pytest.fixture
def channel(broker):
    return broker.connect().channel()


def counts(broker, name="q"):
    found = queue_counts([broker.vhosts["/"].queues[name]])
    return {name: count for name, count in found.items() if count}


def publish(channel, count, key="q"):
    for _ in range(count):
        channel.publish("", key, b"x", Properties(delivery_mode=2))


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_deliveries_are_counted_by_method_and_ack_mode(broker, channel, kind):
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    publish(channel, 9)
    for _ in range(2):
        channel.ack(channel.get("q").entry.tag)
    channel.get("q", no_ack=True)
    assert counts(broker) == {"get": 2, "get_no_ack": 1, "deliver_get": 3, "ack": 2}
    other = channel.connection.channel()
    other.consume("q", no_ack=True)
    assert counts(broker)["deliver_no_ack"] == 6
    assert counts(broker)["deliver_get"] == 9
    assert channel.get("q") is None
    assert counts(broker)["get_empty"] == 1


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_requeued_message_counts_as_redelivered_on_its_next_delivery(broker, channel, kind):
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    publish(channel, 2)
    channel.get("q")
    channel.get("q")
    channel.nack(0, multiple=True)
    assert "redeliver" not in counts(broker)
    channel.get("q")
    assert counts(broker)["redeliver"] == 1


def test_messages_removed_without_a_delivery_are_not_counted_as_delivered(broker, channel):
    channel.declare_queue("q", arguments={"x-max-length": 3, "x-message-ttl": 1000})
    publish(channel, 5)
    channel.get("q")
    channel.reject(1, requeue=False)
    broker.clock.advance(2)
    publish(channel, 1)
    channel.purge_queue("q")
    assert counts(broker) == {"get": 1, "deliver_get": 1}


def test_a_stream_counts_the_deliveries_to_each_consumer(broker, channel):
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "stream"})
    publish(channel, 2)
    for _ in range(2):
        reader = channel.connection.channel()
        reader.qos(5)
        reader.consume("q", arguments={"x-stream-offset": "first"})
    assert counts(broker) == {"deliver": 4, "deliver_get": 4}
    assert broker.vhosts["/"].queues["q"].enqueued == 2


def test_an_exchange_counts_messages_in_and_out(broker, channel):
    for name in ("a", "b"):
        channel.declare_queue(name)
        channel.bind_queue(name, "amq.fanout")
    channel.publish("amq.fanout", "", b"x")
    channel.publish("amq.direct", "nowhere", b"x")
    exchanges = broker.vhosts["/"].exchanges
    assert exchange_counts(exchanges["amq.fanout"]) == {"publish_in": 1, "publish_out": 2}
    assert exchange_counts(exchanges["amq.direct"]) == {"publish_in": 1, "publish_out": 0}


def test_a_channel_counts_the_outcomes_of_its_publishes(channel):
    channel.confirm_select()
    channel.declare_queue("q")
    publish(channel, 2)
    publish(channel, 1, "nowhere")
    channel.publish("", "nowhere", b"x", mandatory=True)
    assert channel_counts(channel) == {
        "publish": 4,
        "confirm": 4,
        "return_unroutable": 1,
        "drop_unroutable": 1,
        "deliver_no_ack": 0,
        "get": 0,
        "get_no_ack": 0,
        "deliver_get": 0,
    }


def test_a_channel_splits_deliveries_by_ack_mode_unless_it_has_both(channel):
    channel.declare_queue("q")
    publish(channel, 5)
    channel.get("q")
    channel.get("q", no_ack=True)
    channel.consume("q", tag="acks")
    found = channel_counts(channel)
    assert {name: found[name] for name in ("deliver", "get", "get_no_ack", "deliver_get")} == {
        "deliver": 3,
        "get": 1,
        "get_no_ack": 1,
        "deliver_get": 5,
    }
    channel.consume("q", no_ack=True)
    assert {"deliver", "deliver_no_ack"}.isdisjoint(channel_counts(channel))


def test_deleted_objects_still_count(broker, channel):
    channel.declare_exchange("e")
    channel.declare_queue("q")
    channel.bind_queue("q", "e", "")
    channel.publish("e", "", b"x")
    channel.ack(channel.get("q").entry.tag)
    before = vhost_counts(broker.vhosts["/"])
    assert (before["publish"], before["ack"]) == (1, 1)
    channel.delete_queue("q")
    channel.delete_exchange("e")
    channel.close()
    assert vhost_counts(broker.vhosts["/"]) == before


def test_messages_of_an_earlier_run_were_not_delivered_in_this_one(tmp_path):
    for expected in ({}, {"get": 1, "deliver_get": 1, "ack": 1}):
        with Broker(data=tmp_path) as broker, broker.connect() as connection:
            channel = connection.channel()
            channel.declare_queue("q", durable=True)
            if expected:
                channel.ack(channel.get("q").entry.tag)
            assert counts(broker) == expected
            publish(channel, 3)


# -- combining two listeners


class RecordingListener:
    """A queue listener that records its calls."""

    def __init__(self, name: str, calls: list[tuple[str, str]]) -> None:
        self.name = name
        self.calls = calls

    def on_enqueue(self, entry: Entry) -> None:
        self.calls.append((self.name, "entered"))

    def on_deliver(self, entry: Entry) -> None:
        self.calls.append((self.name, "handed"))

    def on_remove(self, entry: Entry) -> None:
        self.calls.append((self.name, "left"))


def test_combining_fewer_than_two_listeners_needs_no_wrapper() -> None:
    ledger = RecordingListener("a", [])
    assert combine_listeners(ledger, None) is ledger
    assert combine_listeners(None, ledger) is ledger
    assert combine_listeners(None, None) is None


def test_both_listeners_are_notified_and_the_second_goes_first_on_enqueue() -> None:
    calls: list[tuple[str, str]] = []
    ledger = combine_listeners(
        RecordingListener("counts", calls), RecordingListener("keeps", calls)
    )
    assert ledger is not None
    entry = Entry(None, Message("", "", PLAIN, b""), 1)  # type: ignore[arg-type]  # unused
    ledger.on_enqueue(entry)
    ledger.on_deliver(entry)
    ledger.on_remove(entry)
    assert calls[:2] == [("keeps", "entered"), ("counts", "entered")]
    assert sorted(calls[2:]) == [
        ("counts", "handed"),
        ("counts", "left"),
        ("keeps", "handed"),
        ("keeps", "left"),
    ]
