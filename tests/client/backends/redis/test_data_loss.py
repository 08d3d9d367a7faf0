"""A client detects that Redis has lost declarations, and survives the loss of a queue's keys."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection, Queue
from minibroker_client.backends.core.topology import entity_key
from minibroker_client.backends.redis import RedisDriver
from minibroker_client.backends.redis.topology_hash import MAX_CHANGES
from minibroker_client.remote.driver import DriverError

from ....support.servers.backends import RedisServer
from ....support.servers.shared import shared_server
from ..drivers import bodies, declare, driver_factory, outgoing, put
from ..namespaces import address_of
from .admin import delete_queue, erase
from .conftest import lease, limited_user

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver

CALLS: dict[str, Callable[[RedisDriver], object]] = {
    "put": lambda driver: driver.put([outgoing()]),
    "put a batch": lambda driver: driver.put([outgoing(), outgoing()]),
    "lease": lease,
    "sweep": lambda driver: driver.lease_expired("q", 1, 1),
    "version": lambda driver: driver.topology.version(),
    "add": lambda driver: driver.topology.add(entity_key("q", "new"), "{}"),
}
NAMES = itertools.count()


def change(driver: RedisDriver, count: int = 1) -> list[str]:
    """Add `count` topology entries, and return their keys."""
    keys = [entity_key("q", f"n{next(NAMES)}") for _ in range(count)]
    for key in keys:
        driver.topology.add(key, "{}")
    return keys


def snapshot(driver: RedisDriver, address: Address) -> Callable[[], None]:
    """Return a function that rolls the keys back to their current state, without a disconnect."""
    client = driver.client
    saved = {key: client.dump(key) for key in client.keys(f"{address.options['prefix']}:*")}

    def restore() -> None:
        erase(address)
        for key, value in saved.items():
            client.restore(key, 0, value)

    return restore


def assert_all_calls_fail(driver: RedisDriver) -> None:
    for call in CALLS.values():
        with pytest.raises(DriverError, match="lost declarations"):
            call(driver)


@pytest.mark.parametrize("later_changes", [0, 1, 2, 3])
@pytest.mark.parametrize("author", ["itself", "another"])
def test_a_rollback_is_detected_wherever_the_counter_is_now(
    with_queue: OpenDriver, address: Address, author: str, later_changes: int
) -> None:
    driver = with_queue()
    change(driver)
    restore = snapshot(driver, address)
    change(driver if author == "itself" else with_queue(), 2)
    put(driver, b"lost")
    restore()
    other = with_queue()
    change(other, later_changes)
    put(other, b"new")
    assert_all_calls_fail(driver)
    first = lease(other)[0]
    assert (first.message.body, first.deliveries) == (b"new", 0)


@pytest.mark.parametrize("later_changes", [0, 1, MAX_CHANGES + 1])
def test_a_flush_is_detected(with_queue: OpenDriver, address: Address, later_changes: int) -> None:
    driver = with_queue()
    change(driver)
    erase(address)
    change(with_queue(), later_changes)
    assert_all_calls_fail(driver)


@pytest.mark.parametrize("later_changes", [0, 1])
def test_the_loss_of_only_the_entries_is_detected(
    open_driver: OpenDriver, later_changes: int
) -> None:
    driver = open_driver()
    change(driver, 2)
    driver.client.delete(f"{driver.prefix}:facts")
    change(open_driver(), later_changes)
    with pytest.raises(DriverError, match="lost declarations"):
        driver.topology.version()


@pytest.mark.parametrize("rules", ["~*", "~* -xrange", "~* -info -hlen -hmget"])
@pytest.mark.parametrize("later_changes", [0, MAX_CHANGES + 1])
def test_another_clients_deletions_are_not_a_loss(
    open_driver: OpenDriver, address: Address, rules: str, later_changes: int
) -> None:
    other = open_driver()
    with limited_user(other, address, rules) as limited:
        drivers = [limited() for _ in CALLS]
        for driver in drivers:
            declare(driver)
            keys = change(driver)
            other.topology.remove(keys)
        change(other, later_changes)
        for driver, call in zip(drivers, CALLS.values(), strict=True):
            call(driver)
            assert driver.topology.load() == other.topology.load()


class SnapshotRedis(RedisServer):
    """Redis that persists only on request, so that a restart returns to the last snapshot."""

    def _command(self) -> Sequence[str | Path]:
        return [*super()._command(), "--appendonly", "no"]


@pytest.fixture(scope="module")
def server(
    third_party_server: None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RedisServer]:
    with SnapshotRedis(tmp_path_factory.mktemp("snapshots")) as server:
        yield server


@pytest.mark.parametrize("is_intact", [True, False])
@pytest.mark.parametrize(
    ("rules", "later_changes"), [("~*", 1), ("~*", MAX_CHANGES + 2), ("~* -xrange", 1)]
)
def test_a_restart_is_a_loss_only_from_an_older_snapshot(
    server: RedisServer, rules: str, later_changes: int, is_intact: bool
) -> None:
    address = address_of(server.url, {})
    with driver_factory(address, RedisDriver) as open_driver:
        admin = open_driver()
        change(admin)
        admin.client.save()
        with limited_user(admin, address, rules) as limited:
            driver = limited()
            declare(driver)
            change(driver)
            if is_intact:
                admin.client.save()
            server.restart()
            with limited_user(open_driver(), address, rules):  # users are not in the snapshot
                change(open_driver(), later_changes)
                if is_intact:
                    put(driver, b"stored")
                else:
                    with pytest.raises(DriverError, match="lost declarations"):
                        put(driver, b"unroutable")


def test_a_retrying_publisher_redeclares_after_a_flush(
    open_driver: OpenDriver, address: Address
) -> None:
    queue = Queue("q")
    with Connection(
        shared_server("redis").url, transport_options=dict(address.options)
    ) as connection:
        producer = connection.Producer()
        producer.publish("lost", routing_key="q", declare=[queue])
        erase(address)
        for body in "ab":
            producer.publish(body, routing_key="q", declare=[queue], retry=True)
    reader = open_driver()
    declare(reader)
    assert bodies(lease(reader)) == [b"a", b"b"]


@pytest.mark.parametrize("first", ["put", "lease"])
def test_a_missing_stream_is_recreated_with_a_warning(
    open_driver: OpenDriver, address: Address, first: str, caplog: pytest.LogCaptureFixture
) -> None:
    driver = open_driver()
    declare(driver)
    driver.topology.add(entity_key("q", "q"), "{}")
    delete_queue(address, "q")
    CALLS[first](driver)
    assert "queue 'q' is declared, but its stream is missing" in caplog.text
    put(driver, b"1", b"2")
    assert bodies(lease(driver))[-2:] == [b"1", b"2"]


def test_a_lease_from_before_a_queues_keys_were_deleted_settles_no_new_message(
    with_queue: OpenDriver,
) -> None:
    driver = with_queue()
    put(driver, b"old")
    old = lease(driver)
    driver.client.delete(*driver.layouts["q"].counters, *driver.layouts["q"].keys)
    put(driver, b"new")
    new = lease(driver)
    assert driver.ack(old) == old
    assert (bodies(new), driver.ack(new)) == ([b"new"], [])
