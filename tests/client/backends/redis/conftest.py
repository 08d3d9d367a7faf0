"""Fixtures for drivers in isolated namespaces on the shared Redis, and a redis-py client."""

from __future__ import annotations

from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from minibroker_client.backends.redis import RedisDriver

from ....support.servers.shared import shared_server
from ..drivers import declare, driver_factory
from ..namespaces import address_of, url_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker_client.remote.driver import Leased
    from minibroker_client.transport.base import Address

    OpenDriver = Callable[..., RedisDriver]


@pytest.fixture
def address(third_party_server: None) -> Address:
    return address_of(url_of(shared_server("redis")), {})


@pytest.fixture
def open_driver(address: Address) -> Iterator[OpenDriver]:
    with driver_factory(address, RedisDriver) as open_driver:
        yield open_driver
        delete_keys(open_driver())


@pytest.fixture(params=["stream", "sorted"])
def layout(request: pytest.FixtureRequest) -> str:
    name: str = request.param
    return name


@pytest.fixture
def pair(open_driver: OpenDriver, layout: str) -> tuple[RedisDriver, RedisDriver]:
    """Return two drivers that have declared the queue `q`, for each layout."""
    one, other = open_driver(), open_driver()
    for each in (one, other):
        declare(each, arguments={"x-redis-layout": layout})
    return one, other


@pytest.fixture(params=["stream", "sorted", "kombu"])
def with_queue(
    open_driver: OpenDriver, address: Address, request: pytest.FixtureRequest
) -> OpenDriver:
    """Open clients that have declared the queue `q`, in each of the three layouts."""
    is_list = request.param == "kombu"
    kombu = {"envelope": "kombu", "global_keyprefix": f"{address.options['prefix']}:"}

    def with_queue(**options: object) -> RedisDriver:
        driver = open_driver(**(kombu if is_list else {}), **options)
        declare(driver, arguments={} if is_list else {"x-redis-layout": request.param})
        return driver

    return with_queue


@contextmanager
def limited_user(admin: RedisDriver, address: Address, rules: str) -> Iterator[OpenDriver]:
    """Open clients as a user with all commands and then `rules`, in which `{0}` is the prefix."""
    name = address.options["prefix"]
    admin.client.execute_command(f"ACL SETUSER {name} on >x +@all {rules.format(name)}")
    with driver_factory(replace(address, userid=name, password="x"), RedisDriver) as open_driver:
        yield open_driver
    admin.client.acl_deluser(name)


def lease(driver: RedisDriver, limit: int = 100) -> list[Leased]:
    """Lease the available messages, including messages whose leases have expired."""
    driver.layouts["q"].last_expiry_check = 0.0
    return driver.lease([("q", limit)], 0)


def key(driver: RedisDriver, part: str = "") -> str:
    """Return one of the Redis keys of the queue `q`."""
    return f"{driver.prefix}:{{q}}{part}"


def expire_leases(driver: RedisDriver) -> None:
    """Expire all of the queue's leases on the server."""
    client = driver.client
    if client.exists(key(driver)):
        for row in client.xpending_range(key(driver), "minibroker", "-", "+", 100):
            if row["consumer"] != b"-":
                client.xclaim(key(driver), "minibroker", row["consumer"], 0, [row["message_id"]],
                              idle=3_600_000, justid=True)  # fmt: skip
    for entry in client.zrange(key(driver, ":leases"), 0, -1):
        client.zadd(key(driver, ":leases"), {entry: 1})


def delete_keys(driver: RedisDriver) -> None:
    """Delete every key under the driver's prefix."""
    found = list(driver.client.scan_iter(f"{driver.prefix}:*"))
    if found:
        driver.client.delete(*found)
