"""Pipelined acks, whose replies are read later."""

from __future__ import annotations

import os
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest
import redis

from minibroker_client.backends.redis.acks import AckConnection, AckTarget
from minibroker_client.remote.driver import DriverError, Leased

from ....support.forking import FORK_MARKS, run_in_fork
from ....support.waiting import wait_until
from ..drivers import bodies, declare, outgoing, put
from .conftest import delete_keys, expire_leases, key, lease, limited_user

if TYPE_CHECKING:
    from minibroker_client.backends.redis import RedisDriver
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver

Pair = tuple["RedisDriver", "RedisDriver"]
pytestmark = FORK_MARKS
TARGET = AckTarget(SimpleNamespace(sha="sha", script=""), ["k"])
INTERVAL = "minibroker_client.backends.redis.acks.REPORT_INTERVAL"
LEASE = Leased("q", (), outgoing().message)


@pytest.fixture(autouse=True, params=[0, 3600], ids=["with replies", "silent"])
def _report_interval(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(INTERVAL, request.param)


def test_a_pipelined_ack_completes_before_the_next_command(pair: Pair) -> None:
    driver, _ = pair
    put(driver, b"1", b"2", b"3")
    first, second, third = lease(driver)
    assert driver.write_ack([first]) == []
    assert driver.write_ack([second]) == []
    driver.nack([third])
    assert driver.size("q") == 1
    assert bodies(lease(driver)) == [b"3"]


def test_a_late_ack_is_reported_by_the_next_ack_and_settles_nothing(pair: Pair) -> None:
    late, other = pair
    put(late, b"1", b"2")
    first, second = lease(late)
    expire_leases(late)
    again = lease(other)
    lost = late.write_ack([first]) + late.write_ack([second]) + late.ack([])
    assert lost == [first, second]
    assert other.ack(again) == []


def test_an_ack_is_applied_after_the_script_cache_was_flushed(pair: Pair) -> None:
    driver, _ = pair
    put(driver, b"1", b"2", b"3")
    first, second, _ = lease(driver)
    driver.write_ack([first])
    driver.client.script_flush()
    driver.write_ack([second])
    assert driver.ack([]) == []
    expire_leases(driver)
    assert bodies(lease(driver)) == [b"3"]


def test_an_ack_after_a_flush_is_a_lost_lease_not_a_lost_connection(
    pair: Pair,
) -> None:
    driver, _ = pair
    put(driver, b"lost")
    held = lease(driver)
    delete_keys(driver)
    assert driver.write_ack(held) + driver.ack([]) == held
    put(driver, b"new")
    assert bodies(lease(driver)) == [b"new"]


def test_exactly_the_lost_leases_of_many_acks_are_reported(pair: Pair) -> None:
    driver, other = pair
    put(driver, *[b"x"] * 9)
    leased = lease(driver)
    other.ack(leased[2::3])
    lost = [found for each in leased for found in driver.write_ack([each])]
    assert lost + driver.ack([]) == leased[2::3]
    assert driver.client.keys(key(driver, ":acks:*")) == []
    expire_leases(driver)
    assert lease(driver) == []


@pytest.mark.parametrize("ending", ["dismissed", "deleted"])
def test_the_outcomes_that_a_killed_consumer_has_left_expire(open_driver, ending):
    killed, other = open_driver(), open_driver()
    declare(killed)
    declare(other)
    put(killed, b"x")
    killed.ack(lease(killed))
    outcomes = key(killed, f":acks:{killed.consumer}")
    other.client.set(outcomes, "1")
    if ending == "deleted":
        other.delete("q")
    else:
        other._delete_idle_consumers(other.layouts["q"], "", 0)
    assert other.client.ttl(outcomes) > 0


def test_a_consumer_that_slows_down_learns_of_a_lost_lease_from_its_acks(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver, other = pair
    put(driver, *[b"x"] * 4)
    leased = lease(driver)
    other.ack(leased[1:2])
    lost = driver.write_ack(leased[:1]) + driver.write_ack(leased[1:2])
    monkeypatch.setattr(driver._acks, "_silent_until", 0)
    assert lost + driver.write_ack(leased[2:3]) + driver.write_ack(leased[3:]) == leased[1:2]


@pytest.mark.parametrize("rules", ["~* -client|reply", "~* -append", "~* -eval", "~* -getdel"])
def test_acks_work_without_the_commands_for_silent_acks(
    open_driver: OpenDriver, address: Address, rules: str
) -> None:
    with limited_user(open_driver(), address, rules) as limited:
        driver = limited()
        declare(driver)
        put(driver, b"1", b"2", b"3")
        assert [driver.write_ack([each]) for each in lease(driver)] == [[]] * 3
        assert (driver.ack([]), driver.client.xlen(key(driver))) == ([], 0)


def test_an_ack_that_the_server_rejects_raises_later(
    open_driver: OpenDriver, address: Address
) -> None:
    admin = open_driver()
    with limited_user(admin, address, "~*") as limited:
        driver = limited()
        declare(driver)
        put(driver, b"1", b"2", b"3")
        *first, last = lease(driver)
        for each in first:
            driver.write_ack([each])
        driver.size("q")
        admin.client.execute_command(f"ACL SETUSER {admin.prefix} -xack")
        driver.write_ack([last])
        with pytest.raises(DriverError):
            driver.ack([])


class ResetConnection:
    """A stub pool and connection in one. The connection is reset before the ack's reply."""

    has_ack = False

    def get_connection(self) -> ResetConnection:
        return self

    def send_command(self, *_: object) -> None: ...

    def send_packed_command(self, *_: object) -> None:
        self.has_ack = True

    def read_response(self) -> None:
        if self.has_ack:
            raise ConnectionResetError


def test_an_outstanding_reply_on_a_lost_connection_is_awaited_only_once() -> None:
    acks = AckConnection(ResetConnection(), redis.exceptions)
    acks.write(TARGET, LEASE)
    with pytest.raises(ConnectionResetError):
        acks.finish()
    acks.finish()


def test_pipelined_acks_survive_the_process_exit(open_driver: OpenDriver) -> None:
    driver = open_driver()
    declare(driver)
    put(driver, *(b"%d" % number for number in range(300)))

    def ack() -> None:
        mine = open_driver()
        declare(mine)
        for each in lease(mine, 250):
            mine.write_ack([each])
        os._exit(0)

    def clients() -> set[str]:
        return {each["id"] for each in driver.client.client_list()}

    before = clients()
    assert run_in_fork(ack) == ""
    wait_until(lambda: clients() <= before, "the server to read all of the child's acks")
    expire_leases(driver)
    assert len(lease(driver, 300)) == 50
