from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from minibroker_client.backends.nats.streams import bucket_name

if TYPE_CHECKING:
    from .conftest import OpenDriver, PlainClient


def test_the_first_entry_for_a_key_wins(open_driver: OpenDriver) -> None:
    one, other = open_driver().topology, open_driver().topology
    assert one.add("k", "first") == "first"
    assert other.add("k", "second") == "first"
    assert one.load() == other.load() == {"k": "first"}


def test_a_new_connection_loads_existing_entries(open_driver: OpenDriver) -> None:
    long = "é" * 3000
    open_driver().topology.add(long, "x" * 100_000)
    assert open_driver().topology.load() == {long: "x" * 100_000}


def test_a_closed_connection_leaves_no_consumer(open_driver: OpenDriver, plain_client) -> None:
    driver = open_driver()
    open_driver().close()
    stream = f"KV_{bucket_name(driver.prefix)}"
    assert len(plain_client.call(plain_client.stream.consumers_info(stream))) == 1


def test_the_version_changes_only_when_another_client_changes_entries(
    open_driver: OpenDriver,
) -> None:
    one, other = open_driver().topology, open_driver().topology
    versions = [other.version()]
    one.add("k", "v")
    versions.append(other.version())
    assert other.load() == {"k": "v"}
    one.remove(["k", "not there"])
    versions.append(other.version())
    assert other.load() == {}
    assert len(set(versions)) == 3
    assert other.version() == versions[-1]


def test_put_returns_the_version(open_driver: OpenDriver) -> None:
    driver = open_driver()
    driver.topology.add("k", "v")
    assert driver.put([]).version == driver.topology.version()


def test_a_removed_entry_can_be_added_again(open_driver: OpenDriver) -> None:
    one, other = open_driver().topology, open_driver().topology
    one.add("k", "v")
    other.version()
    other.remove(["k"])
    other.remove([])
    assert one.add("k", "w") == "w"
    other.version()
    assert other.load() == {"k": "w"}


def test_a_value_that_is_not_a_topology_entry_is_ignored(
    open_driver: OpenDriver, plain_client: PlainClient, address: Any
) -> None:
    driver = open_driver()
    before = driver.topology.version()
    bucket = bucket_name(address.options["prefix"])
    plain_client.publish(f"$KV.{bucket}.strange", b"text")
    plain_client.publish(f"$KV.{bucket}.stranger", json.dumps(["k", "v"]).encode())
    assert driver.topology.version() != before
    assert driver.topology.load() == {"k": "v"}
