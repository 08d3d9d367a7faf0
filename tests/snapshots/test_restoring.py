"""Loading a snapshot into a broker: repeatability and compatibility checks."""

from __future__ import annotations

import gc
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.errors import ConnectionForced
from minibroker.model.profile import PROFILES
from minibroker.snapshots import apply, take
from minibroker.testing import TestBroker

from ..support.invariants import check_invariants
from .contents import bodies, contents

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from minibroker.model.channel import Channel


def publish(broker: Broker, *bodies: bytes, queue: str = "q") -> None:
    with broker.connect() as connection:
        for body in bodies:
            connection.channel().publish("", queue, body)


def test_forks_and_the_original_are_independent(
    broker: Broker, channel: Channel, fork: Callable[..., Broker]
) -> None:
    channel.declare_queue("q", arguments={"x-max-priority": 3})
    publish(broker, b"1", b"2")
    snapshot = take(broker)
    one, two = fork(snapshot), fork(snapshot)
    publish(one, b"one")
    one.connect().channel().declare_queue("new")
    one.connect().channel().bind_queue("q", "amq.fanout", "")
    two.connect().channel().purge_queue("q")
    publish(broker, b"original")
    assert bodies(one, "q") == [b"1", b"2", b"one"]
    assert bodies(two, "q") == []
    assert bodies(broker, "q") == [b"1", b"2", b"original"]
    assert list(two.vhosts["/"].queues) == ["q"]
    assert not broker.vhosts["/"].exchanges["amq.fanout"].is_bound
    assert bodies(fork(snapshot), "q") == [b"1", b"2"]


def test_cached_routes_do_not_hide_restored_bindings(
    broker: Broker, channel: Channel, make_broker: Callable[..., Broker]
) -> None:
    channel.declare_queue("q")
    channel.bind_queue("q", "amq.topic", "a.*")
    used = make_broker()
    with used.connect() as connection:
        connection.channel().publish("amq.topic", "a.b", b"nowhere")
        connection.channel().declare_queue("q")
        connection.channel().delete_queue("q")
    apply(used, take(broker))
    with used.connect() as connection:
        connection.channel().publish("amq.topic", "a.b", b"1")
        assert bodies(used, "q") == [b"1"]
        connection.channel().delete_queue("q")
    assert not used.vhosts["/"].exchanges["amq.topic"].is_bound


def test_restore_replaces_the_state_and_closes_connections(
    broker: Broker, channel: Channel
) -> None:
    channel.declare_queue("q", arguments={"x-message-ttl": 5000})
    publish(broker, b"1")
    snapshot = take(broker)
    before = contents(broker)
    with broker.connect() as other:
        other_channel = other.channel()
        other_channel.get("q")
        other_channel.declare_queue("new", arguments={"x-expires": 1000})
        other_channel.declare_exchange(
            "x", "x-delayed-message", arguments={"x-delayed-type": "direct"}
        )
        other_channel.publish("x", "", b"held", Properties(headers={"x-delay": 5}))
        broker.add_vhost("more")
        broker.add_user("ann")
        broker.set_policy("p", ".*", {"max-length": 1})
        for _ in range(2):
            apply(broker, snapshot)
            check_invariants(broker)
            assert contents(broker) == before
        assert other.closed
        with pytest.raises(ConnectionForced, match="restored from a snapshot"):
            raise other._close_reason()
    assert channel.closed
    assert bodies(broker, "q") == [b"1"]


def test_network_client_is_notified_and_can_reconnect(broker: Broker) -> None:
    pika = pytest.importorskip("pika")
    with broker.listen("127.0.0.1") as server:
        parameters = pika.URLParameters(server.url)
        connection = pika.BlockingConnection(parameters)
        connection.channel().queue_declare("q")
        snapshot = take(broker)
        connection.channel().queue_delete("q")
        apply(broker, snapshot)
        with pytest.raises(
            pika.exceptions.ConnectionClosedByBroker, match="restored from a snapshot"
        ) as caught:
            connection.process_data_events(time_limit=5)
        assert caught.value.reply_code == 320
        with pika.BlockingConnection(parameters) as again:
            again.channel().queue_declare("q", passive=True)


def test_remaining_ttl_continues_from_the_restore(
    make_broker: Callable[..., Broker], clock: ManualClock
) -> None:
    broker = make_broker()
    channel = broker.connect().channel()
    channel.declare_queue("q", arguments={"x-message-ttl": 1000})
    channel.publish("", "q", b"1")
    snapshot = take(broker)
    clock.advance("1h")
    apply(broker, snapshot)
    assert bodies(broker, "q") == [b"1"]
    clock.advance("999ms")
    assert bodies(broker, "q") == [b"1"]
    clock.advance("1ms")
    assert bodies(broker, "q") == []


def test_different_profile_is_rejected_without_changes(
    broker: Broker, channel: Channel, make_broker: Callable[..., Broker]
) -> None:
    channel.declare_queue("q")
    other = make_broker(profile=next(name for name in PROFILES if name != broker.profile.name))
    open_one = other.connect()
    before = contents(other)
    with pytest.raises(ValueError, match="profile") as caught:
        apply(other, take(broker))
    for broken in (broker, other):
        assert repr(broken.profile.name) in str(caught.value)
    assert contents(other) == before
    assert not open_one.closed


def test_broker_with_a_data_directory_is_rejected_without_changes(
    broker: Broker, make_broker: Callable[..., Broker], tmp_path: Path
) -> None:
    logged = make_broker(data=tmp_path)
    logged.connect().channel().declare_queue("q", durable=True)
    with pytest.raises(
        ValueError, match=r"with a data directory \(data=\.\.\.\).*Broker\.snapshot"
    ):
        apply(logged, take(broker))
    assert list(logged.vhosts["/"].queues) == ["q"]


def test_closed_broker_is_rejected(broker: Broker, make_broker: Callable[..., Broker]) -> None:
    closed = make_broker()
    closed.close()
    with pytest.raises(ConnectionForced, match="the broker is closed"):
        apply(closed, take(broker))


def test_restored_messages_count_toward_the_memory_limit(
    broker: Broker, channel: Channel, fork: Callable[..., Broker]
) -> None:
    for name, kind in (("q", "classic"), ("r", "quorum"), ("s", "stream")):
        channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
        channel.bind_queue(name, "amq.fanout", "")
    for body in (b"12345", b"67890"):
        channel.publish("amq.fanout", "", body)
    channel.get("q")
    channel.get("r")
    restored = fork(memory_limit=10_000)
    assert restored.memory_used == 10 + 6 * 400
    restored.connect().channel().purge_queue("q")
    assert restored.memory_used == 10 + 4 * 400
    full = fork(memory_limit=1000, blocked_timeout=0)
    assert full._model.alarm is not None
    assert full._model.alarm.active
    apply(full, take(Broker(clock=ManualClock())))
    assert full.memory_used == 0
    assert not full._model.alarm.active


def test_restored_deadlines_fire_with_the_system_clock(
    broker: Broker, channel: Channel, make_broker: Callable[..., Broker]
) -> None:
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("dead")
    channel.declare_queue("q", arguments={**dead, "x-message-ttl": 20})
    channel.publish("", "q", b"1")
    restored = make_broker(clock=None)
    apply(restored, take(broker))
    connection = restored.connect()
    connection.channel().consume("dead")
    delivered: Any = connection.drain(10)
    assert delivered.message.body == b"1"


def test_restored_messages_are_not_recorded_as_published(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("q", arguments={"x-message-ttl": 1000, "x-dead-letter-exchange": "x"})
    publish(broker, b"1", b"2")
    with TestBroker() as restored:
        apply(restored, take(broker))
        assert restored.recorder.publications("/") == []
        assert restored.recorder.trails == {}
        restored.clock.advance("1s")
        assert [each.reason for each in restored.recorder.dead_letters("/")] == [
            "expired",
            "expired",
        ]
        check_invariants(restored)


def test_administrative_changes_in_one_fork_do_not_affect_another(
    broker: Broker, fork: Callable[..., Broker]
) -> None:
    broker.add_user("ann")
    broker.set_permissions("ann")
    broker.set_policy("p", ".*", {"max-length": 1})
    snapshot = take(broker)
    one = fork(snapshot)
    before = contents(one)
    one.clear_permissions("ann")
    one.delete_policy("p")
    one.set_limits(queues=1)
    one.set_limits(None, queues=1)
    assert contents(fork(snapshot)) == before == contents(broker)


def test_delayed_retries_count_toward_the_memory_limit(
    make_broker: Callable[..., Broker], fork: Callable[..., Broker]
) -> None:
    original = make_broker(profile="rabbitmq-4.3")
    channel = original.connect().channel()
    retry: dict[str, Any] = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 1000}
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum", **retry})
    channel.publish("", "q", b"12345")
    got = channel.get("q")
    assert got is not None
    channel.reject(got.entry.tag)
    restored = fork(take(original), profile="rabbitmq-4.3", memory_limit=10_000)
    assert restored.memory_used == 405
    restored.connect().channel().purge_queue("q")
    assert restored.memory_used == 0


@pytest.mark.parametrize("enabled", [True, False])
def test_garbage_collector_state_is_preserved(
    broker: Broker, fork: Callable[..., Broker], enabled: bool
) -> None:
    before = gc.isenabled()
    try:
        if not enabled:
            gc.disable()
        fork()
        assert gc.isenabled() is enabled
    finally:
        gc.enable() if before else gc.disable()
