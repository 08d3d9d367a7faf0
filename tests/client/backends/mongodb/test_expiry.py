"""The expiry sweep leases only expired messages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from minibroker_client.remote.driver import Expired

from ..drivers import bodies, lease, outgoing
from .conftest import expire_leases

if TYPE_CHECKING:
    import pytest

    from minibroker_client.backends.mongodb import MongoDriver

    from .conftest import OpenDriver


def put_expiring(driver: MongoDriver, *times: int | None) -> None:
    driver.put([outgoing(str(each).encode())._replace(expires=each) for each in times])


def test_only_the_expired_messages_at_the_head_are_leased(in_each_format: OpenDriver) -> None:
    driver = in_each_format()
    assert driver.lease_expired("q", 10, 20) == Expired([])
    put_expiring(driver, 10, 15, 20, 21, 5)
    assert driver.lease_expired("q", 10, 9) == Expired([], 10)
    first, second = (driver.lease_expired("q", 2, 20) for _ in range(2))
    assert (bodies(first.leased), first.next_expiry) == ([b"10", b"15"], 20)
    assert (bodies(second.leased), second.next_expiry) == ([b"20"], 21)
    assert driver.ack(first.leased + second.leased) == []
    assert [(each.expires, each.deliveries) for each in lease(driver)] == [(21, 0), (5, 0)]


def test_a_message_without_a_ttl_ends_the_sweep(in_each_format: OpenDriver) -> None:
    driver = in_each_format()
    put_expiring(driver, 10, None, 10)
    expired = driver.lease_expired("q", 10, 20)
    assert (bodies(expired.leased), expired.next_expiry) == ([b"10"], None)
    assert driver.lease_expired("q", 10, 20) == Expired([])


def test_a_leased_message_is_swept_only_after_its_lease_has_ended(
    in_each_format: OpenDriver,
) -> None:
    driver = in_each_format()
    put_expiring(driver, 10)
    lease(driver)
    assert driver.lease_expired("q", 10, 20) == Expired([])
    expire_leases(driver)
    assert bodies(driver.lease_expired("q", 10, 20).leased) == [b"10"]


def test_a_sweep_that_loses_the_race_leases_nothing(
    in_each_format: OpenDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = in_each_format(), in_each_format()
    put_expiring(one, 10, 30)
    update = one.messages.update_many

    def after_the_other_sweep(*arguments: Any) -> Any:
        assert bodies(other.lease_expired("q", 10, 20).leased) == [b"10"]
        return update(*arguments)

    monkeypatch.setattr(one.messages, "update_many", after_the_other_sweep)
    assert one.lease_expired("q", 10, 20) == Expired([], 30)
    assert [(each.expires, each.deliveries) for each in lease(other)] == [(30, 0)]
