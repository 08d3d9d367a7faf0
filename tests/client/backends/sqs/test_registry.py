"""The client registry in queue tags."""

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest

from minibroker_client.backends.sqs import registry, tag_queues
from minibroker_client.remote.driver import DriverError, RegistryUnavailable

from .conftest import fail, requests

ONE, OTHER = "1" * 16, "2" * 16


def queue_names(driver):
    found = driver.client.list_queues(QueueNamePrefix=driver.prefix).get("QueueUrls", ())
    return sorted(url.rpartition(driver.prefix)[2] for url in found)


def test_records_are_shared_and_kept_apart_from_the_topology(open_driver):
    one, other = open_driver(), open_driver()
    assert other.registry.load() == {}
    assert queue_names(one) == []
    one.registry.register(ONE, "a" * 200, 300)
    other.registry.register(OTHER, "", 300)
    assert other.registry.load() == {ONE: "a" * 200, OTHER: ""}
    other.registry.unregister(ONE)
    assert one.registry.load() == {OTHER: ""}
    assert queue_names(one) == ["minibroker-clients-0"]


def test_a_renewal_is_one_tagging_call(driver):
    driver.registry.register(ONE, "", 300)
    calls = requests(driver, "*")
    driver.registry.register(ONE, "new", 300)
    assert len(calls) == 1


def test_expiry_uses_the_servers_clock(open_driver, monkeypatch):
    open_driver().registry.register(ONE, "", 300)
    monkeypatch.setattr(tag_queues, "time", SimpleNamespace(time=lambda: time.time() + 3600))
    open_driver().registry.register(OTHER, "", -10)
    assert open_driver().registry.load() == {ONE: ""}


def test_expired_records_make_room_and_full_queues_overflow(driver, monkeypatch):
    monkeypatch.setattr(registry, "RECORDS_PER_QUEUE", 1)
    driver.registry.register("0" * 16, "", -2 * registry.REMOVAL_DELAY)
    driver.registry.register(ONE, "", 300)
    driver.registry.register(OTHER, "", 300)
    assert driver.registry.load() == {ONE: "", OTHER: ""}
    assert queue_names(driver) == ["minibroker-clients-0", "minibroker-clients-1", "q"]


@pytest.mark.parametrize("method", ["create_queue", "tag_queue", "list_queue_tags"])
def test_missing_permissions_make_the_registry_unavailable(driver, method):
    fail(driver.client, method, "AccessDenied")
    with pytest.raises(RegistryUnavailable):
        driver.registry.register(ONE, "", 300)


@pytest.mark.parametrize(
    ("code", "is_lasting"),
    [("ExpiredToken", False), ("RequestExpired", False), ("QueueDeletedRecently", True)],
)
def test_rejected_credentials_do_not_make_the_registry_unavailable(driver, code, is_lasting):
    fail(driver.client, "create_queue", code)
    with pytest.raises(DriverError) as raised:
        driver.registry.register(ONE, "", 300)
    assert isinstance(raised.value, RegistryUnavailable) == is_lasting


def test_a_record_that_reads_do_not_show_is_not_relied_on(driver, monkeypatch):
    monkeypatch.setattr(registry, "RETRY_DELAYS", ())
    driver.client.list_queue_tags = lambda **_: {}
    with pytest.raises(RegistryUnavailable):
        driver.registry.register(ONE, "", 300)


def test_without_create_the_registry_is_local(open_driver):
    driver = open_driver(create=False)
    driver.registry.register(ONE, "", 300)
    assert open_driver(create=False).registry.load() == {ONE: ""}
    assert queue_names(driver) == []
