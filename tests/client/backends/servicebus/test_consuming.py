from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING

from minibroker_client.backends.servicebus import leasing
from minibroker_client.backends.servicebus.links import readable

from .conftest import LOCK, bodies_of, put

if TYPE_CHECKING:
    import pytest

    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox

WAIT = 60.0


def test_an_empty_queue_is_detected_immediately_and_leaves_no_credit(
    driver: ServiceBusDriver, sandbox: Sandbox
) -> None:
    start_time = time.monotonic()
    for _ in range(10):
        assert driver.lease([("q", 10), ("other", 10)], 0) == []
    assert time.monotonic() - start_time < WAIT
    put(driver, b"1")
    [found] = sandbox.sdk_receiver().receive_messages(1, max_wait_time=WAIT)
    assert b"".join(found.body) == b"1"
    assert not found.delivery_count


def test_credit_after_a_drain_equals_the_requested_amount(driver: ServiceBusDriver) -> None:
    for number in range(5):
        assert driver.lease([("q", 3)], 0) == []
        put(driver, bytes([number]), b"x")
        assert len(driver.lease([("q", 1)], 0)) == 1
        assert len(driver.lease([("q", 5)], 0)) == 1


def test_lease_blocks_until_one_of_its_queues_has_a_message(
    sandbox: Sandbox, driver: ServiceBusDriver
) -> None:
    other = sandbox.driver()
    waiting = threading.Event()

    def later() -> None:
        waiting.wait(WAIT)
        put(other, b"1", queue="b")

    timer = threading.Thread(target=later)
    timer.start()
    put(other, b"0", queue="b")
    assert len(driver.lease([("b", 1)], WAIT)) == 1
    start_time = time.monotonic()
    waiting.set()
    [leased] = driver.lease([("a", 1), ("b", 1)], WAIT)
    timer.join()
    assert leased.queue == "b"
    assert time.monotonic() - start_time < WAIT


def test_other_threads_settle_and_renew_while_lease_waits(driver: ServiceBusDriver) -> None:
    put(driver, b"1", b"2")
    first, second = driver.lease([("q", 2)], WAIT)
    results: list[object] = []

    def keeper() -> None:
        results.extend(driver.renew([first, second]) for _ in range(20))
        results.append(driver.ack([first]))
        driver.nack([second])

    thread = threading.Thread(target=keeper)
    thread.start()
    [again] = driver.lease([("q", 1)], WAIT)
    thread.join()
    assert results == [[]] * 21
    assert (again.message.body, again.deliveries) == (b"2", 1)


def test_a_lost_lock_is_reported_by_ack_and_renew_and_settles_nothing(
    driver: ServiceBusDriver, sandbox: Sandbox
) -> None:
    put(driver, b"1", b"2")
    first, second = driver.lease([("q", 2)], WAIT)
    assert driver.renew([second]) == []
    other = sandbox.driver()
    end = time.monotonic() + 3 * LOCK
    while not (again := other.lease([("q", 2)], 0.1)) and time.monotonic() < end:
        assert driver.renew([second]) == []
    assert bodies_of(again) == [b"1"]
    assert driver.renew([first, second]) == [first]
    assert driver.ack([first, second]) == [first]
    driver.nack([first])
    assert other.ack(again) == []


def test_a_second_ack_is_reported_as_a_lost_lease(driver: ServiceBusDriver) -> None:
    put(driver, b"1")
    leases = driver.lease([("q", 1)], WAIT)
    assert driver.ack(leases) == []
    assert driver.ack(leases) == leases


def test_many_messages_are_settled_in_batches(
    driver: ServiceBusDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minibroker_client.backends.servicebus.receiver.SETTLE_BATCH_SIZE", 7)
    put(driver, *(b"%d" % number for number in range(20)))
    leases = driver.lease([("q", 20)], WAIT)
    assert len(leases) == 20
    assert driver.renew(leases) == []
    assert driver.ack(leases) == []
    assert driver.size("q") == 0


def test_a_closed_receiver_counts_as_readable_so_that_its_error_surfaces(
    driver: ServiceBusDriver,
) -> None:
    receiver = driver.namespace.receiver("q")
    receiver.request(1)
    assert readable([receiver], 0.01) == []
    receiver.drain_credit()
    assert receiver.collect() == []
    receiver.close()
    assert readable([receiver], WAIT) == [receiver]


def test_an_interrupt_just_before_a_lease_ends_one_wait(driver, monkeypatch) -> None:
    waits = []

    def put_while_waiting(_receivers, seconds):
        if not waits:
            waits.append(seconds)
            put(driver, b"1")

    monkeypatch.setattr(leasing, "readable", put_while_waiting)
    driver.interrupt()
    assert driver.lease([("q", 1)], WAIT) == []
    assert bodies_of(driver.lease([("q", 1)], WAIT)) == [b"1"]
