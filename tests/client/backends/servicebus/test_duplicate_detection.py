"""Queues with RequiresDuplicateDetection, which silently drop a repeated message ID."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.core import deduplication
from minibroker_client.backends.servicebus import topology_log
from minibroker_client.remote.driver import Leased, Outgoing

from .admin import delete_queue
from .conftest import message

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox

WAIT = 5.0


def detect_duplicates(sandbox: Sandbox, queue: str = "q") -> None:
    sandbox.management().create_queue(sandbox.name(queue), requires_duplicate_detection=True)


def publish_and_lease(driver: ServiceBusDriver) -> Leased:
    driver.put([Outgoing("q", message(message_id=secrets.token_hex(8)))])
    [leased] = driver.lease([("q", 1)], WAIT)
    return leased


def requeue_with_delay(driver: ServiceBusDriver, leased: Leased) -> None:
    deduplication._leased_ids.clear()  # as after many other deliveries
    driver.nack([leased], 1)


def republish(driver: ServiceBusDriver, leased: Leased) -> None:
    driver.put([Outgoing("q", leased.message)])
    driver.ack([leased])


def dead_letter(driver: ServiceBusDriver, leased: Leased) -> None:
    deduplication._leased_ids.clear()  # as in another process
    republish(driver, leased._replace(message=leased.message.with_headers({"x-death": []})))


@pytest.mark.parametrize("can_manage", [False, True])
@pytest.mark.parametrize("retry", [requeue_with_delay, republish, dead_letter])
def test_a_retry_is_delivered_with_its_original_message_id(
    sandbox: Sandbox, retry: Callable[..., None], can_manage: bool
) -> None:
    detect_duplicates(sandbox)
    driver = sandbox.managing_driver() if can_manage else sandbox.driver()
    leased = publish_and_lease(driver)
    original = leased.message.properties.message_id
    for _ in range(2):
        retry(driver, leased)
        [leased] = driver.lease([("q", 2)], WAIT)
        assert leased.message.properties.message_id == original


def test_a_repeated_publish_is_dropped_only_if_it_has_a_message_id(sandbox: Sandbox) -> None:
    detect_duplicates(sandbox)
    driver = sandbox.driver()
    name = secrets.token_hex(8)
    for _ in range(2):
        driver.put([Outgoing("q", message(message_id=name)), Outgoing("q", message())])
    leases = driver.lease([("q", 9)], WAIT)
    assert [each.message.properties.message_id for each in leases] == [name, None, None]


def test_a_retry_keeps_its_native_id_until_the_queue_is_recreated_with_detection(
    sandbox: Sandbox,
) -> None:
    driver = sandbox.managing_driver()
    leased = publish_and_lease(driver)
    republish(driver, leased)
    [stored] = driver.namespace.receiver("q").peek(1, 9)
    assert stored.message_id == leased.message.properties.message_id
    delete_queue(sandbox.address(), "q")
    detect_duplicates(sandbox)
    republish(driver, publish_and_lease(driver))
    assert len(driver.lease([("q", 9)], 0)) == 1


def test_a_retry_survives_if_the_queues_properties_cannot_be_read(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    detect_duplicates(sandbox)
    driver = sandbox.managing_driver()

    def get_queue(_: str) -> Any:
        raise driver.namespace.azure.core.HttpResponseError("forbidden")

    monkeypatch.setattr(driver.namespace.admin, "get_queue", get_queue)
    republish(driver, publish_and_lease(driver))
    assert len(driver.lease([("q", 9)], 0)) == 1


def test_repeated_topology_and_registry_records_are_not_duplicates(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    detect_duplicates(sandbox, "minibroker-facts")
    detect_duplicates(sandbox, "minibroker-clients")
    monkeypatch.setattr(topology_log, "READ_BACK_TIMEOUT", 0)
    driver = sandbox.driver()
    for _ in range(2):
        driver.topology.remove(["k"])
        driver.topology.add("k", "1")
        driver.registry.unregister("a")
        driver.registry.register("a", "1", 60)
    for _ in range(2):
        driver.topology.compact()
    other = sandbox.driver()
    assert (other.topology.load(), other.registry.load()) == ({"k": "1"}, {"a": "1"})
