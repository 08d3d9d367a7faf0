from __future__ import annotations

import time
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection
from minibroker_client.remote.driver import Outgoing, QueueInfo, QueueMissing

from .conftest import bodies_of, message, put

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox

WAIT = 60.0


def test_a_requeued_message_is_redelivered_immediately(driver: ServiceBusDriver) -> None:
    put(driver, b"1", b"2")
    start_time = time.monotonic()
    driver.nack(driver.lease([("q", 1)], WAIT))
    [again] = driver.lease([("q", 1)], WAIT)
    assert (again.message.body, again.deliveries) == (b"1", 1)
    assert time.monotonic() - start_time < WAIT


def test_reject_and_expiration_work_unlike_in_kombu(sandbox: Sandbox) -> None:
    host, port, prefix = sandbox.server.host, sandbox.server.port, sandbox.prefix
    url = f"azureservicebus://test:test@{host}:{port}/?UseDevelopmentEmulator=true"
    with Connection(url, transport_options={"prefix": prefix, "lease": 2}) as connection:
        queue = connection.SimpleQueue("q")
        queue.put("rejected")
        found = queue.get(timeout=WAIT)
        start_time = time.monotonic()
        found.reject(requeue=False)
        queue.put("late", expiration=0.001)
        queue.put("last", expiration=60)
        last = queue.get(timeout=WAIT)
        assert last.payload == "last"
        last.ack()
        assert time.monotonic() - start_time < WAIT
        queue.close()
    assert sandbox.sdk_receiver().peek_messages(10) == []


def test_a_message_requeued_with_a_delay_is_redelivered_later_and_keeps_its_count(
    driver: ServiceBusDriver,
) -> None:
    put(driver, b"1")
    driver.nack(driver.lease([("q", 1)], WAIT))
    leases = driver.lease([("q", 1)], WAIT)
    expires = int(time.time() * 1000) + 60_000
    start_time = time.monotonic()
    driver.nack([leases[0]._replace(expires=expires)], 300)
    [again] = driver.lease([("q", 1)], WAIT)
    assert time.monotonic() - start_time > 0.25
    assert (again.message.body, again.deliveries, again.expires) == (b"1", 2, expires)


def test_a_message_requeued_with_a_delay_is_not_counted_as_ready(driver: ServiceBusDriver) -> None:
    put(driver, b"1")
    driver.nack(driver.lease([("q", 1)], WAIT), 3_600_000)
    assert driver.size("q") == 0


def test_a_message_that_cannot_be_rescheduled_is_requeued_immediately(
    driver: ServiceBusDriver,
) -> None:
    put(driver, b"1")
    [leased] = driver.lease([("q", 1)], WAIT)
    driver.nack([leased._replace(message=message(b"x" * 300_000))], 60_000)
    [again] = driver.lease([("q", 1)], WAIT)
    assert again.message.body == b"1"


def test_size_counts_and_purge_deletes_the_ready_messages(driver: ServiceBusDriver) -> None:
    put(driver, b"1", b"2", b"3")
    put(driver, b"later", delay=60_000)
    leases = driver.lease([("q", 1)], WAIT)
    assert driver.size("q") == 2
    assert driver.purge("q") == 2
    assert driver.size("q") == 0
    assert driver.ack(leases) == []
    assert driver.size("q") == 0


def test_a_message_over_max_delivery_count_moves_to_the_services_dead_letter_queue(
    dedicated_sandbox: Callable[..., Sandbox],
) -> None:
    sandbox = dedicated_sandbox(max_deliveries=2)
    driver = sandbox.driver()
    put(driver, b"1")
    for _ in range(2):
        driver.nack(driver.lease([("q", 1)], WAIT))
    assert driver.lease([("q", 1)], 0) == []
    [dead] = sandbox.sdk_receiver(sub_queue="deadletter").receive_messages(1, max_wait_time=WAIT)
    assert dead.dead_letter_reason == "MaxDeliveryCountExceeded"


def test_a_missing_queue_is_reported_under_its_real_name(
    dedicated_sandbox: Callable[..., Sandbox], caplog: pytest.LogCaptureFixture
) -> None:
    driver = dedicated_sandbox(queues=["p-q"]).driver(create=False, prefix="p")
    going = [Outgoing(queue, message()) for queue in ("nowhere", "q", "nowhere")]
    refused = driver.put(going).refused
    assert [each.place for each in refused] == [0, 2]
    assert "'p-nowhere' does not exist" in refused[0].reason
    leases = driver.lease([("nowhere", 1), ("q", 1)], WAIT)
    assert [each.queue for each in leases] == ["q"]
    assert driver.lease([("nowhere", 1)], 0) == []
    assert caplog.text.count("'p-nowhere' does not exist") == 1
    for call in (driver.size, driver.purge, lambda queue: driver.lease_expired(queue, 1, 0)):
        with pytest.raises(QueueMissing, match="'p-nowhere' does not exist"):
            call("nowhere")
    driver.delete("nowhere")


def test_without_create_declarations_are_local_to_the_process(sandbox: Sandbox) -> None:
    first, second = sandbox.driver(create=False), sandbox.driver(create=False)
    assert first.topology.add("k", "1") == "1"
    assert second.topology.add("k", "2") == "1"
    assert second.topology.load() == {"k": "1"}
    assert second.topology.version() == first.topology.version()
    second.topology.remove(["k"])
    assert first.topology.load() == {}
    assert sandbox.sdk_receiver("minibroker-facts").peek_messages(1) == []


def test_a_queue_is_deleted_with_its_messages(driver: ServiceBusDriver) -> None:
    driver.declare(QueueInfo("q", {}))
    put(driver, b"1", b"2")
    driver.delete("q")
    driver.declare(QueueInfo("q", {}))
    put(driver, b"3")
    assert bodies_of(driver.lease([("q", 10)], WAIT)) == [b"3"]


def test_a_shorter_queue_lock_overrides_the_lease_option(
    dedicated_sandbox: Callable[..., Sandbox],
) -> None:
    driver = dedicated_sandbox(lock=8).driver(lease=60)
    put(driver, b"1")
    driver.lease([("q", 1)], WAIT)
    assert 7 < driver.lease_seconds <= 8


def test_a_lease_outside_the_services_range_is_rejected(sandbox: Sandbox) -> None:
    for lease in (0, 301):
        with pytest.raises(ValueError, match="lease"):
            sandbox.driver(lease=lease)
