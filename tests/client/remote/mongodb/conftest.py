"""Fixtures for drivers in isolated namespaces on the shared MongoDB, and a pymongo client."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.remote.mongodb import MongoDriver

from ....support.servers.shared import shared_server
from ..drivers import declare, drivers_at
from ..places import address_of, url_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker_client.transport.base import Address

    Opened = Callable[..., MongoDriver]


@pytest.fixture
def address(other_programs: None) -> Address:
    return address_of(url_of(shared_server("mongodb")), {})


@pytest.fixture(params=[{}, {"envelope": "kombu"}], ids=["native", "kombu"])
def each_format(request: pytest.FixtureRequest, address: Address) -> Address:
    """Return an address for each document format, with Kombu's collections under its prefix."""
    prefix = address.options["prefix"]
    names = {"messages_collection": f"{prefix}_kombu", "routing_collection": f"{prefix}_routing"}
    options: dict[str, Any] = {**address.options, **names, **request.param}
    return replace(address, options=options)


@pytest.fixture
def in_each_format(each_format: Address) -> Iterator[Opened]:
    """Open drivers that share one namespace, for each document format."""
    with drivers_at(each_format, MongoDriver) as opened:
        yield opened


@pytest.fixture
def opened(address: Address) -> Iterator[Opened]:
    with drivers_at(address, MongoDriver) as opened:
        yield opened


@pytest.fixture
def driver(opened: Opened) -> MongoDriver:
    """Return a driver that has declared the queue `q`."""
    driver = opened()
    declare(driver)
    return driver


@pytest.fixture
def pair(opened: Opened) -> tuple[MongoDriver, MongoDriver]:
    """Return two drivers that have declared the queue `q`."""
    one, other = opened(), opened()
    for each in (one, other):
        declare(each)
    return one, other


def end_leases(driver: MongoDriver) -> None:
    """Expire all leases by editing their documents."""
    driver.messages.update_many({"token": {"$ne": ""}}, {"$set": {"until": 1}})
