"""Ready messages are found whether the service answers a drain before or after its store does."""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.core.fetch_plan import BRIEF_WAIT
from minibroker_client.backends.servicebus import readiness
from minibroker_client.backends.servicebus.receiver import _track_drained_credit
from minibroker_client.remote.driver import QueueInfo

from .conftest import bodies_of, put

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox

WAIT = 5.0
HOUR = 3_600_000
READS: dict[str, Callable[[ServiceBusDriver], int]] = {
    "get": lambda driver: len(driver.lease([("q", 1)], 0)),
    "poll": lambda driver: len(driver.lease([("q", 1)], BRIEF_WAIT)),
    "short wait": lambda driver: len(driver.lease([("q", 1)], 0.005)),
    "levels": lambda driver: len(driver.lease_levels([(["q"], 1)], 0)),
    "sweep": lambda driver: len(driver.lease_expired("q", 9, 1).leased),
    "purge": lambda driver: driver.purge("q"),
}


@pytest.fixture
def driver(sandbox: Sandbox) -> ServiceBusDriver:
    driver = sandbox.driver(create=False)
    driver.register_queue(QueueInfo("q", {"x-dead-letter-exchange": ""}))
    return driver


def requests_of(sandbox: Sandbox, action: Callable[[], Any]) -> dict[str, int]:
    before = sandbox.server.requests(sandbox.name("q"))
    action()
    after = sandbox.server.requests(sandbox.name("q"))
    counts = {name: count - before.get(name, 0) for name, count in after.items()}
    return {name: count for name, count in counts.items() if count}


@pytest.mark.parametrize("latency", [0, 0.04], ids=["store first", "drain first"])
def test_every_read_finds_a_ready_message(
    sandbox: Sandbox, driver: ServiceBusDriver, latency: float
) -> None:
    sandbox.server.set_latency(sandbox.prefix, latency)
    for name, read in READS.items():
        put(driver, b"1", expires=1)
        assert (name, read(driver)) == (name, 1)
    assert not any(read(driver) for read in READS.values())


@pytest.mark.parametrize("count", [1, 35])
def test_scheduled_and_locked_messages_do_not_hide_a_ready_one(
    sandbox: Sandbox, driver: ServiceBusDriver, count: int
) -> None:
    sandbox.server.set_latency(sandbox.prefix, 0.04)
    put(driver, *[b"locked"] * count)
    assert len(driver.lease([("q", 99)], 0)) == count
    put(driver, *[b"later"] * count, delay=HOUR)
    put(driver, b"ready")
    assert bodies_of(driver.lease([("q", 1)], 0)) == [b"ready"]


@pytest.mark.parametrize("wait", [0, WAIT])
def test_a_slower_priority_level_comes_first(
    sandbox: Sandbox, driver: ServiceBusDriver, wait: float
) -> None:
    sandbox.server.set_latency(sandbox.name("high"), 0.04)
    put(driver, b"low")
    put(driver, b"high", queue="high")
    assert bodies_of(driver.lease_levels([(["high", "q"], 1)], wait)) == [b"high"]


def test_an_empty_queue_costs_one_request(sandbox: Sandbox, driver: ServiceBusDriver) -> None:
    assert driver.lease([("q", 1)], 0) == []
    assert requests_of(sandbox, lambda: driver.lease([("q", 1)], 0)) == {"peek-message": 1}


def test_own_locks_and_scheduled_messages_are_not_waited_for(
    sandbox: Sandbox, driver: ServiceBusDriver
) -> None:
    put(driver, *[b"locked"] * 35)
    put(driver, b"later", delay=HOUR)
    assert len(driver.lease([("q", 99)], 0)) == 35
    assert requests_of(sandbox, lambda: driver.lease([("q", 1)], 0)) == {"peek-message": 3}


def test_another_clients_lock_is_waited_for_once_until_the_message_is_requeued(
    sandbox: Sandbox, driver: ServiceBusDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = sandbox.driver(create=False)
    put(other, b"1")
    leases = other.lease([("q", 1)], WAIT)
    with monkeypatch.context() as patch:
        patch.setattr(readiness, "MAX_WAIT", 0.05)
        patch.setattr(readiness, "IGNORE_FACTOR", 1000)
        assert driver.lease([("q", 1)], 0) == []
    assert "credit" not in requests_of(sandbox, lambda: driver.lease([("q", 1)], 0))
    other.nack(leases)
    assert bodies_of(driver.lease([("q", 1)], 0)) == [b"1"]


@pytest.mark.parametrize(
    ("before", "reported", "credit"),
    [(7, 10, 0), (7, 7, 3), (7, 6, 3), (2**32 - 1, 2, 0)],
    ids=["drained", "earlier reply", "stale count", "wrapped"],
)
def test_a_drain_reply_is_recognized_without_its_flag(
    before: int, reported: int, credit: int
) -> None:
    link = SimpleNamespace(delivery_count=before, current_link_credit=3)
    _track_drained_credit(link)
    link._incoming_flow([0] * 5 + [reported, 0, None, False])
    assert link.current_link_credit == credit
