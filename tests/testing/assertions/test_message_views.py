"""The views of published, queued and dead-lettered messages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from minibroker import ManualClock, Properties
from minibroker.testing import TestBroker
from minibroker.testing.formatting import truncated_repr
from minibroker.testing.watching.messages import DeadMessage, PublishedMessage, QueuedMessage

if TYPE_CHECKING:
    from minibroker.model.channel import Channel

JSON = Properties(content_type="application/json", message_id="m1", headers={"tenant": "a"})


@pytest.fixture
def broker() -> Iterator[TestBroker]:
    """Yield a broker whose clock starts at a fixed time."""
    with TestBroker(clock=ManualClock(1_000_000)) as broker:
        yield broker


@pytest.fixture
def channel(broker: TestBroker) -> Channel:
    """Return channel 1 of connection 1, with queues for orders and their dead letters."""
    channel = broker.connect().channel()
    channel.declare_queue("dead")
    channel.declare_queue(
        "orders", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    )
    return channel


def published(broker: TestBroker) -> PublishedMessage:
    (message,) = broker.published()
    return message


def only_dead_letter(broker: TestBroker) -> DeadMessage:
    (death,) = broker.dead_letters()
    return death


class TestPublishedMessage:
    def test_exposes_fields_and_decoded_body(self, broker: TestBroker, channel: Channel) -> None:
        channel.publish("", "orders", b'{"n": 1}', JSON)
        seen = published(broker)
        assert (seen.exchange, seen.routing_key) == ("", "orders")
        assert (seen.raw, seen.body) == (b'{"n": 1}', {"n": 1})
        assert seen.body is seen.body, "the body must be decoded only once"
        assert (seen.properties, seen.headers, seen.message_id) == (JSON, {"tenant": "a"}, "m1")
        assert (seen.time, seen.by) == (1_000_000, "channel 1 of connection 1")
        assert (seen.queues, seen.unroutable, seen.mandatory) == (("orders",), False, False)

    def test_headers_are_empty_without_properties(
        self, broker: TestBroker, channel: Channel
    ) -> None:
        channel.publish("", "orders", b"1")
        assert (published(broker).headers, published(broker).message_id) == ({}, None)

    def test_unroutable_flag(self, broker: TestBroker, channel: Channel) -> None:
        channel.publish("amq.direct", "nowhere", b"1", mandatory=True)
        seen = published(broker)
        assert (seen.queues, seen.unroutable, seen.mandatory) == ((), True, True)

    @pytest.mark.parametrize(
        ("exchange", "text"),
        [
            ("", "default exchange, routing key 'orders': b'1'"),
            ("amq.topic", "exchange 'amq.topic', routing key 'orders': b'1'"),
        ],
    )
    def test_str_and_repr(
        self, broker: TestBroker, channel: Channel, exchange: str, text: str
    ) -> None:
        channel.publish(exchange, "orders", b"1")
        assert str(published(broker)) == text
        assert repr(published(broker)) == f"<PublishedMessage {text}>"


def test_queued_message_has_expiration_and_redelivered_flag(
    broker: TestBroker, channel: Channel
) -> None:
    channel.publish("", "orders", b"1", Properties(expiration="5000"))
    channel.publish("", "orders", b"2")
    first, second = broker.messages("orders")
    assert isinstance(first, QueuedMessage)
    assert (first.raw, first.expires, first.redelivered) == (b"1", 1_005_000, False)
    assert (second.raw, second.expires, second.redelivered) == (b"2", None, False)
    channel.get("orders")
    channel.nack(1)
    assert [each.redelivered for each in broker.messages("orders")] == [True, False]


def test_quorum_queue_message_is_shown_as_published(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("quorum", durable=True, arguments={"x-queue-type": "quorum"})
    channel.publish("", "quorum", b"1", JSON)
    channel.get("quorum")
    (seen,) = broker.unacked("quorum")
    assert seen.headers == {"tenant": "a"}


class TestDeadMessage:
    def test_shows_reason_and_target_queue(self, broker: TestBroker, channel: Channel) -> None:
        channel.publish("", "orders", b"1")
        channel.get("orders")
        channel.reject(1, requeue=False)
        death = only_dead_letter(broker)
        assert (death.queue, death.reason, death.to) == ("orders", "rejected", ("dead",))
        assert death.dead_lettered
        assert str(death) == "queue 'orders' (rejected, dead-lettered to 'dead'): b'1'"

    def test_shows_that_no_queue_received_it(self, broker: TestBroker, channel: Channel) -> None:
        channel.delete_queue("dead")
        channel.publish("", "orders", b"1", Properties(expiration="0"))
        assert str(only_dead_letter(broker)) == (
            "queue 'orders' (expired, dead-lettered to the default exchange with routing key "
            "'dead', but reached no queue): b'1'"
        )

    def test_shows_that_it_was_dropped(self, broker: TestBroker, channel: Channel) -> None:
        channel.publish("", "dead", b"1", Properties(expiration="0"))
        death = only_dead_letter(broker)
        assert (death.dead_lettered, death.to) == (False, ())
        why = "dropped because there is no dead-letter exchange"
        assert str(death) == f"queue 'dead' (expired, {why}): b'1'"

    def test_shows_the_missing_exchange(self, broker: TestBroker, channel: Channel) -> None:
        channel.declare_queue("q", arguments={"x-dead-letter-exchange": "dlx"})
        channel.publish("", "q", b"1", Properties(expiration="0"))
        assert "(expired, dropped because there is no exchange 'dlx')" in str(
            only_dead_letter(broker)
        )


def test_long_value_is_truncated_with_its_length() -> None:
    assert truncated_repr(b"short") == "b'short'"
    assert truncated_repr("x" * 300, 10) == "'xxxxxxxxx... (302 characters)"
