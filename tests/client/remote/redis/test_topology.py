from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete
from minibroker_client.remote.topology import entity_key

from ..drivers import declare, outgoing
from ..places import one_place
from ..topology_contract import TopologyContract
from .conftest import limited_user

if TYPE_CHECKING:
    from pathlib import Path

    from minibroker_client.transport.base import Address

    from .conftest import Opened


class TestTopologyInRedis(TopologyContract):
    """The topology contract, on Redis."""


def test_put_returns_the_same_version(opened: Opened) -> None:
    one, other = opened(), opened()
    declare(one)
    assert one.put([outgoing()]).version == one.topology.version()
    other.topology.add("k", "v")
    assert one.put([outgoing(), outgoing()]).version == one.topology.version() != b""


def test_different_prefixes_are_isolated(opened: Opened) -> None:
    one = opened()
    other = opened(prefix=f"{one.prefix}:more")
    one.topology.add("k", "v")
    assert other.topology.load() == {}


def test_only_changed_entries_are_reloaded(opened: Opened) -> None:
    one, other = opened(), opened()
    for key in "abc":
        one.topology.add(key, "old")
    other.topology.load()
    one.client.hset(f"{one.prefix}:facts", "a", "not read")
    one.topology.remove(["b", "c"])
    one.topology.add("c", "new é")
    other.topology.add("d", "")
    assert other.topology.load() == other.topology.load() == {"a": "old", "c": "new é", "d": ""}


@pytest.mark.parametrize("later", [0, 1])
def test_a_change_by_an_older_client_without_a_change_record_is_loaded(
    opened: Opened, later: int
) -> None:
    one, other = opened(), opened()
    one.topology.add("a", "")
    other.topology.load()
    one.client.hset(f"{one.prefix}:facts", "b", "")
    one.client.incr(f"{one.prefix}:version")
    for _ in range(later):
        one.topology.add("c", "")
    assert sorted(other.topology.load()) == ["a", "b", "c"][: 2 + later]


def test_more_changes_than_the_stream_retains_are_loaded(opened: Opened) -> None:
    one, other = opened(), opened()
    one.topology.add("first", "")
    other.topology.load()
    for number in range(150):
        one.topology.add(str(number), "")
    assert len(other.topology.load()) == 151
    assert one.client.xlen(f"{one.prefix}:changes") == 100


@pytest.mark.parametrize("rules", ["~{0}:facts ~{0}:version", "~* -xrange -xadd", "~* -hmget"])
def test_a_user_without_access_to_the_change_stream_still_works(
    opened: Opened, address: Address, rules: str
) -> None:
    one = opened()
    with limited_user(one, address, rules) as limited:
        facts = limited().topology
        for key in "ab":
            one.topology.add(key, "")
            assert facts.load() == one.topology.load()
        facts.add("c", "")
        facts.remove(["a"])
        assert facts.load() == one.topology.load() == {"b": "", "c": ""}


@pytest.mark.usefixtures("other_programs")
@pytest.mark.parametrize("before", [{}, {"x-max-priority": 2}])
@pytest.mark.parametrize("after", [{"x-message-ttl": 600_000}, {"x-max-priority": 5}])
def test_a_queue_recreated_by_another_client_gets_a_message_once_in_any_layout(
    tmp_path: Path, before: dict[str, Any], after: dict[str, Any]
) -> None:
    with one_place("redis", tmp_path) as opened:
        side, other = opened(), opened()
        side.channel.call(QueueDeclare("q", arguments=before))
        other.channel.call(QueueDelete("q"))
        other.channel.call(QueueDeclare("q", arguments=after))
        side.publish("q", b"1")
        assert other.channel.call(QueueDeclare("q", passive=True)).message_count == 1


def test_messages_put_into_a_queue_deleted_by_another_client_are_removed(
    tmp_path: Path, layout: str, other_programs: None
) -> None:
    method = QueueDeclare("q", arguments={"x-redis-layout": layout})
    with one_place("redis", tmp_path) as opened:
        side, other = opened(), opened()
        side.channel.call(method)
        other.channel.call(QueueDelete("q"))
        side.publish("q", b"late")
        assert other.channel.call(method).message_count == 0


def test_a_consumer_leaves_no_stream_for_a_queue_that_another_client_deleted(
    opened: Opened,
) -> None:
    one, other = opened(), opened()
    for each in (one, other):
        declare(each)
    other.delete("q")
    assert one.lease([("q", 1)], 0) == []
    one.forget("q")
    assert one.client.keys(f"{one.prefix}:{{q}}*") == []


def test_forget_drops_local_state_and_keeps_the_stored_messages(opened: Opened) -> None:
    one, other = opened(), opened()
    for each in (one, other):
        declare(each)
    other.topology.add(entity_key("q", "q"), "{}")  # it is declared again
    one.put([outgoing(), outgoing()])
    held = one.lease([("q", 1)], 0)
    one.forget("q")
    assert (one.layouts, one.lease([("q", 1)], 0), one.ack(held)) == ({}, [], [])
    assert other.size("q") == 1
