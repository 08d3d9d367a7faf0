"""The registry of live clients, which is a queue of short-lived records."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.servicebus import links
from minibroker_client.remote.driver import DriverError, RegistryUnavailable

from .conftest import put, raiser

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox

INSTANT = 0.001
"""A lifetime, in seconds, that ends before the next link is open."""


def stored_records(driver: ServiceBusDriver) -> list[Any]:
    return driver.namespace.receiver("minibroker-clients").peek(1, 250)


def test_the_latest_record_of_each_client_counts(sandbox: Sandbox) -> None:
    writer, reader = sandbox.driver(), sandbox.driver()
    version = reader.topology.version()
    for client in "abcd":
        writer.registry.register(client, "old", 60)
    writer.registry.register("a", "", 60)
    writer.registry.register("b", "new", INSTANT)
    sandbox.driver().registry.unregister("c")
    assert reader.registry.load() == {"a": "", "d": "old"}
    assert reader.topology.version() == version


def test_a_replacing_record_is_stored_as_long_as_the_replaced_one(driver: ServiceBusDriver) -> None:
    driver.registry.register("a", "", 60)
    driver.registry.register("a", "", 1)
    driver.registry.unregister("a")
    assert [each.time_to_live.total_seconds() for each in stored_records(driver)] == [60] * 3


@pytest.mark.parametrize("skew", [-600, 600])
def test_expiry_ignores_the_readers_clock(
    driver: ServiceBusDriver, monkeypatch: pytest.MonkeyPatch, skew: int
) -> None:
    driver.registry.register("alive", "", 60)
    driver.registry.register("dead", "", INSTANT)
    now = time.time() + skew
    monkeypatch.setattr(time, "time", lambda: now)
    monkeypatch.setattr(time, "time_ns", lambda: int(now * 1e9))
    assert driver.registry.load() == {"alive": ""}


def test_registering_deletes_expired_records(driver: ServiceBusDriver) -> None:
    for client in "abc":
        driver.registry.register(client, "", INSTANT)
    driver.registry.register("d", "", 60)
    assert len(stored_records(driver)) == 1


def test_foreign_messages_in_the_registry_queue_are_ignored(sandbox: Sandbox) -> None:
    bus = pytest.importorskip("azure.servicebus")
    texts = ["{", "[]", "{}", '{"client": "a", "value": "", "seconds": null}']
    sandbox.send(*map(bus.ServiceBusMessage, texts), queue="minibroker-clients")
    assert sandbox.driver().registry.load() == {}


def test_the_queue_is_created_on_first_use_if_permitted(
    dedicated_sandbox: Callable[..., Sandbox],
) -> None:
    sandbox = dedicated_sandbox(queues=["minibroker-facts", "q"])
    restricted, managing = sandbox.driver(prefix=""), sandbox.managing_driver(prefix="")
    put(managing, b"1")
    managing.registry.unregister("a")
    for call in (restricted.registry.load, lambda: restricted.registry.register("a", "", 60)):
        with pytest.raises(RegistryUnavailable, match="minibroker-clients"):
            call()
    managing.registry.register("a", "1", 60)
    assert restricted.registry.load() == {"a": "1"}


def test_a_queue_quota_only_disables_the_registry(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = sandbox.managing_driver()
    error = driver.namespace.azure.core.HttpResponseError("too many queues")
    error.status_code = 403
    monkeypatch.setattr(driver.namespace.admin, "create_queue", raiser(error))
    monkeypatch.setattr(links.Link, "_open", raiser(links.QueueGone()))
    with pytest.raises(RegistryUnavailable, match="too many queues"):
        driver.registry.register("a", "", 60)
    assert driver.namespace.admin is not None


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("ServiceBusAuthenticationError", RegistryUnavailable),
        ("ServiceBusAuthorizationError", RegistryUnavailable),
        ("ServiceBusQuotaExceededError", RegistryUnavailable),
        ("MessagingEntityDisabledError", RegistryUnavailable),
        ("ServiceBusConnectionError", DriverError),
    ],
)
def test_missing_rights_are_distinguished_from_a_lost_connection(
    driver: ServiceBusDriver, monkeypatch: pytest.MonkeyPatch, name: str, expected: type
) -> None:
    azure, registry = driver.namespace.azure, driver.registry
    error = getattr(azure.errors, name)(message="no")
    monkeypatch.setattr(azure.bus.ServiceBusSender, "__enter__", raiser(error))
    calls: list[Callable[[], Any]] = [
        registry.load,
        lambda: registry.register("a", "", 60),
        lambda: registry.unregister("a"),
    ]
    for call in calls:
        with pytest.raises(DriverError) as caught:
            call()
        assert caught.type is expected


def test_without_create_the_registry_is_local_to_the_process(sandbox: Sandbox) -> None:
    sandbox.driver(create=False).registry.register("a", "1", 60)
    assert sandbox.driver(create=False).registry.load() == {"a": "1"}
    assert sandbox.driver().registry.load() == {}
