"""When acks, requeues and a cancelled consumer's messages are sent to the backend."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import BasicRecover, QueueDeclare
from minibroker_client import exceptions

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import Clock, FakeBackend, FakeSide

    Opened = Callable[..., FakeSide]


def gets_at_the_last_moment(side: FakeSide, count: int) -> None:
    """Simulate a waiting thread that leases `count` messages just as it is interrupted."""
    driver: Any = side.driver
    queue: Any = side.remote.vhost.queues["q"]
    driver.interrupt = lambda: side.remote._deliver(side.remote.lease({queue: count}, 0))


def test_an_ack_has_reached_the_backend_when_it_returns(side: FakeSide) -> None:
    side.hold(3)
    side.channel.ack(1)
    assert side.driver.taken("ack") == [("ack", b"0")]
    side.channel.ack(3, multiple=True)
    assert side.driver.taken("ack") == [("ack", b"1", b"2")]


def test_acks_within_the_ack_window_are_batched_and_sent_soon(opened: Opened) -> None:
    side = opened(ack_window=3)
    side.channel.call(QueueDeclare("q"))
    side.hold(7)
    side.channel.ack(1)
    assert side.renewer.told[-1] == "send soon"
    side.channel.ack(2)
    assert side.driver.taken("ack") == []
    side.channel.ack(3)
    side.channel.ack(4)
    assert side.driver.taken("ack") == [("ack", b"0", b"1", b"2")]
    side.drain_all()
    assert side.driver.taken("ack") == [("ack", b"3")]
    side.channel.ack(7, multiple=True)  # nothing else is held
    assert side.driver.taken("ack") == [("ack", b"4", b"5", b"6")]


@pytest.mark.parametrize("method", ["nack", "reject"])
def test_a_requeue_is_sent_immediately(side: FakeSide, method: str) -> None:
    side.hold(3)
    getattr(side.channel, method)(2, requeue=True)
    assert side.driver.taken("nack", "ack") == [("nack", b"1")]


def test_recover_requeues_all_unacked_messages_in_order(side: FakeSide) -> None:
    side.hold(3)
    side.channel.call(BasicRecover(requeue=True))
    assert side.driver.taken("nack") == [("nack", b"0", b"1", b"2")]
    assert side.drain_all() == [b"0", b"1", b"2"]


def test_a_multiple_ack_settles_valid_leases_and_reports_the_expired_one(
    side: FakeSide, clock: Clock, system: FakeBackend
) -> None:
    side.hold(3)
    late, *_ = side.remote.held.values()
    late.deadline = clock.seconds - 1
    with pytest.raises(exceptions.LeaseLost, match="delivery 1"):
        side.channel.ack(0, multiple=True)
    assert side.driver.taken("ack") == [("ack", b"1", b"2")]
    side.publish("q", b"next")
    assert side.drain_all() == [b"next"]
    side.channel.ack(4)


def test_an_auto_ack_get_sends_its_ack_immediately(side: FakeSide) -> None:
    side.publish("q")
    side.driver.calls.clear()
    assert side.channel.get("q", no_ack=True) is not None
    assert side.driver.taken("ack") == [("ack", b"hello")]


def test_an_auto_ack_consumer_settles_with_each_delivery(
    side: FakeSide, system: FakeBackend
) -> None:
    for _ in range(3):
        side.publish("q")
    side.consume(no_ack=True)
    assert side.drain_all() == [b"hello"] * 3
    assert system.queues["q"] == []


def test_continuing_tags_from_a_channel_of_the_same_connection_requeues_nothing(
    side: FakeSide,
) -> None:
    side.hold(1)
    other = side.another()
    other.continue_delivery_tags(side.channel)
    assert side.driver.taken("nack") == []
    assert other.highest_tag == 1


def test_a_cancelled_consumers_messages_are_requeued_in_one_call(side: FakeSide) -> None:
    for number in range(5):
        side.publish("q", b"%d" % number)
    side.channel.qos(2)
    tag = side.consume()
    side.hurry()
    assert side.drain_all() == [b"0", b"1"]
    side.driver.calls.clear()
    gets_at_the_last_moment(side, 3)
    came = side.channel.cancel(tag)
    assert side.driver.taken("nack") == []
    side.channel.requeue_unseen([each.tag for each in [*side.deliveries[1:], *came]])
    [(_, *bodies)] = side.driver.taken("nack")
    assert sorted(bodies) == [b"1", b"2", b"3", b"4"]


def test_cancel_requeues_immediately_if_nothing_is_unacked(side: FakeSide) -> None:
    side.hold(1)
    side.publish("q", b"next")
    side.channel.ack(1)
    side.driver.calls.clear()
    gets_at_the_last_moment(side, 1)
    side.channel.cancel(next(iter(side.channel.inner.consumers)))
    assert side.driver.taken("nack") == [("nack", b"next")]


def test_late_acks_are_reported_by_the_next_settlement(side: FakeSide, system: FakeBackend) -> None:
    for number in range(3):
        side.publish("q", b"%d" % number)
    side.consume()
    side.drain_all()
    side.channel.ack(1)
    system.lose_leases()
    side.remote.flush()
    with pytest.raises(exceptions.LeaseLost, match="1 deliveries were acked after"):
        side.channel.ack(2)


def test_an_interrupted_requeue_leaves_nothing_leased(side: FakeSide, system: FakeBackend) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    side.publish("q", b"1")
    side.consume()
    side.drain_all()
    side.driver.before["nack"] = interrupt
    with pytest.raises(KeyboardInterrupt):
        side.channel.nack(1)
    side.connection.close()
    assert system.bodies("q") == [b"1"]
