"""Requests that the service rejects because the namespace has no credits left."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from minibroker_client.backends.servicebus import links
from minibroker_client.remote.driver import DriverError, QueueInfo

from .conftest import bodies_of, put

if TYPE_CHECKING:
    from collections.abc import Callable

    from .conftest import Sandbox

WAIT = 5.0
OPERATIONS = [
    "manage", "put-token", "attach", "send", "peek-message", "receive", "renew-lock", "settle",
    "update-disposition",
]  # fmt: skip


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Record the pauses between retries, instead of sleeping."""
    pauses: list[float] = []
    clock = SimpleNamespace(monotonic=time.monotonic, sleep=pauses.append)
    monkeypatch.setattr(links, "time", clock)
    return pauses


def test_every_throttled_request_is_repeated(sandbox: Sandbox, pauses: list[float]) -> None:
    driver, name = sandbox.managing_driver(create=False), sandbox.name("q")
    for operation in OPERATIONS:
        sandbox.server.throttle(operation, name)
    driver.declare(QueueInfo("q", {}))
    put(driver, b"1")
    assert not driver.is_empty("q")
    leases = driver.lease([("q", 2)], WAIT)
    assert bodies_of(leases) == [b"1"]
    assert (driver.renew(leases), driver.ack(leases)) == ([], [])
    assert (driver.size("q"), driver.is_empty("q")) == (0, True)
    assert sandbox.server.requests(name).keys() >= set(OPERATIONS)
    assert len(pauses) == 6


def test_a_throttled_requeue_is_repeated(sandbox: Sandbox) -> None:
    driver = sandbox.driver(create=False)
    put(driver, b"1", b"2")
    sandbox.server.throttle("settle", sandbox.name("q"))
    driver.nack(driver.lease([("q", 2)], WAIT))
    assert [each.deliveries for each in driver.lease([("q", 2)], 0)] == [1, 1]


def test_retries_are_limited(sandbox: Sandbox, pauses: list[float]) -> None:
    sandbox.server.throttle("send", sandbox.name("q"), times=4)
    with pytest.raises(DriverError, match="throttled"):
        put(sandbox.driver(create=False), b"1")
    assert pauses == [2, 4, 8]


@pytest.mark.full
def test_a_purge_outlasts_the_namespaces_credits(dedicated_sandbox: Callable[..., Sandbox]) -> None:
    driver = dedicated_sandbox(lock=60, options=["--credits=50"]).driver(create=False)
    for _ in range(3):
        put(driver, *[b"1"] * 40)
    assert driver.purge("q") == 120
