"""The registry of live clients."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .admin import collection_names

if TYPE_CHECKING:
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver

ONE, OTHER = "a" * 16, "b" * 16


def test_records_are_shared_replaced_and_removed_without_changing_the_topology(
    in_each_format: OpenDriver,
) -> None:
    one, other = in_each_format(), in_each_format()
    version = other.topology.version()
    one.registry.register(ONE, "first", 60)
    one.registry.register(ONE, "second", 60)
    other.registry.register(OTHER, "", 60)
    assert other.registry.load() == {ONE: "second", OTHER: ""}
    assert (other.topology.version(), other.topology.load()) == (version, {})
    for _ in range(2):
        one.registry.unregister(ONE)
    assert other.registry.load() == {OTHER: ""}


def test_a_record_expires_after_its_holders_lifetime(open_driver: OpenDriver) -> None:
    holder, reader = open_driver(), open_driver(lease=1)
    holder.registry.register(ONE, "", 60)
    holder.registry.register(OTHER, "", 600)
    reader.clock.offset_ms += 61_000  # the server's clock advances
    assert reader.registry.load() == {OTHER: ""}


def test_a_new_client_deletes_the_expired_records(open_driver: OpenDriver) -> None:
    dead, new = open_driver(), open_driver()
    dead.registry.register(ONE, "", 60)
    new.clock.offset_ms += 61_000
    new.registry.register(OTHER, "", 60)
    assert dead.registry.load() == {OTHER: ""}  # by its clock, its own record has not expired


def test_the_collection_is_not_created_before_a_client_registers(
    open_driver: OpenDriver, address: Address
) -> None:
    driver = open_driver()
    assert driver.registry.load() == {}
    driver.registry.unregister(ONE)
    assert collection_names(driver.messages.database, address) == []
