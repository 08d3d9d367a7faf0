"""The expiry sweep and the `if_empty` check, which must not count as deliveries."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.remote.driver import QueueInfo

from ....support.waiting import wait_until
from .conftest import bodies_of, put

if TYPE_CHECKING:
    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox

NOW = 1_000
WAIT = 5.0


@pytest.fixture
def driver(sandbox: Sandbox) -> ServiceBusDriver:
    driver = sandbox.driver()
    driver.register_queue(QueueInfo("q", {"x-dead-letter-exchange": ""}))
    return driver


def remaining(driver: ServiceBusDriver) -> list[tuple[bytes, int]]:
    return [(each.message.body, each.deliveries) for each in driver.lease([("q", 9)], 0)]


def test_only_the_expired_head_is_leased(driver: ServiceBusDriver) -> None:
    assert driver.lease_expired("q", 9, NOW) == ([], None)
    put(driver, b"1", b"2", b"3", expires=NOW)
    put(driver, b"4", expires=NOW + 1)
    put(driver, b"5", expires=NOW)
    assert driver.lease_expired("q", 9, NOW - 1) == ([], NOW)
    assert bodies_of(driver.lease_expired("q", 2, NOW).leased) == [b"1", b"2"]
    leased, next_expiry = driver.lease_expired("q", 9, NOW)
    assert (bodies_of(leased), next_expiry) == ([b"3"], NOW + 1)
    assert remaining(driver) == [(b"4", 0), (b"5", 0)]


def test_a_sweep_that_loses_the_race_does_not_count_as_a_delivery(
    driver: ServiceBusDriver, sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    put(driver, b"1", expires=NOW)
    put(driver, b"2", expires=NOW + 1)
    other, receiver = sandbox.driver(), driver.namespace.receiver("q")
    peek = receiver.peek

    def peek_then_lose(*arguments: int) -> list[Any]:
        found = peek(*arguments)
        other.ack(other.lease_expired("q", 9, NOW).leased)
        return found

    monkeypatch.setattr(receiver, "peek", peek_then_lose)
    assert driver.lease_expired("q", 9, NOW) == ([], NOW + 1)
    assert remaining(driver) == [(b"2", 0)]


@pytest.mark.parametrize("limit", [1, 9])
def test_scheduled_messages_do_not_hide_expired_ones(driver: ServiceBusDriver, limit: int) -> None:
    put(driver, b"later", b"later", delay=60_000, expires=NOW + 1)
    put(driver, b"1", expires=NOW)
    assert bodies_of(driver.lease_expired("q", limit, NOW).leased) == [b"1"]


def test_a_queue_with_a_ready_or_requeued_message_is_not_empty(driver: ServiceBusDriver) -> None:
    put(driver, b"later", delay=60_000)
    assert driver.is_empty("q")
    put(driver, b"1")
    assert not driver.is_empty("q")
    [leased] = driver.lease([("q", 1)], WAIT)
    assert leased.deliveries == 0
    assert driver.is_empty("q")
    driver.nack([leased])
    assert not driver.is_empty("q")


def test_a_queue_with_an_expired_lease_is_not_empty(
    driver: ServiceBusDriver, sandbox: Sandbox
) -> None:
    sandbox.management().create_queue(sandbox.name("q"), lock_duration=timedelta(milliseconds=1))
    put(driver, b"1")
    driver.lease([("q", 1)], WAIT)
    wait_until(lambda: driver.namespace.receiver("q").peek(1, 1)[0].delivery_count, timeout=WAIT)
    assert not driver.is_empty("q")
