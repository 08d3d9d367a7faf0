"""Credit-based consumers, which get credit from grants and not from acks."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock
from minibroker.model.credit import grant, is_drained, settle
from minibroker.model.queues import Entry

from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker.model.channel import Channel


@pytest.fixture
def channel() -> Iterator[Channel]:
    """Yield a channel, and check its broker's invariants at teardown."""
    with Broker(clock=ManualClock()) as broker:
        yield broker.connect().channel()
        check_invariants(broker)


def tags(channel: Channel) -> list[int]:
    """Return the tags delivered since the previous call."""
    outbox = channel.connection.delivery_queue
    found = [each.tag for each in outbox if isinstance(each, Entry)]
    outbox.clear()
    return found


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
def test_only_a_grant_allows_deliveries(channel: Channel, kind: str) -> None:
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    for _ in range(6):
        channel.publish("", "q", b"")
    arguments = {"x-stream-offset": "first"} if kind == "stream" else None
    consumer = channel.consumers[channel.consume("q", arguments=arguments, credited=True)]
    assert tags(channel) == []
    grant(consumer, 2)
    assert tags(channel) == [1, 2]
    settle(channel, [1, 2, 99], "ack")
    assert tags(channel) == []
    assert not is_drained(consumer)
    grant(consumer, 10)
    assert tags(channel) == [3, 4, 5, 6]
    assert is_drained(consumer)
    grant(consumer, 0)
    channel.publish("", "q", b"")
    assert tags(channel) == []


def test_requeued_messages_go_only_to_consumers_with_credit(channel: Channel) -> None:
    channel.declare_queue("q", durable=True)
    channel.publish("", "q", b"")
    one, other = (channel.consumers[channel.consume("q", credited=True)] for _ in range(2))
    grant(one, 1)
    assert tags(channel) == [1]
    settle(channel, [1], "nack", requeue=True)
    assert tags(channel) == []
    grant(other, 1)
    assert tags(channel) == [2]
    assert channel._unacked[2].consumer is other


def test_a_batched_settlement_adds_no_credit_to_a_later_grant(channel: Channel) -> None:
    channel.declare_queue("q", durable=True)
    for _ in range(9):
        channel.publish("", "q", b"")
    consumer = channel.consumers[channel.consume("q", credited=True)]
    grant(consumer, 4)
    channel.vhost.work_batch_size = 3  # larger settlements reach the queue later
    channel.connection._run_to_completion = lambda _: None  # as on a server, where no thread waits
    settle(channel, tags(channel), "ack")
    grant(consumer, 1)
    while channel.vhost.settlement_backlog.step():
        pass
    assert tags(channel) == [5]
