"""Lint rules for messages that queues dropped."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import pytest

from minibroker.clock import ManualClock
from minibroker.wire.properties import Properties

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import Table

    Found = Callable[..., list[str]]


def reject(channel: Channel, queue: str, requeue: bool = False) -> None:
    got = channel.get(queue)
    assert got is not None
    channel.reject(got.entry.tag, requeue=requeue)


def test_a_reject_in_a_queue_without_a_dead_letter_exchange_loses_the_message(
    channel: Channel, found: Found
) -> None:
    channel.declare_queue("q")
    for _ in range(2):
        channel.publish("", "q", b"")
        reject(channel, "q")
    assert found("reject-without-dlx") == [
        "reject-without-dlx: 2 messages were dropped from queue 'q' after a rejection "
        "without requeue, and the queue has no dead-letter exchange"
    ]


def test_a_reject_with_requeue_or_a_dead_letter_exchange_loses_nothing(
    channel: Channel, found: Found
) -> None:
    channel.declare_queue("dead")
    channel.declare_queue(
        "q", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    )
    channel.declare_queue("r")
    channel.publish("", "q", b"")
    channel.publish("", "r", b"")
    reject(channel, "q")
    reject(channel, "r", requeue=True)
    assert [text for text in found() if "leaked-connection" not in text] == []


@pytest.mark.parametrize("flag", ["auto_delete", "exclusive"])
def test_expiration_in_a_temporary_queue_is_not_reported(
    channel: Channel, found: Found, clock: ManualClock, flag: str
) -> None:
    channel.declare_queue("q", arguments={"x-message-ttl": 10}, **{flag: True})
    channel.publish("", "q", b"")
    clock.advance(1)
    assert found("expired-without-dlx") == []


@pytest.mark.parametrize(("arguments", "passing"), [({}, False), ({"x-expires": 60_000}, True)])
def test_expired_message_is_reported_unless_the_queue_is_temporary(
    channel: Channel, found: Found, clock: ManualClock, arguments: Table, passing: bool
) -> None:
    channel.declare_queue("q", arguments={"x-message-ttl": 10, **arguments})
    channel.publish("", "q", b"")
    clock.advance(1)
    expected = [
        "expired-without-dlx: 1 message was dropped from queue 'q' on expiration, and the "
        "queue has no dead-letter exchange"
    ]
    assert found("expired-without-dlx") == ([] if passing else expected)


def test_message_dropped_by_a_full_queue_is_reported(channel: Channel, found: Found) -> None:
    channel.declare_queue("q", arguments={"x-max-length": 1})
    for _ in range(3):
        channel.publish("", "q", b"")
    assert found("overflow-without-dlx") == [
        "overflow-without-dlx: 2 messages were dropped from queue 'q' because of its length "
        "limit, and the queue has no dead-letter exchange"
    ]


def test_message_over_the_delivery_limit_is_reported(channel: Channel, found: Found) -> None:
    channel.declare_queue(
        "q", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 1}
    )
    channel.publish("", "q", b"")
    for _ in range(2):
        reject(channel, "q", requeue=True)
    assert found("delivery-limit-without-dlx") == [
        "delivery-limit-without-dlx: 1 message was dropped from queue 'q' because of its "
        "delivery limit, and the queue has no dead-letter exchange"
    ]


def test_missing_dead_letter_exchange_is_reported_before_any_loss(
    channel: Channel, found: Found
) -> None:
    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "dlx"})
    expected = "dead-letter-exchange-missing: queue 'q' dead-letters to exchange 'dlx', which"
    assert found("dead-letter-exchange-missing") == [f"{expected} does not exist"]
    channel.publish("", "q", b"")
    reject(channel, "q")
    assert found("dead-letter-exchange-missing") == [f"{expected} does not exist: 1 message lost"]
    channel.declare_exchange("dlx", "fanout")
    assert found("dead-letter-exchange-missing") == [
        f"{expected} did not exist when it was needed: 1 message lost"
    ]


def test_unroutable_dead_letter_is_reported(channel: Channel, found: Found) -> None:
    channel.declare_exchange("dlx", "direct")
    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "dlx"})
    channel.publish("", "q", b"")
    reject(channel, "q")
    assert found("dead-letter-unroutable") == [
        "dead-letter-unroutable: 1 dead letter from queue 'q' was lost: it went to exchange "
        "'dlx' with routing key 'q', but no queue received it"
    ]


def test_delayed_dead_letter_is_not_reported(channel: Channel, found: Found) -> None:
    channel.declare_exchange("way", "fanout")
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.bind_exchange("later", "way")
    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "way"})
    channel.publish("", "q", b"", Properties(headers={"x-delay": 5}))
    reject(channel, "q")
    assert found("dead-letter-unroutable") == []


def test_delayed_dead_letter_that_is_unroutable_on_release_is_reported(
    channel: Channel, found: Found, clock: ManualClock
) -> None:
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "later"})
    channel.publish("", "q", b"", Properties(headers={"x-delay": 5}))
    reject(channel, "q")
    clock.advance("5ms")
    assert found("dead-letter-unroutable") == [
        "dead-letter-unroutable: 1 dead letter from queue 'q' was lost: it went to exchange "
        "'later' with routing key 'q', but no queue received it"
    ]


def test_dead_letter_cycle_is_reported(channel: Channel, found: Found, clock: ManualClock) -> None:
    arguments: Table = {"x-dead-letter-exchange": "", "x-message-ttl": 5}
    channel.declare_queue("q", arguments={**arguments})
    channel.publish("", "q", b"")
    clock.advance("5ms")
    assert found("dead-letter-unroutable") == [
        "dead-letter-unroutable: 1 dead letter from queue 'q' was dropped to end a "
        "dead-letter cycle: it would have returned to queue 'q', and no consumer rejected it "
        "on the way"
    ]


def test_ten_requeues_are_reported_as_a_loop(channel: Channel, found: Found) -> None:
    channel.declare_queue("q")
    channel.publish("", "q", b"", Properties(message_id="m1"))
    for _ in range(9):
        reject(channel, "q", requeue=True)
    assert found("requeue-loop") == []
    reject(channel, "q", requeue=True)
    assert found("requeue-loop") == [
        "requeue-loop: message 'm1' with routing key 'q' was requeued 10 times; if it cannot "
        "be processed, reject it without requeue and set a dead-letter exchange"
    ]


def test_delayed_dead_letter_deleted_with_its_exchange_is_reported(broker, channel) -> None:
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "later", "x-max-length": 0})
    channel.publish("", "q", b"1", Properties(headers={"x-delay": 1000}))
    (death,) = broker.dead_letters()
    assert death.held
    channel.delete_exchange("later")
    assert "dead-letter-unroutable" in [each.code for each in broker.lint()]
