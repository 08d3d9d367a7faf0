"""A snapshot contains every kind of object except connections, and does not change the broker."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Callable
from typing import Any

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.model.access import TopicPermissions
from minibroker.model.channel import Channel
from minibroker.model.queues import Stream
from minibroker.model.queues.paged import Page
from minibroker.snapshots import apply, take

from ..broker.restarts import RestartableBroker
from ..support.invariants import check_invariants
from .contents import bodies, contents, entries


def advance(broker: Broker, duration: str) -> None:
    assert isinstance(broker.clock, ManualClock)
    broker.clock.advance(duration)


@pytest.mark.parametrize(
    ("kind", "arguments", "key", "binding"),
    [
        ("direct", {}, "k", {}),
        ("fanout", {}, "", {}),
        ("topic", {}, "*.#", {}),
        ("headers", {}, "", {"x-match": "any", "h": "1"}),
        ("x-consistent-hash", {}, "3", {}),
        ("x-delayed-message", {"x-delayed-type": "topic"}, "k", {}),
    ],
)
def test_exchanges_of_all_types_route_in_a_fork_as_they_did(
    broker: Broker,
    channel: Channel,
    fork: Callable[..., Broker],
    kind: str,
    arguments: dict[str, Any],
    key: str,
    binding: dict[str, Any],
) -> None:
    channel.declare_exchange("x", kind, durable=True, arguments=arguments)
    channel.declare_exchange("y", "fanout", internal=True)
    for name in ("one", "two"):
        channel.declare_queue(name)
    channel.bind_queue("one", "x", key, binding)
    channel.bind_queue("one", "y", "")
    channel.bind_queue("two", "y", "")
    channel.bind_exchange("y", "x", key, binding)
    restored = fork()
    assert contents(restored) == contents(broker)
    for each in (broker, restored):
        each.connect().channel().publish("x", "k", b"m", Properties(headers={"h": "1"}))
    for name in ("one", "two"):
        assert bodies(restored, name) == bodies(broker, name)
    assert bodies(restored, "one") + bodies(restored, "two") != []


def test_predeclared_exchanges_have_their_bindings(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q")
    channel.bind_queue("q", "amq.topic", "a.#")
    restored = fork()
    restored.connect().channel().publish("amq.topic", "a.b", b"m")
    assert bodies(restored, "q") == [b"m"]


def test_delayed_messages_are_released_on_time(
    channel: Channel, clock: ManualClock, fork: Callable[..., Broker]
) -> None:
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.declare_queue("q")
    channel.bind_queue("q", "later", "")
    for delay, body in ((3000, b"3"), (2000, b"2a"), (2000, b"2b")):
        channel.publish("later", "", body, Properties(headers={"x-delay": delay}))
    clock.advance("1500ms")
    restored = fork()
    advance(restored, "499ms")
    assert bodies(restored, "q") == []
    advance(restored, "1ms")
    assert bodies(restored, "q") == [b"2a", b"2b"]
    advance(restored, "1s")
    assert bodies(restored, "q") == [b"2a", b"2b", b"3"]


def test_priority_and_sequence_order_is_preserved(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q", arguments={"x-max-priority": 5})
    for number, priority in enumerate((None, 5, 0, 9, 3)):
        channel.publish("", "q", b"%d" % number, Properties(priority=priority))
    restored = fork()
    assert bodies(restored, "q") == [b"1", b"3", b"4", b"0", b"2"]
    restored.connect().channel().publish("", "q", b"new", Properties(priority=3))
    assert bodies(restored, "q") == [b"1", b"3", b"4", b"new", b"0", b"2"]


def test_remaining_message_ttl_is_preserved(
    channel: Channel, clock: ManualClock, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q", arguments={"x-message-ttl": 10_000})
    channel.publish("", "q", b"m")
    channel.publish("", "q", b"longer")
    clock.advance("4s")
    channel.publish("", "q", b"longest")
    restored = fork()
    advance(restored, "5999ms")
    assert bodies(restored, "q") == [b"m", b"longer", b"longest"]
    advance(restored, "1ms")
    assert bodies(restored, "q") == [b"longest"]
    advance(restored, "4s")
    assert bodies(restored, "q") == []


def test_remaining_queue_expiry_is_preserved(
    channel: Channel, clock: ManualClock, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q", arguments={"x-expires": 10_000})
    clock.advance("4s")
    restored = fork()
    advance(restored, "5999ms")
    assert "q" in restored.vhosts["/"].queues
    advance(restored, "1ms")
    assert "q" not in restored.vhosts["/"].queues


def test_stream_offsets_and_entry_ages_are_preserved(
    channel: Channel, clock: ManualClock, fork: Callable[..., Broker]
) -> None:
    arguments: dict[str, Any] = {"x-queue-type": "stream", "x-max-length-bytes": 3}
    channel.declare_queue("s", durable=True, arguments=arguments)
    channel.declare_queue(
        "old", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "10s"}
    )
    for number in range(5):
        channel.publish("", "s", b"%d" % number)
    channel.publish("", "old", b"a")
    clock.advance("4s")
    channel.publish("", "old", b"b")
    restored = fork()
    stream = restored.vhosts["/"].queues["s"]
    assert isinstance(stream, Stream)
    assert (stream.offsets.first, stream.offsets.next, stream.size) == (2, 5, 3)
    assert bodies(restored, "s") == [b"2", b"3", b"4"]
    advance(restored, "5999ms")
    assert bodies(restored, "old") == [b"a", b"b"]
    advance(restored, "1ms")
    assert bodies(restored, "old") == [b"b"]


def test_dead_letters_keep_their_history_and_continue_counting(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    back = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work"}
    channel.declare_queue("work", arguments=dead)
    channel.declare_queue("dead", arguments={**back, "x-message-ttl": 1000})
    channel.publish("", "work", b"m")
    channel.reject(_get(channel, "work").tag, requeue=False)
    restored = fork()
    advance(restored, "1s")
    other_channel = restored.connect().channel()
    other_channel.reject(_get(other_channel, "work").tag, requeue=False)
    deaths = _get(other_channel, "dead").message.deaths
    assert [(each.queue, each.reason, each.count) for each in deaths] == [
        ("work", "rejected", 2),
        ("dead", "expired", 1),
    ]


def _get(channel: Channel, queue: str) -> Any:
    got = channel.get(queue)
    assert got is not None
    return got.entry


def test_policies_apply_in_a_fork_and_can_be_deleted_there(
    broker: Broker, channel: Channel, fork: Callable[..., Broker]
) -> None:
    broker.set_policy("limit", "^q", {"max-length": 2, "alternate-exchange": "other"})
    broker.set_policy("lower", "^q", {"max-length": 1}, operator=True)
    channel.declare_queue("q", arguments={"x-max-length": 3})
    channel.declare_exchange("qx")
    restored = fork()
    assert contents(restored) == contents(broker)
    queue = restored.vhosts["/"].queues["q"]
    assert queue.settings.max_length == 1
    assert restored.vhosts["/"].exchanges["qx"].alternate == "other"
    restored.delete_policy("lower", operator=True)
    assert queue.settings.max_length == 2
    restored.delete_policy("limit")
    assert queue.settings.max_length == 3
    assert restored.vhosts["/"].exchanges["qx"].alternate is None
    assert broker.vhosts["/"].queues["q"].settings.max_length == 1


def test_users_permissions_passwords_limits_and_virtual_hosts_are_preserved(
    broker: Broker, fork: Callable[..., Broker]
) -> None:
    broker.add_vhost("mine")
    broker.add_user("ann", ["impersonator"], 7, password="secret")
    broker.set_permissions("ann", "mine", topics=[TopicPermissions("x", "a", "b")])
    broker.set_limits("mine", queues=1)
    broker.set_limits(None, connections=9)
    broker.connect("mine", "ann").channel().declare_queue("there")
    restored = fork()
    assert contents(restored) == contents(broker)
    assert list(restored.vhosts) == ["/", "mine"]
    assert restored.users.verify("ann", b"secret")
    restored.set_permissions("ann", "/")
    restored.set_limits("mine")
    assert list(broker.users.get("ann").permissions) == ["mine"]
    assert broker.vhosts["mine"].limits.queues == 1


def test_deleted_virtual_host_is_not_in_a_fork(broker: Broker, fork: Callable[..., Broker]) -> None:
    broker.add_vhost("mine")
    broker.delete_vhost("/")
    assert list(fork().vhosts) == ["mine"]


def test_simultaneous_deadlines_keep_their_order(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    for name in ("dead", "first", "second", "third"):
        channel.declare_queue(name, arguments=dead if name != "dead" else None)
    for name in ("second", "third", "first"):
        channel.publish("", name, name.encode(), Properties(expiration="1000"))
    restored = fork()
    advance(restored, "1s")
    assert bodies(restored, "dead") == [b"second", b"third", b"first"]


def test_snapshot_and_broker_do_not_affect_each_other(
    broker: Broker, channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q", arguments={"x-queue-type": "quorum"}, durable=True)
    for body in (b"1", b"2", b"3"):
        channel.publish("", "q", body)
    broker.add_user("ann")
    broker.set_permissions("ann")
    entry = _get(channel, "q")
    before = contents(broker)
    snapshot = take(broker)
    assert contents(broker) == before
    channel.ack(entry.tag)
    channel.purge_queue("q")
    channel.delete_queue("q")
    broker.clear_permissions("ann")
    broker.add_user("bob")
    broker.set_limits(queues=1)
    broker.set_limits(None, queues=1)
    broker.set_policy("p", ".*", {"max-length": 1})
    broker.delete_vhost("/")
    restored = fork(snapshot)
    assert bodies(restored, "q") == [b"1", b"2", b"3"]
    assert contents(restored)["users"] == before["users"]
    assert contents(restored)["limits"] == before["limits"]
    assert contents(restored)["vhost /"] == before["vhost /"]


@pytest.mark.integration
def test_snapshot_of_a_durable_broker_leaves_its_pages_on_disk(
    clock: ManualClock, make_broker: Callable[..., Broker]
) -> None:
    world = RestartableBroker(clock)
    channel = world.channel()
    count = 2000
    for name in ("q", "s"):
        channel.declare_queue(
            name, durable=True, arguments={"x-queue-type": "stream"} if name == "s" else None
        )
        for number in range(count):
            channel.publish("", name, b"%d" % number, Properties(delivery_mode=2))
    world.broker.sync()
    queues: Any = world.broker.vhosts["/"].queues
    pages = [isinstance(piece, Page) for _, _, piece in queues["q"].ready.pieces()]
    assert any(pages)
    restored = make_broker()
    apply(restored, take(world.broker))
    assert [isinstance(piece, Page) for _, _, piece in queues["q"].ready.pieces()] == pages
    expected = [b"%d" % number for number in range(count)]
    assert bodies(restored, "q") == bodies(restored, "s") == expected
    check_invariants(world.broker)
    world.close()


def test_requeued_messages_stay_in_front_as_redelivered(
    channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q")
    for body in (b"1", b"2", b"3"):
        channel.publish("", "q", body)
    taken = [_get(channel, "q") for _ in range(2)]
    channel.reject(taken[1].tag)
    channel.ack(taken[0].tag)
    restored = fork()
    found = [
        (each.message.body, each.redelivered) for each in entries(restored.vhosts["/"].queues["q"])
    ]
    assert found == [(b"2", True), (b"3", False)]


def test_quorum_queue_continues_its_priority_cycle(
    make_broker: Callable[..., Broker], fork: Callable[..., Broker]
) -> None:
    original = make_broker(profile="rabbitmq-4.2")
    channel = original.connect().channel()
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    for number, priority in enumerate((0, 9, 9, 9, 0)):
        channel.publish("", "q", b"%d" % number, Properties(priority=priority))
    channel.ack(_get(channel, "q").tag)
    other_channel = fork(take(original), profile="rabbitmq-4.2").connect().channel()
    assert [_get(other_channel, "q").message.body for _ in range(4)] == [b"2", b"0", b"3", b"4"]


@pytest.mark.parametrize("acked", [True, False])
def test_quorum_queue_without_ready_messages_continues_its_priority_cycle(make_broker, fork, acked):
    original = make_broker(profile="rabbitmq-4.2")
    channel = original.connect().channel()
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    channel.publish("", "q", b"first")
    first = _get(channel, "q")
    if acked:
        channel.ack(first.tag)
    other_channel = fork(take(original), profile="rabbitmq-4.2").connect().channel()
    if not acked:
        assert _get(other_channel, "q").message.body == b"first"
    for number, priority in enumerate((0, 9, 9, 9)):
        other_channel.publish("", "q", b"%d" % number, Properties(priority=priority))
    assert [_get(other_channel, "q").message.body for _ in range(4)] == [b"1", b"0", b"2", b"3"]


def test_message_expiring_with_its_queue_is_dead_lettered_if_its_timer_was_first(
    channel: Channel, clock: ManualClock, fork: Callable[..., Broker]
) -> None:
    arguments: dict[str, Any] = {
        "x-expires": 1000,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "dead",
    }
    channel.declare_queue("dead")
    channel.declare_queue("q", arguments=arguments)
    channel.publish("", "q", b"1", Properties(expiration="1500"))
    clock.advance("500ms")
    channel.declare_queue("q", arguments=arguments)
    restored = fork()
    advance(restored, "1s")
    assert "q" not in restored.vhosts["/"].queues
    assert bodies(restored, "dead") == [b"1"]


# -- The `Snapshot` object


def test_snapshot_repr_shows_counts(broker: Broker, channel: Channel) -> None:
    broker.add_vhost("more")
    channel.declare_queue("q")
    assert repr(take(broker)) == "<Snapshot of 2 virtual hosts with 1 queues>"


def test_snapshot_has_its_creation_time(broker: Broker, clock: ManualClock) -> None:
    clock.advance("1m")
    assert take(broker).time == clock.now()


def test_snapshot_does_not_keep_the_broker_alive() -> None:
    broker = Broker(clock=ManualClock())
    channel = broker.connect().channel()
    channel.declare_exchange("x", "x-delayed-message", arguments={"x-delayed-type": "topic"})
    for kind in ("classic", "quorum", "stream"):
        channel.declare_queue(kind, durable=True, arguments={"x-queue-type": kind})
        channel.bind_queue(kind, "x", "#")
        channel.publish("", kind, b"m", Properties(expiration="1000"))
    channel.get("quorum")
    channel.publish("x", "", b"held", Properties(headers={"x-delay": 1000}))
    broker.set_policy("p", ".*", {"max-length": 5})
    snapshot = take(broker)
    reference = weakref.ref(broker)
    broker.close()
    del broker, channel
    gc.collect()
    assert reference() is None
    assert len(snapshot.vhosts[0].queues) == 3
