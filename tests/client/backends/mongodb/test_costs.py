"""The work that MongoDB does per operation does not grow with the queue length."""

from __future__ import annotations

import secrets
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.mongodb import mongodb_driver

from ..drivers import bodies, declare, lease, outgoing, put
from .conftest import expire_leases

if TYPE_CHECKING:
    from minibroker_client.backends.mongodb import MongoDriver
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver

MANY = 200


@pytest.fixture
def address(address: Address) -> Address:
    """Return an address in a separate database, because MongoDB profiles per database."""
    return replace(address, virtual_host=f"t{secrets.token_hex(6)}")


@pytest.mark.parametrize("options", [{}, {"envelope": "kombu"}], ids=["own", "kombu"])
@pytest.mark.parametrize("is_older", [False, True], ids=["declared", "by an older version"])
def test_leasing_does_not_scan_delayed_leased_or_waiting_messages(
    open_driver: OpenDriver, options: dict[str, Any], is_older: bool
) -> None:
    driver = open_driver(**options)
    if is_older:
        names = ["queue", "priority", "until"] if options else ["queue", "order", "seq", "until"]
        driver.messages.create_index(names, name="minibroker_leasing" if options else "leasing")
    else:
        declare(driver)
    driver.put([outgoing(delay=3_600_000)] * MANY + [outgoing()] * 2 * MANY)
    held = lease(driver, MANY)
    database = driver.messages.database
    database.command("profile", 2)
    leased = lease(driver, 1) + lease(driver, 5)
    driver.renew(leased)
    driver.nack(leased[:3])
    driver.ack([*leased[3:], held[-1]])
    driver.abandon()
    database.command("profile", 0)
    asked = list(database.system.profile.find({"keysExamined": {"$exists": True}}))
    assert len(asked) > 7
    assert [each for each in asked if each["keysExamined"] + each["docsExamined"] > 30] == []


def test_bulk_changes_are_split_into_bounded_batches(
    driver: MongoDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mongodb_driver, "UPDATE_BATCH_SIZE", 2)
    five = [b"%d" % number for number in range(5)]
    database = driver.messages.database
    put(driver, *five)
    lease(driver)
    expire_leases(driver)
    database.command("profile", 2)
    driver._release_due("q")
    assert driver.size("q") == driver.purge("q") == 5
    put(driver, *five)
    driver.delete("q")
    database.command("profile", 0)
    assert bodies(lease(driver)) == []
    asked = database.system.profile.find()
    changed = [each.get("ndeleted") or each.get("nModified") for each in asked]
    assert list(filter(None, changed)) == [2, 2, 1] * 3


@pytest.mark.parametrize("options", [{}, {"envelope": "kombu"}], ids=["own", "kombu"])
def test_a_batch_longer_than_the_query_planners_trial_does_not_scan_the_backlog(
    open_driver: OpenDriver, options: dict[str, Any]
) -> None:
    driver = open_driver(**options)
    declare(driver)
    driver.put([outgoing()] * 1500)
    database = driver.messages.database
    database.command("profile", 2)
    for _ in range(3):
        driver.ack(lease(driver, 110))
    database.command("profile", 0)
    assert list(database.system.profile.find({"keysExamined": {"$gt": 3 * 110}})) == []


def test_counting_takes_one_call_and_includes_expired_leases(driver: MongoDriver) -> None:
    put(driver, b"1", b"2", b"3")
    ended, _ = lease(driver, 2)
    driver.messages.update_one({"_id": ended.token[0]}, {"$set": {"until": 1}})
    driver.put([outgoing(delay=3_600_000)] * MANY)
    database = driver.messages.database
    database.command("profile", 2)
    assert driver.size("q") == 2
    database.command("profile", 0)
    (asked,) = database.system.profile.find({"keysExamined": {"$exists": True}})
    assert asked["keysExamined"] < 30
