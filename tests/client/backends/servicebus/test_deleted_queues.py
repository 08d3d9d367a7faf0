"""Queues and topology records that an operator deletes while clients are connected."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.servicebus import leasing, links
from minibroker_client.remote.driver import DriverError, Outgoing, QueueInfo, QueueMissing

from .admin import delete_queue
from .conftest import bodies_of, message, put

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox

WAIT = 5.0
LOG = "minibroker-facts"
CALLS: dict[str, Callable[[ServiceBusDriver], Any]] = {
    "put": lambda driver: put(driver, b"1"),
    "lease": lambda driver: driver.lease([("q", 1)], 0),
    "version": lambda driver: driver.topology.version(),
}


def test_a_deleted_queue_rejects_messages_until_any_client_declares_it(
    dedicated_sandbox: Callable[..., Sandbox],
) -> None:
    sandbox = dedicated_sandbox(queues=["other"])
    driver, other = sandbox.managing_driver(create=False), sandbox.managing_driver(create=False)
    driver.declare(QueueInfo("q", {}))
    put(driver, b"1")
    held = driver.lease([("q", 1)], WAIT)
    delete_queue(sandbox.address(), "q")
    assert len(driver.put([Outgoing("q", message())]).refused) == 1
    assert driver.lease([("q", 1)], 0) == []
    with pytest.raises(QueueMissing):
        driver.is_empty("q")
    driver.ack(held)
    for declaring in (driver, other):
        declaring.declare(QueueInfo("q", {}))
        put(driver, b"2")
        assert driver.size("q") == 1
        leases = driver.lease([("q", 1)], WAIT)
        assert (bodies_of(leases), driver.ack(leases)) == ([b"2"], [])
        delete_queue(sandbox.address(), "q")


def test_a_waiting_consumer_survives_the_deletion_of_its_queue(
    driver: ServiceBusDriver, sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(leasing, "readable", lambda *_: delete_queue(sandbox.address(), "q"))
        assert driver.lease([("q", 1)], WAIT) == []
    put(driver, b"1")
    assert bodies_of(driver.lease([("q", 1)], WAIT)) == [b"1"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("new_records", [0, 3])
def test_a_recreated_topology_queue_ends_the_connection(
    driver: ServiceBusDriver, sandbox: Sandbox, call: str, new_records: int
) -> None:
    driver.topology.add("a", "1")
    driver.topology.add("b", "1")
    delete_queue(sandbox.address(), LOG)
    other = sandbox.driver()
    other.topology.version()
    for key in "abc"[:new_records]:
        other.topology.add(key, "1")
    with pytest.raises(DriverError, match="lost"):
        CALLS[call](driver)


def test_a_purged_topology_queue_ends_the_connection(
    driver: ServiceBusDriver, sandbox: Sandbox
) -> None:
    driver.topology.add("a", "1")
    other = sandbox.driver()
    other.purge(LOG)
    other.topology.add("b", "1")
    with pytest.raises(DriverError, match="lost"):
        driver.topology.version()


def test_a_rolled_back_topology_queue_ends_the_connection(
    driver: ServiceBusDriver, sandbox: Sandbox
) -> None:
    driver.topology.add("a", "1")
    driver.topology.compact()
    driver.topology.add("b", "1")
    receiver = sandbox.driver().namespace.receiver(LOG)
    receiver.complete(receiver.take(9)[-1:])
    with pytest.raises(DriverError, match="lost"):
        driver.topology.version()


@pytest.mark.parametrize("remaining", [{}, {"stays": "1"}])
def test_a_client_that_missed_a_removal_and_its_compaction_catches_up(
    driver: ServiceBusDriver, sandbox: Sandbox, remaining: dict[str, str]
) -> None:
    for key in [*remaining, "removed"]:
        driver.topology.add(key, "1")
    before = driver.topology.version()
    other = sandbox.driver()
    other.topology.remove(["removed"])
    for _ in range(3):
        other.topology.compact()
    assert driver.topology.version() != before
    assert driver.topology.load() == remaining


def test_reopening_an_idle_topology_link_is_not_a_loss(driver: ServiceBusDriver) -> None:
    driver.topology.add("a", "1")
    before = driver.topology.version()
    driver.namespace.receiver(LOG).last_used -= 2 * links.IDLE_TIMEOUT
    assert driver.topology.version() == before
