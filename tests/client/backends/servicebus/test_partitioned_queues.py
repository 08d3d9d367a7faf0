"""Work queues that are partitioned, so that a peek returns only some of the messages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from minibroker_client.remote.driver import Outgoing, QueueInfo

from .conftest import bodies_of, message, put

if TYPE_CHECKING:
    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox


def partitioned(sandbox: Sandbox, **properties: Any) -> ServiceBusDriver:
    sandbox.management().create_queue(sandbox.name("q"), enable_partitioning=True, **properties)
    return sandbox.driver(create=False)


def test_scheduled_messages_in_other_partitions_do_not_hide_a_ready_one(sandbox: Sandbox) -> None:
    driver = partitioned(sandbox)
    assert driver.lease([("q", 1)], 0) == []
    for delay in (0, 60_000, 60_000):
        put(driver, b"1", delay=delay)
    assert not any(driver.is_empty("q") for _ in range(3))
    assert bodies_of(driver.lease([("q", 1)], 0)) == [b"1"]


def test_the_sweep_finds_the_expired_messages_of_every_partition(sandbox: Sandbox) -> None:
    driver = partitioned(sandbox)
    driver.register_queue(QueueInfo("q", {"x-dead-letter-exchange": ""}))
    for expires in (1, 9, 1):
        put(driver, b"%d" % expires, expires=expires)
    leased, next_expiry = driver.lease_expired("q", 9, 1)
    assert (bodies_of(leased), next_expiry) == ([b"1", b"1"], 9)
    assert [each.deliveries for each in driver.lease([("q", 9)], 0)] == [0]


def test_a_batch_is_accepted_with_duplicate_detection(sandbox: Sandbox) -> None:
    driver = partitioned(sandbox, requires_duplicate_detection=True)
    for ids in (["a", "b", None], ["a", "c", None]):
        assert not driver.put([Outgoing("q", message(message_id=each)) for each in ids]).refused
    found = [each.message.properties.message_id or "" for each in driver.lease([("q", 9)], 0)]
    assert sorted(found) == ["", "", "a", "b", "c"]
