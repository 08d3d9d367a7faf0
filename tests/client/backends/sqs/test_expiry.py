"""The expiry sweep, which has to receive messages to find the expired ones."""

from __future__ import annotations

import pytest

from minibroker_client.backends.sqs import expiry

from ..drivers import bodies, declare, lease, outgoing
from .conftest import fail

NOW, LATER = 1_000, 1_000_000
SWEPT = {"x-message-ttl": 1, "x-dead-letter-exchange": ""}
QUORUM = {**SWEPT, "x-queue-type": "quorum"}


def put_expiring(driver, *expiries, queue="q"):
    driver.put(
        [outgoing(b"%d" % at, queue)._replace(expires=each) for at, each in enumerate(expiries)]
    )


@pytest.mark.parametrize("options", [{}, {"envelope": "kombu"}])
def test_unexpired_messages_keep_their_order_and_delivery_count(open_driver, options):
    driver = open_driver(**options)
    declare(driver)
    put_expiring(driver, NOW, NOW, LATER, LATER + 1, LATER + 2)
    driver.nack(lease(driver, 3))
    first, second = (driver.lease_expired("q", 50, NOW) for _ in range(2))
    assert (bodies(first.leased), first.next_expiry) == ([b"0", b"1"], LATER)
    assert second == ([], LATER)
    found = [(each.message.body, each.deliveries) for each in lease(driver)]
    assert found == [(b"2", 1), (b"3", 0), (b"4", 0)]


def test_a_sweep_leases_no_more_than_its_limit(driver):
    put_expiring(driver, *[NOW] * 6)
    assert [len(driver.lease_expired("q", 4, NOW).leased) for _ in range(2)] == [4, 2]


def test_another_programs_message_looks_the_same_after_sweeps(driver):
    attributes = {"raw": {"DataType": "Binary", "BinaryValue": b"\xff"}}
    sent = driver.client.send_message(
        QueueUrl=driver.urls["q"], MessageBody="x", MessageAttributes=attributes
    )
    for _ in range(2):
        driver.lease_expired("q", 50, NOW)
    [found] = lease(driver)
    assert (found.deliveries, found.message.headers) == (0, {"raw": b"\xff"})
    assert found.message.properties.message_id == sent["MessageId"]


def test_a_message_stays_if_its_copy_cannot_be_sent(driver):
    put_expiring(driver, LATER)
    fail(driver.client, "send_message_batch", "AccessDenied")
    driver.lease_expired("q", 50, NOW)
    assert bodies(lease(driver)) == [b"0"]


@pytest.mark.parametrize(
    ("arguments", "expected"), [(SWEPT, [(b"0", 1), (b"1", 0)]), (QUORUM, [(b"1", 0), (b"0", 0)])]
)
def test_a_long_queue_is_reordered_only_to_protect_a_delivery_limit(
    driver, monkeypatch, arguments, expected
):
    monkeypatch.setattr(expiry, "SHORT_QUEUE", 1)
    declare(driver, "q", arguments)
    put_expiring(driver, LATER, LATER)
    driver.lease_expired("q", 50, NOW)
    assert [(each.message.body, each.deliveries) for each in lease(driver)] == expected


@pytest.mark.parametrize(("limit", "counts"), [(2, [1, 2, 3]), (0, [0, 1, 2])])
def test_sweeps_do_not_use_up_the_delivery_limit_of_a_fifo_queue(driver, limit, counts):
    declare(driver, "q.fifo", {**QUORUM, "x-delivery-limit": limit})
    put_expiring(driver, LATER, LATER, queue="q.fifo")
    for _ in range(4):
        assert driver.lease_expired("q.fifo", 50, NOW) == ([], LATER)
    for count in counts:
        [found] = lease(driver, 1, "q.fifo")
        assert (found.message.body, found.deliveries) == (b"0", count)
        driver.nack([found])
