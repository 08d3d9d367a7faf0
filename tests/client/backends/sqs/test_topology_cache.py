"""The cached topology: tagging calls, lagging reads, unlogged changes and lost declarations."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from minibroker_client.backends.sqs import change_log, tags
from minibroker_client.remote.driver import DriverError

from ..drivers import declare, lease, put
from . import admin
from .conftest import fail, requests

pytestmark = pytest.mark.usefixtures("no_retries")


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(tags, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


@pytest.fixture
def writer(open_driver):
    driver = open_driver()
    driver.topology.add("first", "")
    return driver


@pytest.fixture
def reader(open_driver, writer):
    driver = open_driver()
    assert driver.topology.load() == {"first": ""}
    return driver


def url_of(driver, name="minibroker-facts-0"):
    return driver.client.get_queue_url(QueueName=driver.prefix + name)["QueueUrl"]


def add_without_logging(driver, key):
    driver.client.tag_queue(QueueUrl=url_of(driver), Tags=tags._encode_entry(key, ""))


def hide_tags(driver, times=1000):
    """Make the next `times` reads return the current tags, even after the tags change."""
    read = driver.client.list_queue_tags
    stale = iter([read(QueueUrl=url_of(driver))] * times)
    driver.client.list_queue_tags = lambda **asked: next(stale, None) or read(**asked)


def test_a_change_is_seen_at_once_without_tagging_calls(writer, reader):
    for _ in tags.CHECK_INTERVALS:
        before = reader.topology.version()
    reads = requests(reader, "ListQueueTags")
    assert reader.topology.add("first", "again") == ""
    assert reader.topology.version() == before
    writer.topology.add("second", "")
    writer.topology.remove(["first"])
    assert reader.topology.version() != before
    assert reader.topology.load() == {"second": ""}
    assert reads == []


@pytest.mark.sample(1)
@pytest.mark.parametrize(("method", "reads_per_minute"), [("poll_version", 2), ("version", 6)])
def test_the_tags_are_read_rarely(reader, clock, method, reads_per_minute):
    reads = requests(reader, "ListQueueTags")
    for _ in range(2):
        reads.clear()
        for _ in range(12):
            clock.now += 5
            getattr(reader.topology, method)()
    assert len(reads) == reads_per_minute


def test_declarations_that_are_not_logged_are_seen(writer, reader, clock):
    add_without_logging(writer, "at once")
    reader.topology.version()
    add_without_logging(writer, "later")
    assert set(reader.topology.load()) == {"first", "at once"}
    clock.now += tags.POLL_INTERVAL
    reader.topology.poll_version()
    assert "later" in reader.topology.load()


def test_a_client_that_missed_changes_reads_the_tags(writer, reader, monkeypatch):
    for module in (tags, change_log):
        monkeypatch.setattr(module, "MAX_CHANGES", 1)
    writer.topology.remove(["first"])
    writer.topology.add("second", "")
    assert reader.topology.load() == {"second": ""}


def test_without_access_to_the_log_every_check_reads_the_tags(writer, reader):
    fail(reader.client, "receive_message", "AccessDenied")
    writer.topology.add("second", "")
    assert reader.topology.add("third", "") == ""
    assert set(reader.topology.load()) == {"first", "second", "third"}


def test_a_forbidden_lookup_is_not_an_empty_topology(writer, open_driver):
    driver = open_driver()
    fail(driver.client, "get_queue_url", "AccessDenied")
    with pytest.raises(DriverError, match="AccessDenied"):
        driver.topology.load()


def test_a_change_is_seen_although_the_tags_lag(writer, open_driver):
    late = open_driver()
    hide_tags(writer)
    hide_tags(late)
    writer.topology.add("second", "")
    for driver in (writer, late):
        driver.topology.version()
        assert set(driver.topology.load()) == {"first", "second"}


def test_one_stale_read_does_not_remove_an_entry(writer, reader):
    hide_tags(reader, times=1)
    writer.topology.add("second", "")
    reader.topology.version()
    assert "second" in reader.topology.load()


def test_an_unlogged_removal_is_not_a_lost_topology(writer, reader):
    keys = list(tags._encode_entry("first", ""))
    writer.client.untag_queue(QueueUrl=url_of(writer), TagKeys=keys)
    reader.topology.version()
    assert reader.topology.load() == {}


def test_a_deleted_change_log_is_created_again(writer, reader):
    writer.client.delete_queue(QueueUrl=url_of(writer, "minibroker-changes.fifo"))
    assert reader.topology.load() == {"first": ""}
    assert url_of(writer, "minibroker-changes.fifo")


@pytest.mark.parametrize("redeclared", [False, True])
def test_a_lost_topology_is_an_error(address, open_driver, reader, redeclared):
    declare(reader)
    admin.erase(address)
    if redeclared:
        open_driver().topology.add("other", "")
    for call in (reader.topology.poll_version, lambda: put(reader, b"x"), lambda: lease(reader)):
        with pytest.raises(DriverError, match="stores the declarations"):
            call()


def test_declare_recreates_a_queue_that_an_operator_has_deleted(address, driver):
    admin.delete_queue(address, "q")
    declare(driver)
    put(driver, b"x")
    assert len(lease(driver)) == 1


def test_declaring_a_recently_deleted_queue_explains_the_wait(open_driver):
    driver = open_driver()
    fail(driver.client, "create_queue", "AWS.SimpleQueueService.QueueDeletedRecently")
    with pytest.raises(DriverError, match="less than 60 seconds ago"):
        declare(driver)
