"""The expiry sweep, which must not deliver unexpired messages."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from ..drivers import bodies, declare, lease, outgoing

if TYPE_CHECKING:
    from minibroker_client.backends.nats import NatsDriver

    from .conftest import OpenDriver, PlainClient

NOW, LATER = 100, 200


def put_expiring(driver: NatsDriver, *times: int | None) -> None:
    driver.put([outgoing(b"%d" % at)._replace(expires=each) for at, each in enumerate(times)])


def deliveries(driver: NatsDriver) -> list[tuple[bytes, int]]:
    return [(each.message.body, each.deliveries) for each in lease(driver)]


def test_only_the_expired_messages_at_the_head_are_leased(driver: NatsDriver) -> None:
    put_expiring(driver, 1, 2, NOW, LATER, 3)
    assert bodies(driver.lease_expired("q", 2, NOW).leased) == [b"0", b"1"]
    assert bodies(driver.lease_expired("q", 9, NOW).leased) == [b"2"]
    assert driver.lease_expired("q", 9, NOW) == ([], LATER)
    assert deliveries(driver) == [(b"3", 0), (b"4", 0)]


def test_a_message_without_an_expiry_time_ends_the_sweep(
    driver: NatsDriver, plain_client: PlainClient
) -> None:
    declare(driver, "foreign")
    plain_client.publish(f"{driver.prefix}.foreign", b"", {"expires": "1"})
    put_expiring(driver, None, 1)
    for queue in ("q", "foreign", "missing"):
        assert driver.lease_expired(queue, 9, NOW) == ([], None)


def test_a_requeued_message_is_leased_once_it_has_expired(driver: NatsDriver) -> None:
    put_expiring(driver, LATER)
    driver.nack(lease(driver))
    assert driver.lease_expired("q", 9, NOW) == ([], LATER)
    assert [each.deliveries for each in driver.lease_expired("q", 9, LATER).leased] == [1]
    assert driver.lease_expired("q", 9, LATER) == ([], None)


def test_an_unexpired_requeued_message_is_not_delivered(driver: NatsDriver) -> None:
    put_expiring(driver, 1, LATER, 2)
    driver.nack(lease(driver, 2)[1:])
    assert driver.lease_expired("q", 9, NOW) == ([], LATER)
    assert deliveries(driver) == [(b"1", 1), (b"2", 0)]


def test_concurrent_sweeps_lease_each_expired_message_once(
    driver: NatsDriver, open_driver: OpenDriver
) -> None:
    put_expiring(driver, *[1] * 12, *[LATER] * 3)
    sweepers, start = [open_driver() for _ in range(4)], threading.Barrier(4)

    def sweep(sweeper: NatsDriver) -> list[bytes]:
        start.wait(30)
        swept: list[bytes] = []
        while True:
            leased, next_expiry = sweeper.lease_expired("q", 5, NOW)
            sweeper.ack(leased)
            swept += bodies(leased)
            if next_expiry == LATER:
                return swept

    with ThreadPoolExecutor(4) as pool:
        swept = [int(body) for each in pool.map(sweep, sweepers) for body in each]
    assert sorted(swept) == list(range(12))
    assert deliveries(driver) == [(b"12", 0), (b"13", 0), (b"14", 0)]
