from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete
from minibroker_client.backends.core.topology import entity_key

from ..drivers import declare, outgoing
from ..namespaces import clients_in_namespace
from ..topology_contract import TopologyContract
from .conftest import limited_user

if TYPE_CHECKING:
    from pathlib import Path

    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver


class TestTopologyInRedis(TopologyContract):
    """The topology contract, on Redis."""


def test_put_returns_the_same_version(open_driver: OpenDriver) -> None:
    one, other = open_driver(), open_driver()
    declare(one)
    assert one.put([outgoing()]).version == one.topology.version()
    other.topology.add("k", "v")
    assert one.put([outgoing(), outgoing()]).version == one.topology.version() != b""


def test_different_prefixes_are_isolated(open_driver: OpenDriver) -> None:
    one = open_driver()
    other = open_driver(prefix=f"{one.prefix}:more")
    one.topology.add("k", "v")
    assert other.topology.load() == {}


def test_only_changed_entries_are_reloaded(open_driver: OpenDriver) -> None:
    one, other = open_driver(), open_driver()
    for key in "abc":
        one.topology.add(key, "old")
    other.topology.load()
    one.client.hset(f"{one.prefix}:facts", "a", "not read")
    one.topology.remove(["b", "c"])
    one.topology.add("c", "new é")
    other.topology.add("d", "")
    assert other.topology.load() == other.topology.load() == {"a": "old", "c": "new é", "d": ""}


@pytest.mark.parametrize("later", [0, 1])
def test_a_change_without_a_change_record_is_loaded(open_driver: OpenDriver, later: int) -> None:
    one, other = open_driver(), open_driver()
    one.topology.add("a", "")
    other.topology.load()
    one.client.hset(f"{one.prefix}:facts", "b", "")
    one.client.incr(f"{one.prefix}:version")
    for _ in range(later):
        one.topology.add("c", "")
    assert sorted(other.topology.load()) == ["a", "b", "c"][: 2 + later]


def test_more_changes_than_the_stream_retains_are_loaded(open_driver: OpenDriver) -> None:
    one, other = open_driver(), open_driver()
    one.topology.add("first", "")
    other.topology.load()
    for number in range(150):
        one.topology.add(str(number), "")
    assert len(other.topology.load()) == 151
    assert one.client.xlen(f"{one.prefix}:changes") == 100


@pytest.mark.parametrize("rules", ["~{0}:facts ~{0}:version", "~* -xrange -xadd", "~* -hmget"])
def test_a_user_without_access_to_the_change_stream_still_works(
    open_driver: OpenDriver, address: Address, rules: str
) -> None:
    one = open_driver()
    with limited_user(one, address, rules) as limited:
        topology = limited().topology
        for key in "ab":
            one.topology.add(key, "")
            assert topology.load() == one.topology.load()
        topology.add("c", "")
        topology.remove(["a"])
        assert topology.load() == one.topology.load() == {"b": "", "c": ""}


@pytest.mark.usefixtures("third_party_server")
@pytest.mark.parametrize("before", [{}, {"x-max-priority": 2}])
@pytest.mark.parametrize("after", [{"x-message-ttl": 600_000}, {"x-max-priority": 5}])
def test_a_queue_recreated_by_another_client_gets_a_message_once_in_any_layout(
    tmp_path: Path, before: dict[str, Any], after: dict[str, Any]
) -> None:
    with clients_in_namespace("redis", tmp_path) as open_driver:
        client, other = open_driver(), open_driver()
        client.channel.call(QueueDeclare("q", arguments=before))
        other.channel.call(QueueDelete("q"))
        other.channel.call(QueueDeclare("q", arguments=after))
        client.publish("q", b"1")
        assert other.channel.call(QueueDeclare("q", passive=True)).message_count == 1


def test_messages_put_into_a_queue_deleted_by_another_client_are_removed(
    tmp_path: Path, layout: str, third_party_server: None
) -> None:
    method = QueueDeclare("q", arguments={"x-redis-layout": layout})
    with clients_in_namespace("redis", tmp_path) as open_driver:
        client, other = open_driver(), open_driver()
        client.channel.call(method)
        other.channel.call(QueueDelete("q"))
        client.publish("q", b"late")
        assert other.channel.call(method).message_count == 0


def test_a_consumer_leaves_no_stream_for_a_queue_that_another_client_deleted(
    open_driver: OpenDriver,
) -> None:
    one, other = open_driver(), open_driver()
    for each in (one, other):
        declare(each)
    other.delete("q")
    assert one.lease([("q", 1)], 0) == []
    one.forget("q")
    assert one.client.keys(f"{one.prefix}:{{q}}*") == []


def test_forget_drops_local_state_and_keeps_the_stored_messages(open_driver: OpenDriver) -> None:
    one, other = open_driver(), open_driver()
    for each in (one, other):
        declare(each)
    other.topology.add(entity_key("q", "q"), "{}")  # it is declared again
    one.put([outgoing(), outgoing()])
    held = one.lease([("q", 1)], 0)
    one.forget("q")
    assert (one.layouts, one.lease([("q", 1)], 0), one.ack(held)) == ({}, [], [])
    assert other.size("q") == 1
