"""The expiry sweep, and the expiry of leases, in all layouts."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from ..drivers import bodies, declare, outgoing, put
from .conftest import expire_leases, key, lease

if TYPE_CHECKING:
    from minibroker_client.backends.redis import RedisDriver

    from .conftest import OpenDriver

NOW = 1_800_000_000_000


def put_expiring(driver: RedisDriver, *offsets: int | None) -> None:
    """Store messages that expire `offsets` milliseconds after `NOW`, with that number as body."""
    for offset in offsets:
        message = outgoing(str(offset).encode(), headers={"expires": 1})
        driver.put([message._replace(expires=None if offset is None else NOW + offset)])


@pytest.mark.parametrize("requeued", [0, 1, 3])
@pytest.mark.parametrize("head", [7, None])
def test_a_sweep_leases_only_the_expired_head_and_counts_no_other_delivery(
    with_queue: OpenDriver, head: int | None, requeued: int
) -> None:
    one, other = with_queue(), with_queue()
    put_expiring(one, -1, 0, head, -2)
    if requeued:
        one.nack(lease(one, requeued))
    assert bodies(one.lease_expired("q", 1, NOW).leased) == [b"-1"]
    expired, next_expiry = other.lease_expired("q", 9, NOW)
    assert (bodies(expired), next_expiry) == ([b"0"], head and NOW + head)
    assert other.ack(expired) == []
    assert one.lease_expired("q", 9, NOW) == ([], next_expiry)
    assert [each.deliveries for each in lease(one)] == [requeued // 3, 0]


def test_a_sweep_of_an_empty_or_unknown_queue_finds_nothing(with_queue: OpenDriver) -> None:
    driver = with_queue()
    assert driver.lease_expired("q", 9, NOW) == driver.lease_expired("other", 9, NOW) == ([], None)


def test_a_sweep_finds_the_messages_of_a_dead_consumer(with_queue: OpenDriver) -> None:
    dead, other = with_queue(), with_queue()
    put_expiring(dead, 0, 1)
    lease(dead)
    expire_leases(dead)
    assert bodies(other.lease_expired("q", 9, NOW).leased) == [b"0"]
    assert [each.deliveries for each in lease(other)] == [1]


def test_size_and_purge_include_expired_leases_and_due_messages(with_queue: OpenDriver) -> None:
    one, other = with_queue(), with_queue()
    put(one, b"expired")
    lease(one)
    one.put([outgoing(b"due", delay=3_600_000)])
    assert other.size("q") == 0
    expire_leases(one)
    [member] = one.client.zrange(key(one, ":delayed"), 0, -1)
    one.client.zadd(key(one, ":delayed"), {member: 1})
    assert other.size("q") == other.purge("q") == 2
    assert lease(other) == []


@pytest.mark.parametrize(
    ("holder_lease", "taker_lease", "idle", "is_expired"),
    [
        (60, 2, 50, False),
        (2, 60, 3, True),
        # 0.1.0 has stored consumer names without a duration:
        (None, 2, 20, False),
        (None, 90, 31, True),
    ],
)
def test_a_lease_in_a_stream_lasts_as_long_as_its_holder_asked(
    open_driver: OpenDriver, holder_lease: int | None, taker_lease: int, idle: int, is_expired: bool
) -> None:
    holder, taker = open_driver(lease=holder_lease or 30), open_driver(lease=taker_lease)
    for driver in (holder, taker):
        declare(driver)
    put(holder, b"held")
    [held] = lease(holder)
    name = holder.consumer if holder_lease else "0123456789012345"
    holder.client.xclaim(key(holder), "minibroker", name, 0, [held.token[0]], idle=idle * 1000)
    assert taker.size("q") == len(lease(taker)) == is_expired
