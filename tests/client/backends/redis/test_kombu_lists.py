"""Driver-level tests of queues stored in Kombu's lists."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.backends.kombu.envelope import encode_envelope
from minibroker_client.backends.redis import RedisDriver
from minibroker_client.backends.redis.kombu_lists import KombuNames, ListLayout
from minibroker_client.remote.driver import Outgoing, QueueInfo
from minibroker_client.settings.parameters import Parameters

from ....support.servers.shared import shared_server
from ..drivers import bodies

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker_client.remote.driver import Leased

    OpenDriver = Callable[..., RedisDriver]
Q = "q"


@pytest.fixture
def open_driver(third_party_server: None) -> Iterator[OpenDriver]:
    url, prefix = shared_server("redis").url, f"t{secrets.token_hex(4)}:"
    drivers: list[RedisDriver] = []

    def open_driver(lease: float = 30) -> RedisDriver:
        options = {"envelope": "kombu", "global_keyprefix": prefix, "lease": lease}
        driver = RedisDriver(Parameters().with_url(url).address(options))
        driver.register_queue(QueueInfo(Q, {"x-redis-layout": "sorted"}))
        driver.declare(QueueInfo(Q, {}))
        drivers.append(driver)
        return driver

    yield open_driver
    for driver in drivers:
        driver.close()


def put(driver: RedisDriver, *bodies: bytes, delay: int = 0, priority: int | None = None) -> None:
    messages = [Message("", Q, Properties(priority=priority), body) for body in bodies]
    answer = driver.put([Outgoing(Q, message, delay=delay) for message in messages])
    assert not answer.refused


def lease(driver: RedisDriver, limit: int = 100, wait: float = 0) -> list[Leased]:
    return driver.lease([(Q, limit)], wait)


def expire_leases(driver: RedisDriver) -> None:
    layout = driver.layouts[Q]
    leases = layout.keys[-4]
    for member in driver.client.zrange(leases, 0, -1):
        driver.client.zadd(leases, {member: 1})
    for layout in driver.layouts.values():
        layout.last_expiry_check = 0.0


def test_messages_are_leased_in_order(open_driver: OpenDriver) -> None:
    driver = open_driver()
    put(driver, b"1", b"2", b"3")
    assert driver.size(Q) == 3
    assert bodies(lease(driver, 2)) == [b"1", b"2"]
    assert bodies(lease(driver, 2)) == [b"3"]
    assert driver.size(Q) == 0


def test_a_leased_message_is_hidden_from_other_clients(open_driver: OpenDriver) -> None:
    one, other = open_driver(), open_driver()
    put(one, b"1")
    [mine] = lease(one)
    assert lease(other) == []
    assert one.ack([mine]) == []
    assert one.ack([mine]) == [mine]


def test_requeued_messages_keep_their_order_ahead_of_ready_ones(open_driver: OpenDriver) -> None:
    driver = open_driver()
    put(driver, b"1", b"2", b"3", b"4")
    first = lease(driver, 3)
    driver.nack([first[0], first[2], first[1]])
    again = lease(driver)
    assert bodies(again) == [b"1", b"2", b"3", b"4"]
    assert [each.deliveries for each in again] == [1, 1, 1, 0]


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 2, 0), (0, 2, 1)])
def test_messages_requeued_one_by_one_keep_their_position(
    open_driver: OpenDriver, order: list[int]
) -> None:
    driver = open_driver()
    put(driver, b"1", b"2", b"3", b"4")
    first = lease(driver, 3)
    for index in order:
        driver.nack([first[index]])
    [again] = lease(driver, 1)
    assert again.message.body == b"1"
    driver.nack([again])
    leases = lease(driver)
    assert bodies(leases) == [b"1", b"2", b"3", b"4"]
    driver.ack(leases)
    assert not driver.client.keys(f"{driver.layouts[Q].keys[-2]}:*")


def test_an_expired_lease_is_lost_to_its_owner(open_driver: OpenDriver) -> None:
    late, other = open_driver(), open_driver()
    put(late, b"1", b"2")
    mine = lease(late)
    expire_leases(late)
    assert late.size(Q) == 2
    theirs = lease(other)
    assert bodies(theirs) == [b"1", b"2"]
    assert late.ack(mine) == mine
    assert late.renew(mine) == mine
    late.nack(mine)
    assert other.renew(theirs) == []
    assert other.ack(theirs) == []
    assert lease(late) == []


def test_a_renewed_lease_does_not_expire(open_driver: OpenDriver) -> None:
    driver = open_driver()
    put(driver, b"1")
    mine = lease(driver)
    expire_leases(driver)
    assert driver.renew(mine) == []
    assert lease(driver) == []
    assert driver.ack(mine) == []


def test_a_delayed_requeue_ends_the_lease_and_hides_the_message_until_due(
    open_driver: OpenDriver,
) -> None:
    driver = open_driver()
    put(driver, b"1")
    mine = lease(driver)
    driver.nack(mine, 60_000)
    assert (lease(driver), driver.size(Q)) == ([], 0)
    assert driver.ack(mine) == mine
    put(driver, b"2")
    driver.client.zadd(driver.layouts[Q].keys[-3], {mine[0].token[0]: 1})
    assert bodies(lease(driver)) == [b"1", b"2"]


def test_a_delayed_message_joins_the_back_of_the_queue(open_driver: OpenDriver) -> None:
    driver = open_driver()
    put(driver, b"late", delay=1)
    put(driver, b"early")
    found: list[bytes] = []
    while len(found) < 2:
        found += bodies(lease(driver, wait=0.5))
    assert found == [b"early", b"late"]


def test_a_priority_is_preserved_across_a_delay_and_a_lease(open_driver: OpenDriver) -> None:
    driver = open_driver()
    put(driver, b"nine", priority=9, delay=1)
    found: list[Leased] = []
    while not found:
        found = lease(driver, wait=0.5)
    driver.nack(found)
    put(driver, b"zero")
    assert bodies(lease(driver)) == [b"zero", b"nine"]


def test_purge_deletes_ready_messages_and_keeps_leased_ones(open_driver: OpenDriver) -> None:
    driver = open_driver()
    put(driver, b"1")
    put(driver, b"2", priority=9)
    put(driver, b"3")
    [mine] = lease(driver, 1)
    assert driver.purge(Q) == 2
    assert driver.ack([mine]) == []


def test_data_without_an_envelope_is_read_as_a_foreign_message(open_driver: OpenDriver) -> None:
    driver = open_driver()
    key = driver.layouts[Q].keys[0]
    driver.client.lpush(key, b'{"a": 1}', b"\xff", b"[ALARM]")
    found = lease(driver)
    assert bodies(found) == [b'{"a": 1}', b"\xff", b"[ALARM]"]
    kinds = [each.message.properties.content_type for each in found]
    assert kinds == ["application/json", None, None]
    assert driver.ack(found) == []


def test_a_consumer_waits_on_the_list_that_had_the_latest_message(open_driver: OpenDriver) -> None:
    driver, awaited = open_driver(), []
    driver.register_queue(QueueInfo("idle", {}))
    driver.client.blmove = lambda key, *_: awaited.append(key.decode())
    put(driver, b"request")
    for _ in range(3):
        driver.lease([("idle", 1), (Q, 1)], 1.0)
    assert awaited == [driver.queue_location(Q)] * 2


def test_the_expiry_time_is_preserved() -> None:
    layout = ListLayout(Q, "mine", KombuNames())
    outgoing = Outgoing(Q, Message("", Q, Properties(), b""), expires=5)
    _, [command, key, text] = layout.put(outgoing)
    assert (command, key) == ("LPUSH", Q)
    assert layout.decode([[b"1:1:c", text.encode(), 0]], "c")[0].expires == 5


def test_kombus_redelivered_flag_counts_as_a_delivery() -> None:
    layout = ListLayout(Q, "mine", KombuNames())
    text = encode_envelope(Message("", Q, Properties(), b""))
    given: Any = text.replace('"delivery_info": {', '"delivery_info": {"redelivered": true, ')
    assert layout.decode([[b"1:1:c", given.encode(), 0]], "c")[0].deliveries == 1
    assert layout.decode([[b"1:1:c", text.encode(), 3]], "c")[0].deliveries == 3


def test_abandon_requeues_only_its_own_leases_in_order(open_driver: OpenDriver) -> None:
    one, other = open_driver(), open_driver()
    put(one, b"0", b"1", b"2", b"3")
    kept = lease(other, 1)
    lease(one, 2)
    one.abandon()
    assert bodies(lease(other)) == [b"1", b"2", b"3"]
    assert other.ack(kept) == []
