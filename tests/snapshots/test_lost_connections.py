"""A fork has the state that the broker would have after losing all connections."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Properties
from minibroker.model.queues import Entry
from minibroker.snapshots import take

from .contents import bodies, contents, entries

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker, ManualClock
    from minibroker.model.channel import Channel

QUORUM = {"x-queue-type": "quorum"}


def flags(broker: Broker, queue: str = "q") -> list[tuple[bytes, bool]]:
    """Return (body, redelivered) for each ready message."""
    found = entries(broker.vhosts["/"].queues[queue])
    return [(each.message.body, each.redelivered) for each in found]


def publish(channel: Channel, *bodies: bytes, queue: str = "q") -> None:
    for body in bodies:
        channel.publish("", queue, body)


def test_unacked_messages_are_requeued_in_place_as_redelivered(
    broker: Broker, channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q")
    publish(channel, b"1", b"2", b"3", b"4")
    taken = [channel.get("q") for _ in range(3)]
    assert taken[1] is not None
    channel.ack(taken[1].entry.tag)
    restored = fork()
    assert flags(restored) == [(b"1", True), (b"3", True), (b"4", False)]
    assert flags(broker) == [(b"4", False)]
    assert broker.vhosts["/"].queues["q"].unacked == 2
    assert restored.vhosts["/"].queues["q"].unacked == 0


def test_uncommitted_acks_and_publishes_are_not_in_a_fork(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q")
    publish(channel, b"1", b"2")
    channel.tx_select()
    for _ in range(2):
        got = channel.get("q")
        assert got is not None
        channel.ack(got.entry.tag)
    publish(channel, b"new")
    assert flags(fork()) == [(b"1", True), (b"2", True)]


def test_quorum_queue_counts_the_requeue(channel: Channel, fork: Callable[..., Broker]) -> None:
    channel.declare_queue("q", durable=True, arguments=QUORUM)
    publish(channel, b"1", b"2")
    channel.consume("q")
    for rounds in (1, 2):
        restored = fork()
        other_channel = restored.connect().channel()
        got = other_channel.get("q")
        assert got is not None
        assert got.entry.message.headers["x-delivery-count"] == rounds
        channel.recover()


def test_delivery_limit_applies_in_the_fork_but_not_in_the_broker(
    broker: Broker, channel: Channel, fork: Callable[..., Broker]
) -> None:
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("dead")
    channel.declare_queue("q", durable=True, arguments={**QUORUM, **dead, "x-delivery-limit": 0})
    publish(channel, b"1", b"2")
    channel.get("q")
    restored = fork()
    assert (bodies(restored, "q"), bodies(restored, "dead")) == ([b"2"], [b"1"])
    assert (bodies(broker, "q"), bodies(broker, "dead")) == ([b"2"], [])


def test_delayed_retry_in_a_quorum_queue_becomes_ready_on_time(
    make_broker: Callable[..., Broker], clock: ManualClock, fork: Callable[..., Broker]
) -> None:
    original = make_broker(profile="rabbitmq-4.3")
    channel = original.connect().channel()
    retry: dict[str, Any] = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 1000}
    channel.declare_queue("q", durable=True, arguments={**QUORUM, **retry})
    publish(channel, b"1")
    got = channel.get("q")
    assert got is not None
    channel.reject(got.entry.tag)
    clock.advance("400ms")
    restored = fork(take(original), profile="rabbitmq-4.3")
    fork_clock: Any = restored.clock
    fork_clock.advance("599ms")
    assert bodies(restored, "q") == []
    fork_clock.advance("1ms")
    assert flags(restored) == [(b"1", True)]


def test_requeued_messages_over_the_length_limit_are_dropped(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q", arguments={"x-max-length": 2})
    publish(channel, b"1", b"2")
    channel.get("q")
    publish(channel, b"3")
    assert flags(fork()) == [(b"2", False), (b"3", False)]


def test_exclusive_queues_and_their_dependents_are_not_in_a_fork(
    broker: Broker, channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("mine", exclusive=True)
    channel.declare_queue("ours")
    for name in ("ends too", "ends", "stays"):
        channel.declare_exchange(name, "fanout", auto_delete=True)
    channel.declare_exchange("unbound", "fanout", auto_delete=True)
    channel.bind_queue("mine", "ends", "")
    channel.bind_exchange("ends", "ends too", "")
    for name in ("mine", "ours"):
        channel.bind_queue(name, "stays", "")
    vhost = fork().vhosts["/"]
    assert list(vhost.queues) == ["ours"]
    assert [name for name in vhost.exchanges if not name.startswith("amq.")] == [
        "",
        "stays",
        "unbound",
    ]
    assert [each.destination.name for each in vhost.exchanges["stays"].bindings] == ["ours"]
    assert {"mine", "ours"} == set(broker.vhosts["/"].queues)


@pytest.mark.parametrize("consumed", [True, False])
def test_auto_delete_queue_is_deleted_only_if_it_had_consumers(
    channel: Channel, fork: Callable[..., Broker], consumed: bool
) -> None:
    channel.declare_queue("q", auto_delete=True)
    if consumed:
        channel.consume("q")
    assert ("q" in fork().vhosts["/"].queues) is not consumed


def test_queue_expiry_starts_when_consumers_are_lost(
    channel: Channel, clock: ManualClock, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q", arguments={"x-expires": 1000})
    channel.consume("q")
    clock.advance("5s")
    restored = fork()
    fork_clock: Any = restored.clock
    fork_clock.advance("999ms")
    assert "q" in restored.vhosts["/"].queues
    fork_clock.advance("1ms")
    assert "q" not in restored.vhosts["/"].queues


def test_connections_requeue_in_the_order_of_their_unacked_messages(
    broker: Broker, channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q", durable=True, arguments=QUORUM)
    publish(channel, *(b"%d" % number for number in range(6)))
    channels = [broker.connect().channel() for _ in range(6)]
    for each in channels:
        each.get("q")
    assert bodies(fork(), "q") == [b"%d" % number for number in range(6)]


def test_undrained_deliveries_are_requeued_unless_auto_ack(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q")
    channel.declare_queue("lost")
    channel.consume("q")
    channel.consume("lost", no_ack=True)
    publish(channel, b"1", b"2")
    publish(channel, b"1", queue="lost")
    restored = fork()
    assert flags(restored) == [(b"1", True), (b"2", True)]
    assert flags(restored, "lost") == []
    assert sum(isinstance(each, Entry) for each in channel.connection.delivery_queue) == 3


def test_fork_equals_the_broker_after_its_connections_close(
    broker: Broker, channel: Channel, fork: Callable[..., Broker]
) -> None:
    other = channel.connection.channel()
    for name, arguments in (("a", None), ("b", QUORUM), ("c", {"x-expires": 900})):
        channel.declare_queue(name, durable=True, arguments=arguments)
        publish(channel, b"1", b"2", b"3", queue=name)
    for each in (other, channel):
        for name in ("b", "a", "c"):
            each.qos(1)
            each.consume(name)
    restored = fork()
    channel.connection.close()
    assert contents(restored) == contents(broker)


def test_queue_expiry_runs_after_earlier_timers_with_the_same_deadline(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("dead")
    channel.declare_queue("q", arguments={**dead, "x-expires": 1000, "x-message-ttl": 1000})
    channel.qos(1)
    channel.consume("q")
    publish(channel, b"1", b"2")
    restored = fork()
    fork_clock: Any = restored.clock
    fork_clock.advance("1s")
    assert "q" not in restored.vhosts["/"].queues
    assert bodies(restored, "dead") == [b"1", b"2"]


def test_queue_that_only_loses_a_consumer_checks_its_head(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("other")
    channel.declare_queue("q", arguments={"x-max-priority": 5})
    channel.qos(1, global_=True)
    for name in ("other", "q"):
        channel.consume(name)
    publish(channel, b"1", queue="other")  # reaches the channel's prefetch limit
    channel.publish("", "q", b"low", Properties(expiration="1000"))
    channel.publish("", "q", b"high", Properties(priority=5, expiration="100"))
    restored = fork()
    fork_clock: Any = restored.clock
    fork_clock.advance("100ms")
    assert bodies(restored, "q") == [b"low"]


def test_uncommitted_quorum_acks_are_requeued_in_delivery_order(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q", durable=True, arguments=QUORUM)
    publish(channel, b"1", b"2", b"3")
    channel.consume("q")
    channel.tx_select()
    channel.ack(1)
    assert bodies(fork(), "q") == [b"1", b"2", b"3"]
