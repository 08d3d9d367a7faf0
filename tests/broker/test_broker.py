"""The `Broker` class: virtual hosts, users, policies, clocks and closing."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING

import pytest

from minibroker import PROFILES, Broker, ManualClock, Properties, SystemClock, TopicPermissions
from minibroker.errors import (
    AccessRefused,
    ConnectionForced,
    NotAllowed,
    NotFound,
    PreconditionFailed,
)

if TYPE_CHECKING:
    from collections.abc import Callable


def test_a_broker_has_the_default_virtual_host_and_profile(broker: Broker) -> None:
    assert list(broker.vhosts) == ["/"]
    assert broker.profile is PROFILES["rabbitmq-4.2"]
    assert repr(broker) == "<Broker rabbitmq-4.2 1 virtual hosts>"


def test_default_clock_is_the_system_clock() -> None:
    with Broker() as broker:
        assert isinstance(broker.clock, SystemClock)


def test_unknown_profile_error_lists_the_valid_profiles() -> None:
    with pytest.raises(ValueError, match="unknown profile 'rabbitmq-1'.*rabbitmq-4.2"):
        Broker(profile="rabbitmq-1")


@pytest.mark.parametrize("setting", ["memory_limit", "blocked_timeout", "segment_size"])
@pytest.mark.parametrize("value", ["65536", "1GB", timedelta(seconds=5)])
def test_non_numeric_setting_is_rejected_before_anything_is_created(tmp_path, setting, value):
    with pytest.raises(TypeError, match=f"{setting} must be a number of (bytes|seconds), not"):
        Broker(data=tmp_path / "log", **{setting: value})
    assert not (tmp_path / "log").exists()


def test_sizes_and_times_may_be_floats(make_broker, tmp_path):
    clock = ManualClock(1_767_225_600.123456 * 1000)
    broker = make_broker(data=tmp_path, clock=clock, segment_size=1e4, memory_limit=1e9)
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True, arguments={"x-message-ttl": 1000})
    for _ in range(3):
        channel.publish("", "q", bytes(9000), Properties(delivery_mode=2))
        broker.sync()


def test_custom_profile_applies(make_broker: Callable[..., Broker]) -> None:
    small = replace(PROFILES["rabbitmq-4.2"], max_message_size=3)
    channel = make_broker(profile=small).connect().channel()
    with pytest.raises(PreconditionFailed, match="message size 4 is larger"):
        channel.publish("", "q", b"1234")


def test_vhosts_are_isolated(broker: Broker) -> None:
    broker.add_vhost("other")
    broker.connect().channel().declare_queue("q")
    with pytest.raises(NotFound):
        broker.connect("other").channel().declare_queue("q", passive=True)


def test_adding_an_existing_vhost_keeps_its_contents(broker: Broker) -> None:
    broker.add_vhost("other")
    channel = broker.connect("other").channel()
    channel.declare_queue("q")
    broker.add_vhost("other")
    assert channel.declare_queue("q", passive=True).queue == "q"


def test_deleting_a_vhost_closes_its_connections_and_drops_its_contents(
    broker: Broker, clock: ManualClock
) -> None:
    broker.add_vhost("other")
    connection = broker.connect("other")
    channel = connection.channel()
    channel.declare_queue("q", arguments={"x-message-ttl": 1000})
    channel.publish("", "q", b"")
    channel.declare_exchange("late", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    broker.delete_vhost("other")
    assert connection.closed
    assert broker._next_deadline() is None
    clock.advance("1m")
    with pytest.raises(NotAllowed, match="vhost other not found"):
        broker.connect("other")


@pytest.mark.parametrize("name", ["set_limits", "set_permissions", "set_policy", "delete_policy"])
def test_an_unknown_virtual_host_is_named(broker: Broker, name: str) -> None:
    broker.add_user("ann")
    arguments: dict[str, tuple[object, ...]] = {
        "set_permissions": ("ann",),
        "set_policy": ("p", ".*", {}),
        "delete_policy": ("p",),
    }
    with pytest.raises(KeyError, match="no vhost 'nowhere'"):
        getattr(broker, name)(*arguments.get(name, ()), vhost="nowhere")
    with pytest.raises(KeyError, match="no vhost 'nowhere'"):
        broker.delete_vhost("nowhere")


def test_user_permissions_are_enforced(broker: Broker) -> None:
    broker.add_user("ann")
    topics = [TopicPermissions("amq.topic", "^ann", ".*")]
    broker.set_permissions("ann", configure="^ann", write=".*", read=".*", topics=topics)
    channel = broker.connect(user="ann").channel()
    channel.declare_queue("ann.q")
    channel.publish("amq.topic", "ann.1", b"")
    with pytest.raises(AccessRefused):
        channel.publish("amq.topic", "bob.1", b"")
    with pytest.raises(AccessRefused, match="configure access to queue 'q'"):
        channel.declare_queue("q")
    with pytest.raises(NotAllowed, match="refused for user 'guest'"):
        broker.connect()


def test_permissions_for_an_unknown_user_are_rejected(broker: Broker) -> None:
    with pytest.raises(KeyError, match="no user 'ann'"):
        broker.set_permissions("ann")


def test_policy_applies_immediately_and_until_it_is_deleted(
    broker: Broker, clock: ManualClock
) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("q")
    broker.set_policy("short", "^q$", {"max-length": 1})
    broker.set_policy("shorter", "^q$", {"message-ttl": 1000}, operator=True)
    for body in (b"1", b"2"):
        channel.publish("", "q", body)
    assert channel.declare_queue("q", passive=True).message_count == 1
    clock.advance("1s")
    assert channel.declare_queue("q", passive=True).message_count == 0
    assert broker.delete_policy("short")
    assert broker.delete_policy("shorter", operator=True)
    assert not broker.delete_policy("short")
    for body in (b"1", b"2"):
        channel.publish("", "q", body)
    clock.advance("1h")
    assert channel.declare_queue("q", passive=True).message_count == 2


def test_shared_clock_runs_the_timers_of_all_brokers_chronologically(
    make_broker: Callable[..., Broker], clock: ManualClock
) -> None:
    brokers = [make_broker() for _ in range(2)]
    gone: list[tuple[int, int]] = []

    def note(number: int, now: int) -> None:
        gone.append((now, number))

    for number, broker in enumerate(brokers):
        for delay in (1 + number, 3 + number):
            timer = broker.timers.new(partial(note, number))
            timer.set(clock.now() + delay)
    start = clock.now()
    clock.advance("10ms")
    assert gone == [(start + 1, 0), (start + 2, 1), (start + 3, 0), (start + 4, 1)]


def test_closed_broker_rejects_connections_and_detaches_from_its_clock(clock: ManualClock) -> None:
    with Broker(clock=clock) as broker:
        connection = broker.connect()
        channel = connection.channel()
        channel.declare_queue("q", arguments={"x-message-ttl": 1000})
        channel.publish("", "q", b"")
    assert broker.closed
    assert connection.closed
    clock.advance("1m")
    broker.close()
    with pytest.raises(ConnectionForced, match="the broker is closed"):
        broker.connect()
    with pytest.raises(ConnectionForced, match="the broker is closed"):
        broker.add_vhost("other")
