"""After a kill, an in-memory broker has the same state as one with a data directory."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker import ManualClock, Properties
from minibroker.model.profile import PROFILES
from minibroker.snapshots.through_log import MemoryFiles
from minibroker.testing import TestBroker

from ...snapshots.contents import contents
from ...snapshots.steps import STEPS, Driver, Step, topology
from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from pathlib import Path

    from minibroker.model.channel import Channel

KINDS: dict[str, dict[str, Any]] = {
    "plain": {},
    "urgent": {"x-max-priority": 9},
    "short": {"x-message-ttl": 20_000},
    "unused": {"x-expires": 60_000},
    "quorum": {"x-queue-type": "quorum"},
    "stream": {"x-queue-type": "stream"},
}


def fill(broker: TestBroker) -> Channel:
    """Declare queues and exchanges of all types, with persistent, delayed and unacked messages."""
    broker.add_user("ann", password="secret")
    for vhost in ("/", "shop"):
        broker.add_vhost(vhost)
        broker.set_permissions("ann", vhost)
    broker.set_policy("limit", "^plain", {"max-length": 100})
    broker.set_limits("shop", queues=5)
    channel = broker.connect(user="ann").channel()
    for name, arguments in KINDS.items():
        channel.declare_queue(name, durable=True, arguments=arguments)
    channel.declare_queue("transient")
    channel.declare_queue("own", durable=True, exclusive=True)
    for name, durable in (("later", True), ("soon", False)):
        arguments = {"x-delayed-type": "direct"}
        channel.declare_exchange(name, "x-delayed-message", durable=durable, arguments=arguments)
        channel.bind_queue("plain", name, "plain")
        channel.bind_queue("transient", name, "plain")
    for number in range(4):
        properties = Properties(delivery_mode=1 + number % 2, priority=number, message_id="1")
        for name in (*KINDS, "transient", "own"):
            channel.publish("", name, b"%d" % number, properties)
        held = Properties(delivery_mode=1 + number % 2, headers={"x-delay": 1000 * number + 1000})
        for exchange in ("later", "soon"):
            channel.publish(exchange, "plain", b"held %d" % number, held)
    for name in ("plain", "urgent", "quorum"):
        channel.get(name)
        channel.get(name)
    return channel


def state(broker: TestBroker) -> dict[str, Any]:
    """Return all broker state that a client can observe."""
    check_invariants(broker)
    found: dict[str, Any] = {"users": [repr(each) for each in broker.users.by_name]}
    for name, vhost in broker.vhosts.items():
        found[name] = {
            "limits": vhost.limits,
            "exchanges": sorted(vhost.exchanges),
            "bindings": sorted(
                (exchange.name, binding.destination.name, binding.routing_key)
                for exchange in vhost.exchanges.values()
                if exchange.name
                for binding in exchange.bindings
            ),
            "queues": {
                queue: [(each.raw, each.redelivered) for each in broker.at(name).messages(queue)]
                for queue in sorted(vhost.queues)
            },
        }
    return found


def after_a_kill(broker: TestBroker, clock: ManualClock) -> list[dict[str, Any]]:
    """Kill a populated broker, and return its state at once and after each clock advance."""
    with broker:
        fill(broker)
        broker.kill()
        found = [state(broker)]
        broker.restart()
        for duration in ("1s", "1s", "2s", "20s", "2m"):
            clock.advance(duration)
            found.append(state(broker))
        return found


@pytest.mark.integration
def test_state_in_memory_equals_state_from_a_data_directory(tmp_path: Path) -> None:
    clocks = ManualClock(), ManualClock()
    in_memory = after_a_kill(TestBroker(clock=clocks[0], memory_limit=1 << 30), clocks[0])
    in_a_log = after_a_kill(
        TestBroker(clock=clocks[1], memory_limit=1 << 30, data=tmp_path), clocks[1]
    )
    assert in_memory == in_a_log
    first = in_memory[0]["/"]
    assert sorted(first["queues"]) == sorted(KINDS)
    assert first["queues"]["plain"] == [(b"1", True), (b"3", False)]
    assert first["queues"]["quorum"] == [(b"0", True), (b"1", True), (b"2", False), (b"3", False)]
    assert [body for body, _ in first["queues"]["stream"]] == [b"0", b"1", b"2", b"3"]
    assert first["bindings"] == [("later", "plain", "plain")]
    assert (b"held 1", False) in in_memory[2]["/"]["queues"]["plain"]
    assert "unused" not in in_memory[-1]["/"]["queues"]


@pytest.mark.parametrize("keep", [True, False])
def test_virtual_hosts_and_users_survive_regardless_of_keep(keep: bool) -> None:
    with TestBroker() as broker, TestBroker() as other:
        fill(broker)
        before = broker.save()
        broker.kill(keep)
        other.restore(broker.save())
        assert ("plain" in other.vhosts["/"].queues) is keep
        assert list(other.vhosts) == ["/", "shop"]
        assert other.vhosts["shop"].limits.queues == 5
        assert list(other.users.by_name) == ["ann"]
        other.restore(before)
        assert len(other.messages("transient")) == 4


@given(profile=st.sampled_from(sorted(PROFILES)), steps=STEPS)
@settings(max_examples=10)
def test_any_history_leaves_the_same_state_as_with_a_data_directory(
    profile: str, steps: list[Step]
) -> None:
    left = []
    for data in (None, MemoryFiles()):
        with TestBroker(profile=profile, data=data) as broker:
            driver = Driver(broker, delivery_modes=(2, 2, 2, 1))
            topology(driver)
            for step in steps:
                driver.take(step)
            broker.kill()
            check_invariants(broker)
            left.append(contents(broker))
    assert left[0] == left[1]


def test_queue_expiry_restarts_after_a_kill(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("unused", durable=True, arguments={"x-expires": 60_000})
    broker.clock.advance("50s")
    broker.restart()
    broker.clock.advance("59s")
    assert "unused" in broker.vhosts["/"].queues
    broker.clock.advance("1s")
    assert "unused" not in broker.vhosts["/"].queues


def test_journey_of_a_delayed_message_continues_after_a_kill(
    broker: TestBroker, channel: Channel
) -> None:
    arguments = {"x-delayed-type": "fanout"}
    channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    channel.bind_queue("q", "later")
    properties = Properties(message_id="7", delivery_mode=2, headers={"x-delay": 1000})
    channel.publish("later", "", b"", properties)
    broker.restart()
    broker.clock.advance("1s")
    assert broker.journey("7").what == ["published", "released", "entered"]
