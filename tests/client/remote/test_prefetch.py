"""The number of messages that consumers lease at once."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from minibroker.wire.amqp.spec import BasicQos
from minibroker_client.remote.remote_queue import MAX_PREFETCH_BYTES, MAX_PREFETCH_COUNT

if TYPE_CHECKING:
    from .fake import FakeBackend, FakeSide


def asked(side: FakeSide) -> list[Any]:
    """Drain events, and return the queues and limits of the last `lease` call."""
    side.drain_all()
    return list(side.driver.taken("lease")[-1][1:])


def test_a_consumer_leases_its_remaining_prefetch(side: FakeSide, system: FakeBackend) -> None:
    for _ in range(3):
        side.publish("q")
    side.channel.call(BasicQos(prefetch_count=5))
    side.consume()
    assert side.drain_all() == [b"hello"] * 3
    assert asked(side) == [("q", 2)]
    side.channel.ack(1, multiple=True)
    assert asked(side) == [("q", 3)]


def test_a_consumer_at_its_prefetch_limit_leases_nothing(side: FakeSide) -> None:
    side.publish("q")
    side.channel.call(BasicQos(prefetch_count=1))
    side.consume()
    side.drain_all()
    side.publish("q")
    side.driver.calls.clear()
    assert side.drain_all() == []
    assert side.driver.taken("lease") == []


def test_a_consumer_without_a_limit_leases_a_bounded_batch(side: FakeSide) -> None:
    side.consume()
    side.hurry()
    assert asked(side) == [("q", MAX_PREFETCH_COUNT)]
    side.consume()
    assert asked(side) == [("q", MAX_PREFETCH_COUNT)]


def test_the_batch_size_grows_while_the_consumer_keeps_up(side: FakeSide) -> None:
    for _ in range(10):
        side.publish("q")
    tag = side.consume()
    side.drain_all()
    assert side.driver.taken("lease")[:4] == [("lease", ("q", 2**each)) for each in range(4)]
    side.channel.cancel(tag)
    side.consume()
    assert asked(side) == [("q", 1)]


def test_the_batch_size_is_limited_by_bytes(side: FakeSide, system: FakeBackend) -> None:
    for size in [MAX_PREFETCH_BYTES // 3] * 8 + [2 * MAX_PREFETCH_BYTES]:
        side.channel.publish("", "q", bytes(size), side.channel.properties({}))
    side.consume()
    side.drain_all()
    asked = [each[1] for each in side.driver.taken("lease")]
    assert asked == [("q", 1), ("q", 2), ("q", 3), ("q", 3), ("q", 1)]


def test_consumers_with_their_own_prefetch_lease_the_sum(side: FakeSide) -> None:
    side.channel.call(BasicQos(prefetch_count=2))
    side.consume()
    side.channel.call(BasicQos(prefetch_count=3))
    side.consume()
    side.hurry()
    assert asked(side) == [("q", 5)]


def test_a_shared_prefetch_is_counted_once(side: FakeSide) -> None:
    side.channel.call(BasicQos(prefetch_count=3, global_=True))
    side.consume()
    side.consume()
    side.hurry()
    assert asked(side) == [("q", 3)]
    for _ in range(4):
        side.publish("q")
    assert len(side.drain_all()) == 3
    assert side.driver.system.bodies("q") == [b"hello"]
