"""Fixtures for drivers in isolated namespaces on the shared MongoDB, and a pymongo client."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.mongodb import MongoDriver

from ....support.servers.shared import shared_server
from ..drivers import declare, driver_factory
from ..namespaces import address_of, url_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker_client.transport.base import Address

    OpenDriver = Callable[..., MongoDriver]


@pytest.fixture
def address(third_party_server: None) -> Address:
    return address_of(url_of(shared_server("mongodb")), {})


@pytest.fixture(params=[{}, {"envelope": "kombu"}], ids=["native", "kombu"])
def each_format(request: pytest.FixtureRequest, address: Address) -> Address:
    """Return an address for each document format, with Kombu's collections under its prefix."""
    prefix = address.options["prefix"]
    names = {"messages_collection": f"{prefix}_kombu", "routing_collection": f"{prefix}_routing"}
    options: dict[str, Any] = {**address.options, **names, **request.param}
    return replace(address, options=options)


@pytest.fixture
def in_each_format(each_format: Address) -> Iterator[OpenDriver]:
    """Open drivers that share one namespace, for each document format."""
    with driver_factory(each_format, MongoDriver) as open_driver:
        yield open_driver


@pytest.fixture
def open_driver(address: Address) -> Iterator[OpenDriver]:
    with driver_factory(address, MongoDriver) as open_driver:
        yield open_driver


@pytest.fixture
def driver(open_driver: OpenDriver) -> MongoDriver:
    """Return a driver that has declared the queue `q`."""
    driver = open_driver()
    declare(driver)
    return driver


@pytest.fixture
def pair(open_driver: OpenDriver) -> tuple[MongoDriver, MongoDriver]:
    """Return two drivers that have declared the queue `q`."""
    one, other = open_driver(), open_driver()
    for each in (one, other):
        declare(each)
    return one, other


def expire_leases(driver: MongoDriver) -> None:
    """Expire all leases by editing their documents."""
    driver.messages.update_many({"token": {"$ne": ""}}, {"$set": {"until": 1}})
