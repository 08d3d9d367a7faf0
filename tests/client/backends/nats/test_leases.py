from __future__ import annotations

import secrets
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.nats import NatsDriver
from minibroker_client.remote.driver import DriverError, Outgoing

from ....support.servers.backends import NatsServer
from ..drivers import bodies, declare, outgoing
from .conftest import message

if TYPE_CHECKING:
    from pathlib import Path

    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver, PlainClient

UNUSUAL_NAMES = [
    "a.b",
    "a b",
    "a*",
    ">",
    "/etc",
    "..",
    "a\\b",
    "\n\t\0",
    "é€",
    "_",
    "q+later",
    "x" * 255,
]


def leased_within(driver: NatsDriver, seconds: float) -> list[Any]:
    """Lease from `q` until a message is due, requeueing early ones. Return [] on timeout."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        leased = driver.lease([("q", 9)], end - time.monotonic())
        now = time.time() * 1000
        for each in leased:
            if each.due is None or each.due <= now:
                return leased
            driver.nack([each], int(each.due - now) + 1)
    return []


def test_foreign_messages_are_delivered(driver: NatsDriver, plain_client: PlainClient) -> None:
    headers = {"Content-Type": "application/json", "colour": "red"}
    plain_client.publish(f"{driver.prefix}.q", b"{}", headers)
    [leased] = driver.lease([("q", 9)], 1)
    assert leased.message.body == b"{}"
    assert leased.message.properties.content_type == "application/json"
    assert leased.message.properties.headers == {"colour": "red"}
    assert driver.ack([leased]) == []


def test_other_programs_can_read_a_message_in_the_stream(
    driver: NatsDriver, plain_client: PlainClient
) -> None:
    driver.put([outgoing(b"\0\r\n", content_type="text/plain", headers={"a": "b\r\nc"})])
    found = plain_client.get(f"{driver.prefix}+q", 1)
    assert (found.subject, found.data) == (f"{driver.prefix}.q", b"\0\r\n")
    expected = {"routing_key": "q", "content_type": "text/plain", "headers": '{"a": "b\\r\\nc"}'}
    assert found.headers == expected


@pytest.mark.parametrize("text", ["a\r\nb: c", " blank ", "", "é", "\0", "UTF-8''x"])
def test_properties_may_contain_any_string(driver: NatsDriver, text: str) -> None:
    sent = outgoing(b"", type=text, correlation_id=text, headers={text: text})
    driver.put([sent])
    [leased] = driver.lease([("q", 9)], 1)
    assert leased.message.properties == sent.message.properties


def test_unusual_names_are_separate_queues(open_driver: OpenDriver) -> None:
    driver = open_driver(prefix=f"{open_driver().prefix} .*é")
    for name in UNUSUAL_NAMES:
        declare(driver, name)
    assert driver.put([outgoing(name.encode(), name) for name in UNUSUAL_NAMES]).refused == []
    leased: list[Any] = []
    while len(leased) < len(UNUSUAL_NAMES):
        leased += driver.lease([(name, 9) for name in UNUSUAL_NAMES], 1)
    assert {each.queue: each.message.body for each in leased} == {
        name: name.encode() for name in UNUSUAL_NAMES
    }
    assert driver.ack(leased) == []
    for name in UNUSUAL_NAMES:
        driver.delete(name)
        driver.delete(name)


def test_virtual_hosts_are_isolated(address: Address) -> None:
    one, other = NatsDriver(address), NatsDriver(replace(address, virtual_host="other"))
    for driver in (one, other):
        declare(driver, "q")
    one.put([outgoing()])
    assert (one.size("q"), other.size("q")) == (1, 0)
    one.close()
    other.close()


def test_killing_the_server_raises_and_a_new_connection_resumes(
    tmp_path: Path, address: Address
) -> None:
    with NatsServer(tmp_path) as server:
        if server.service:
            pytest.skip("a real service is not killed")
        address = replace(address, port=server.port, options={**address.options, "lease": 1})
        driver = NatsDriver(address)
        declare(driver, "q")
        driver.topology.add("k", "v")
        confirmed: list[bytes] = []

        def publish_until_disconnected() -> None:
            while True:
                batch = [outgoing(b"%d" % (len(confirmed) + number)) for number in range(50)]
                driver.put(batch)
                confirmed.extend(each.message.body for each in batch)
                driver.lease([("q", 1)], 0)
                if len(confirmed) == 500:
                    driver.put([outgoing(b"later")._replace(delay=1000)])
                    server.kill()

        with pytest.raises(DriverError, match="NATS: "):
            publish_until_disconnected()
        calls = (
            driver.topology.version,
            lambda: driver.lease([("q", 1)], 1),
            lambda: driver.size("q"),
        )
        for call in calls:
            with pytest.raises(DriverError):
                call()
        driver.close()
        server.start()
        again = NatsDriver(address)
        assert again.topology.load() == {"k": "v"}
        received: set[bytes] = set()
        while not received >= {*confirmed, b"later"}:
            leased = again.lease([("q", 100)], 2)
            assert again.ack(leased) == []
            received |= set(bodies(leased))
        again.close()


def test_a_locally_expired_lease_is_not_settled(open_driver: OpenDriver) -> None:
    one, other = open_driver(lease=0.2), open_driver(lease=2)
    declare(one, "q")
    one.put([outgoing()])
    late = one.lease([("q", 9)], 1)
    [again] = other.lease([("q", 9)], 5)
    assert again.deliveries == 1
    assert one.ack(late) == late
    assert one.renew(late) == late
    one.nack(late)
    assert other.lease([("q", 9)], 0) == []
    assert other.ack([again]) == []


def test_a_renewed_lease_does_not_expire(open_driver: OpenDriver) -> None:
    driver = open_driver(lease=3)  # a busy machine may stall for most of the lease
    declare(driver, "q")
    driver.put([outgoing()])
    leased = driver.lease([("q", 9)], 1)
    for _ in range(3):
        assert driver.lease([("q", 9)], 1.1) == []
        assert driver.renew(leased) == []
    assert driver.ack(leased) == []


def test_requeued_messages_are_redelivered_in_queue_order(driver: NatsDriver) -> None:
    driver.put([outgoing(b"%d" % number) for number in range(4)])
    leased = driver.lease([("q", 3)], 1)
    driver.nack(list(reversed(leased)))
    again = driver.lease([("q", 9)], 1)
    assert [(each.message.body, each.deliveries) for each in again] == [
        (b"0", 1), (b"1", 1), (b"2", 1), (b"3", 0),
    ]  # fmt: skip


def test_a_message_requeued_with_a_delay_is_redelivered_later(driver: NatsDriver) -> None:
    driver.put([outgoing()])
    start_time = time.monotonic()
    driver.nack(driver.lease([("q", 9)], 1), 300)
    assert bodies(driver.lease([("q", 9)], 4)) == [b"hello"]
    assert time.monotonic() - start_time >= 0.3


@pytest.fixture(params=[True, False])
def holds(request: pytest.FixtureRequest) -> bool:
    """Whether the server holds delayed messages back, which older servers cannot."""
    return request.param


@pytest.fixture
def delaying_driver(open_driver: OpenDriver, plain_client: PlainClient, holds: bool) -> NatsDriver:
    driver = open_driver()
    if not holds:  # the stream as older servers create it
        stream, subject = f"{driver.prefix}+q", f"{driver.prefix}.q"
        creation = plain_client.stream.add_stream(
            name=stream, subjects=[subject], retention="workqueue"
        )
        plain_client.call(creation)
    declare(driver, "q")
    return driver


def test_purge_keeps_delayed_messages(
    delaying_driver: NatsDriver, plain_client: PlainClient, holds: bool
) -> None:
    driver = delaying_driver
    driver.put([outgoing(b"later")._replace(delay=3_600_000), outgoing(b"now")])
    if holds:
        assert driver.size("q") == 1
    assert driver.purge("q") == 1
    stream = plain_client.call(plain_client.stream.stream_info(f"{driver.prefix}+q"))
    assert stream.state.messages == 1


def test_a_delayed_message_is_delivered_when_due(delaying_driver: NatsDriver, holds: bool) -> None:
    driver = delaying_driver
    start_time = time.monotonic()
    delayed = outgoing(b"later", message_id="1", headers={"a": 1})._replace(delay=400)
    driver.put([delayed])
    [leased] = leased_within(driver, 30)
    assert time.monotonic() - start_time >= 0.4
    assert leased.message.properties == delayed.message.properties
    if holds:
        assert leased.deliveries == 0
    assert driver.ack([leased]) == []


def test_purge_deletes_ready_messages_and_keeps_leased_ones(driver: NatsDriver) -> None:
    driver.put([outgoing(b"%d" % number) for number in range(3)])
    leased = driver.lease([("q", 1)], 1)
    assert driver.size("q") == 2
    assert driver.purge("q") == 2
    assert (driver.size("q"), driver.purge("q")) == (0, 0)
    driver.nack(leased)
    assert bodies(driver.lease([("q", 9)], 1)) == [b"0"]


def test_a_missing_queue_rejects_messages_and_is_empty(driver: NatsDriver) -> None:
    [refused] = driver.put([outgoing(), outgoing(queue="nowhere")]).refused
    assert refused[0] == 1
    assert refused.reason == "queue 'nowhere' does not exist in NATS"
    assert (driver.size("nowhere"), driver.purge("nowhere")) == (0, 0)


def test_an_ack_for_a_deleted_queue_is_not_a_lost_lease(driver: NatsDriver) -> None:
    driver.put([outgoing()])
    leased = driver.lease([("q", 1)], 1)
    driver.delete("q")
    assert driver.ack(leased) == []


@pytest.mark.parametrize(("deduplicate", "count"), [(False, 2), (True, 1)])
def test_duplicates_are_dropped_only_with_the_deduplicate_option(
    open_driver: OpenDriver, deduplicate: bool, count: int
) -> None:
    driver = open_driver(deduplicate=deduplicate)
    declare(driver, "q")
    twice = Outgoing("q", message(message_id=secrets.token_hex(8)))
    assert driver.put([twice, twice]).refused == []
    assert driver.size("q") == count


def test_a_message_that_reenters_its_queue_is_not_a_duplicate(open_driver: OpenDriver) -> None:
    driver = open_driver(deduplicate=True)
    declare(driver, "q")
    name = secrets.token_hex(8)
    dead = Outgoing("q", message(message_id=name, headers={"x-death": []}))
    driver.put([Outgoing("q", message(message_id=name)), dead, dead])
    assert driver.size("q") == 3
    leased = driver.lease([("q", 3)], 1)
    driver.put([Outgoing("q", message(message_id=name))])  # as a consumer does before its ack
    driver.ack(leased)
    assert driver.size("q") == 1


def test_a_just_published_message_is_leased_without_waiting(driver: NatsDriver) -> None:
    for number in range(200):
        driver.put([outgoing(b"%d" % number)])
        assert driver.ack(driver.lease([("q", 1)], 0)) == []
        assert driver.size("q") == 0
        driver.put([outgoing()])
        assert driver.purge("q") == 1


def test_a_lease_reports_the_remaining_count(driver: NatsDriver) -> None:
    driver.put([outgoing(b"1"), outgoing(b"2"), outgoing(b"3")])
    assert [each.left for _ in range(3) for each in driver.lease([("q", 1)], 0)] == [2, 1, 0]
