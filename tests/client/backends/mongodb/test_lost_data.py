"""A database that is dropped or restored from a backup while clients are connected."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import exceptions
from minibroker_client.backends.core.topology import entity_key
from minibroker_client.backends.mongodb import change_history, transport
from minibroker_client.remote.driver import DriverError

from ...transport.clients import TransportClient
from ..drivers import declare

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.backends.mongodb import MongoDriver
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver


LOST = "dropped or restored from a backup"
MAX_STAMPS = 4


@pytest.fixture(autouse=True)
def short_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_history, "MAX_STAMPS", MAX_STAMPS)


def topology_collection(driver: MongoDriver) -> Any:
    return driver._topology_collection._collection


def back_up(driver: MongoDriver) -> Callable[[], None]:
    """Copy the topology, and return a function that restores the copy."""
    collection = topology_collection(driver)
    documents = list(collection.find())

    def restore() -> None:
        collection.delete_many({})
        if documents:
            collection.insert_many(documents)

    return restore


def add(driver: MongoDriver, name: str) -> None:
    driver.topology.add(entity_key("q", name), "{}")


@pytest.mark.parametrize("operation", ["version", "load", "add", "remove"])
def test_every_topology_operation_reports_a_dropped_collection(
    open_driver: OpenDriver, operation: str
) -> None:
    driver = open_driver()
    add(driver, "q")
    topology_collection(driver).drop()
    arguments = {"add": ("k", "v"), "remove": (["k"],)}.get(operation, ())
    with pytest.raises(DriverError, match=LOST):
        getattr(driver.topology, operation)(*arguments)
    open_driver().topology.version()


@pytest.mark.parametrize("in_backup", [0, 1], ids=["emptied", "restored"])
def test_a_rollback_is_detected_whatever_the_counter_has_reached_since(
    in_each_format: OpenDriver, in_backup: int
) -> None:
    writer = in_each_format()
    for number in range(in_backup):
        add(writer, f"kept{number}")
    restore = back_up(writer)
    add(writer, "lost")
    readers = [in_each_format() for _ in range(3)]
    for reader in readers:
        reader.topology.version()
    restore()
    writer = in_each_format()
    for number, reader in enumerate(readers):  # the counter is lower, the same, and higher
        with pytest.raises(DriverError, match=LOST):
            reader.topology.version()
        add(writer, f"new{number}")


def test_a_dropped_collection_is_detected_after_any_number_of_changes(
    open_driver: OpenDriver,
) -> None:
    reader, writer = open_driver(), open_driver()
    add(reader, "lost")
    reader.topology.version()
    topology_collection(writer).drop()
    for number in range(2 * MAX_STAMPS):
        add(writer, f"new{number}")
        writer.topology.version()
    with pytest.raises(DriverError, match=LOST):
        reader.topology.version()


def test_ordinary_changes_are_never_reported_as_a_loss(open_driver: OpenDriver) -> None:
    reader, writer = open_driver(), open_driver()
    for count in range(1, MAX_STAMPS + 2):
        for number in range(count):
            add(writer, f"q{count}.{number}")
            writer.topology.version()
        assert reader.topology.version() == writer.topology.version()
    writer.topology.remove(list(writer.topology.load()))
    assert reader.topology.load() == writer.topology.load()
    assert len(topology_collection(reader).find_one("version")["stamps"]) == MAX_STAMPS


def test_a_stored_counter_without_stamps_is_continued_and_its_loss_is_detected(
    open_driver: OpenDriver,
) -> None:
    idle, reader, writer = open_driver(), open_driver(), open_driver()
    topology_collection(writer).insert_one({"_id": "version", "changes": 2})  # as 0.1.0 stores it
    assert idle.topology.version() == reader.topology.version()
    add(writer, "q")
    assert list(reader.topology.load()) == [entity_key("q", "q")]
    topology_collection(writer).drop()
    for name in "abcd":
        add(open_driver(), name)
    for driver in idle, reader:
        with pytest.raises(DriverError, match=LOST):
            driver.topology.version()


@pytest.mark.parametrize("is_detected", [False, True])
@pytest.mark.parametrize("exclusive", [False, True])
def test_messages_published_before_the_loss_is_detected_are_kept(
    address: Address, is_detected: bool, exclusive: bool
) -> None:
    publisher: Any = TransportClient(transport, address)
    with closing(publisher.connection):
        driver = publisher.connection.backend.driver
        driver.features = replace(driver.features, refresh=3600)
        publisher.channel.call(QueueDeclare("q", exclusive=exclusive))
        topology_collection(driver).drop()
        publisher.channel.publish("", "q", b"confirmed", publisher.channel.properties({}))
        if is_detected:
            with pytest.raises(exceptions.ConnectionForced, match=LOST):
                publisher.channel.call(QueueDeclare("other"))
    consumer = TransportClient(transport, address)
    with closing(consumer.connection):
        assert consumer.channel.call(QueueDeclare("q")).message_count == 1


def test_declare_recreates_the_indexes_of_a_dropped_collection(in_each_format: OpenDriver) -> None:
    driver = in_each_format()
    declare(driver)
    indexes = driver.messages.index_information()
    driver.messages.drop()
    declare(driver)
    assert driver.messages.index_information() == indexes
    assert len(indexes) > 1
