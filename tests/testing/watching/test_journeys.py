"""The steps and text of message journeys."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import ManualClock
from minibroker.testing import TestBroker
from minibroker.testing.matching import ANYTHING
from minibroker.testing.reports import Journey
from minibroker.wire.properties import Properties

from ..vhosts import new_vhost

if TYPE_CHECKING:
    from minibroker.model.channel import Channel

MIDNIGHT = 1_704_067_200_000
FULL_TEXT = """\
message 'm1' to exchange 'orders', routing key 'new'
  DAY 00:00:00.000  published to exchange 'orders' with routing key 'new' by channel 1 of \
connection 1; routed to queue 'work'
  DAY 00:00:00.000  entered queue 'work'
  DAY 00:00:01.500  delivered from queue 'work' to consumer 'worker' on channel 1 of connection 1
  DAY 00:00:01.500  rejected by channel 1 of connection 1 without requeue, removed from queue 'work'
    DAY 00:00:01.500  dead-lettered to the default exchange with routing key 'retry'; routed to \
queue 'retry'
    DAY 00:00:01.500  entered queue 'retry'
    DAY 00:30:01.500  expired in queue 'retry'
      DAY 00:30:01.500  dead-lettered to the default exchange with routing key 'work'; routed to \
queue 'work'
      DAY 00:30:01.500  entered queue 'work'
      DAY 00:30:01.500  delivered from queue 'work' to consumer 'worker' on channel 1 of \
connection 1
      DAY 00:30:01.500  acked and removed from queue 'work'""".replace("DAY", "2024-01-01")


@pytest.fixture
def clock() -> ManualClock:
    """Return a manual clock set to midnight UTC."""
    return ManualClock(MIDNIGHT)


@pytest.fixture
def channel(broker: TestBroker) -> Channel:
    """Return a channel with a queue that retries rejected messages after 30 minutes."""
    channel = broker.connect().channel()
    channel.declare_exchange("orders")
    channel.declare_queue(
        "work", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "retry"}
    )
    channel.declare_queue(
        "retry",
        arguments={
            "x-message-ttl": 1_800_000,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": "work",
        },
    )
    channel.bind_queue("work", "orders", "new")
    return channel


def retried(broker: TestBroker, channel: Channel, clock: ManualClock) -> Journey:
    """Return the journey of a message that is rejected, retried after 30 minutes and acked."""
    channel.publish("orders", "new", b"1", Properties(message_id="m1"))
    clock.advance("1s500ms")
    channel.consume("work", tag="worker")
    channel.reject(1, requeue=False)
    clock.advance("30m")
    channel.ack(2)
    return broker.journey("m1")


def test_journey_covers_a_rejection_a_retry_queue_and_a_redelivery(
    broker: TestBroker, channel: Channel, clock: ManualClock
) -> None:
    assert str(retried(broker, channel, clock)) == FULL_TEXT


def test_journey_includes_manual_moves_and_deletions(broker: TestBroker, channel: Channel) -> None:
    for name in ("from", "to"):
        channel.declare_queue(name)
    channel.publish("", "from", b"1", Properties(message_id="m1"))
    broker.contents.copy("from", "to")
    broker.contents.move("from", "to")
    broker.contents.delete("to", [1])
    journey = broker.journey("m1")
    ways = ["copied", "entered", "moved", "entered", "deleted"]
    assert journey.what == ["published", "entered", *ways]
    assert "manually moved from queue 'from' to queue 'to'" in str(journey)


def test_journey_lists_step_names(broker: TestBroker, channel: Channel, clock: ManualClock) -> None:
    journey = retried(broker, channel, clock)
    first = ["published", "entered", "delivered", "rejected"]
    second = ["dead-lettered", "entered", "expired"]
    assert journey.what == [*first, *second, "dead-lettered", "entered", "delivered", "acked"]
    assert [step.queue for step in journey.steps if step.what == "entered"] == [
        "work",
        "retry",
        "work",
    ]


def test_steps_of_several_messages_are_chronological(
    broker: TestBroker, channel: Channel, clock: ManualClock
) -> None:
    named = Properties(message_id="twice")
    channel.publish("", "work", b"1", named)
    clock.advance("1s")
    channel.publish("", "work", b"2", named)
    clock.advance("1s")
    channel.get("work")
    journey = broker.journey("twice")
    assert journey.what == ["published", "entered", "published", "entered", "delivered"]
    assert [step.time - MIDNIGHT for step in journey.steps] == [0, 0, 1000, 1000, 2000]
    assert str(journey).count("message 'twice' to the default exchange, routing key 'work'") == 2


def test_long_journey_shows_both_ends(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("round", arguments={"x-dead-letter-exchange": ""})
    channel.publish("", "round", b"1", Properties(message_id="m1"))
    for _ in range(100):
        got = channel.get("round")
        assert got is not None
        channel.reject(got.entry.tag, requeue=False)
    lines = str(broker.journey("m1")).splitlines()
    assert len(lines) == 1 + 200 + 1
    assert lines[101] == "  ... 202 more steps ..."
    assert lines[-1].endswith("entered queue 'round'")


def test_message_without_an_id_is_found_by_another_property(
    broker: TestBroker, channel: Channel
) -> None:
    channel.publish("", "work", b"1", Properties(correlation_id="7"))
    found = str(broker.journey(None, correlation_id="7"))
    assert found.startswith("message to the default exchange, routing key 'work'\n")


def test_unknown_message_error_lists_the_known_ids(broker: TestBroker, channel: Channel) -> None:
    for name in ("m2", "m1", None):
        channel.publish("", "work", b"1", Properties(message_id=name))
    with pytest.raises(LookupError) as caught:
        broker.journey("m3")
    assert caught.value.args == (
        "no message with message_id 'm3' was published; known message IDs: 'm1', 'm2'",
    )


def test_similar_message_id_is_suggested(broker: TestBroker, channel: Channel) -> None:
    for number in range(30):
        channel.publish("", "work", b"1", Properties(message_id=f"order-{number:02d}"))
    with pytest.raises(LookupError, match=r"'order-19' and 10 more; did you mean 'order-29'\?$"):
        broker.journey("order-2929")


def test_error_names_the_property_that_was_searched_for(broker: TestBroker) -> None:
    with pytest.raises(LookupError, match="^no message with correlation_id '7' was published; "):
        broker.journey(ANYTHING, correlation_id="7")


def test_error_mentions_evicted_messages(broker: TestBroker, channel: Channel) -> None:
    broker.recorder.limit = 1
    for name in ("m1", "m2"):
        channel.publish("", "work", b"1", Properties(message_id=name))
    with pytest.raises(
        LookupError,
        match="known message IDs: 'm2'\nthe history of virtual host '/' is incomplete: the oldest",
    ):
        broker.journey("m1")


def test_messages_of_another_virtual_host_are_not_found(broker: TestBroker) -> None:
    named = Properties(message_id="m1")
    new_vhost(broker, "other").connect().channel().publish("", "nowhere", b"", named)
    with pytest.raises(LookupError, match="known message IDs: none$"):
        broker.journey("m2")


def test_error_lists_no_ids_if_no_message_has_one(broker: TestBroker) -> None:
    with pytest.raises(LookupError, match="was published; known message IDs: none$"):
        broker.journey("m1")
