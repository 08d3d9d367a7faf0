"""The registry of live clients."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .conftest import OpenDriver


def test_records_are_shared_and_do_not_change_the_topology(open_driver: OpenDriver) -> None:
    one, other = open_driver(), open_driver(lease=0.001)
    for client, value in [("a", "old"), ("a", "new"), ("b", ""), ("c", "")]:
        one.registry.register(client, value, 60)
    one.registry.unregister("c")
    assert other.registry.load() == {"a": "new", "b": ""}
    assert (other.topology.version(), other.topology.load()) == (b"", {})


def test_an_expired_record_is_deleted(open_driver: OpenDriver) -> None:
    driver = open_driver()
    driver.registry.register("a", "value", 0)
    assert driver.registry.load() == {}
    assert driver.client.keys(f"{driver.prefix}:*") == []
