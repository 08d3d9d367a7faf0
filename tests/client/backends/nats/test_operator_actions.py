"""Streams, consumers and buckets that an operator deletes under a live connection."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.nats import bucket
from minibroker_client.backends.nats.pulls import CONSUMER
from minibroker_client.remote.driver import DriverError

from ..drivers import bodies, declare, lease, put
from .admin import delete_queue, erase

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.backends.nats import NatsDriver
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver, PlainClient

each_call = pytest.mark.parametrize(
    "call",
    [lambda driver: put(driver, b""), lease, lambda driver: driver.topology.version()],
    ids=["put", "lease", "version"],
)


def bucket_stream(driver: NatsDriver) -> str:
    return f"KV_{driver.prefix}-facts"


def test_declare_recreates_a_deleted_stream(driver: NatsDriver, address: Address) -> None:
    delete_queue(address, "q")
    declare(driver)
    put(driver, b"job")
    assert bodies(lease(driver)) == [b"job"]


def test_declare_recreates_a_deleted_consumer(
    driver: NatsDriver, plain_client: PlainClient
) -> None:
    put(driver, b"job")
    plain_client.call(plain_client.stream.delete_consumer(f"{driver.prefix}+q", CONSUMER))
    assert (driver.size("q"), driver.is_empty("q")) == (1, False)
    declare(driver)
    assert bodies(lease(driver)) == [b"job"]


@each_call
def test_erased_data_is_detected(
    driver: NatsDriver, address: Address, call: Callable[..., Any]
) -> None:
    call(driver)
    erase(address)
    with pytest.raises(DriverError, match="stores the declarations, was deleted"):
        call(driver)


@each_call
def test_a_recreated_bucket_is_detected(
    driver: NatsDriver, open_driver: OpenDriver, plain_client: PlainClient, call: Callable[..., Any]
) -> None:
    driver.topology.add("k", "v")
    call(driver)
    plain_client.call(plain_client.stream.delete_stream(bucket_stream(driver)))
    open_driver().topology.add("other", "v")
    with pytest.raises(DriverError, match="was recreated"):
        call(driver)


@each_call
def test_a_purged_bucket_is_detected(
    driver: NatsDriver,
    plain_client: PlainClient,
    monkeypatch: pytest.MonkeyPatch,
    call: Callable[..., Any],
) -> None:
    monkeypatch.setattr(bucket, "VERIFY_INTERVAL", 0)
    driver.topology.add("k", "v")
    plain_client.call(plain_client.stream.purge_stream(bucket_stream(driver)))
    driver.registry.register("1" * 16, "", 60)
    with pytest.raises(DriverError, match="was purged"):
        call(driver)


def test_removing_all_entries_and_their_markers_is_not_a_loss(
    driver: NatsDriver, open_driver: OpenDriver, plain_client: PlainClient
) -> None:
    driver.topology.add("k", "v")
    open_driver().topology.remove(["k"])
    driver.topology.version()
    plain_client.call(plain_client.stream.purge_stream(bucket_stream(driver)))
    driver.topology.version()
    assert driver.topology.add("k", "w") == "w"
