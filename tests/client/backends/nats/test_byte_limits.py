"""The byte limits of pulls, scaled down from megabytes to kilobytes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker_client.backends.nats import pulls

from ..drivers import bodies, declare, lease, outgoing, put

if TYPE_CHECKING:
    from minibroker_client.backends.nats import NatsDriver


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pulls, "MAX_PREFETCH_BYTES", 35_000)
    monkeypatch.setattr(pulls, "MAX_TOTAL_BYTES", 70_000)


def test_a_pull_ends_at_the_byte_limit(driver: NatsDriver) -> None:
    put(driver, *[b"x" * 10_000] * 5)
    assert len(lease(driver)) <= 3
    assert driver.size("q") == 2


@pytest.mark.parametrize("wait", [0, 5])
def test_a_message_above_the_byte_limit_is_delivered_alone(driver: NatsDriver, wait: float) -> None:
    put(driver, b"x" * 50_000, b"y" * 50_000)
    for body in (b"x" * 50_000, b"y" * 50_000):
        [leased] = driver.lease([("q", 9)], wait)
        assert (leased.message.body, leased.deliveries) == (body, 0)


@pytest.mark.parametrize("size", [5_000, 20_000], ids=["within a share", "above a share"])
def test_many_queues_share_one_limit_and_all_are_served(driver: NatsDriver, size: int) -> None:
    queues = [f"q{number}" for number in range(8)]
    for queue in queues:
        declare(driver, queue)
    driver.put([outgoing(b"x" * size, queue) for queue in queues * 3])
    wanted = [(queue, 9) for queue in queues]
    leased = driver.lease(wanted, 0)
    assert 0 < (24 - sum(map(driver.size, queues))) * size <= 70_000
    while len(leased) < 24:
        leased += driver.lease(wanted, 1)


def test_a_busy_queue_does_not_starve_a_queue_with_a_large_message(driver: NatsDriver) -> None:
    declare(driver, "large")
    driver.put([outgoing(b"x" * 50_000, "large"), *[outgoing()] * 200])
    received: list[bytes] = []
    while b"x" * 50_000 not in received:
        received += bodies(driver.lease([("q", 1), ("large", 1)], 1))
    assert len(received) < 200
