"""Tests of the order service with the test kit's fixtures, run here on the test broker.

`test_real_broker` runs the same tests on RabbitMQ.
"""

from __future__ import annotations

import threading

import pytest

from .shop import PARKED, OrderRejected, Shop
from .with_aio_pika import AioPikaShop
from .with_kombu import KombuShop
from .with_pika import PikaShop

pytestmark = pytest.mark.usefixtures("collect_leaked_sockets")
SHORT_RETRY_DELAY = 50
"""The retry delay in milliseconds for tests that cannot advance the clock."""
real_time = pytest.mark.broker(clock="system")


@pytest.fixture(params=[PikaShop, KombuShop, AioPikaShop])
def kind(request: pytest.FixtureRequest) -> type[Shop]:
    kind: type[Shop] = request.param
    return kind


@pytest.fixture
def shop(kind: type[Shop], broker_url: str) -> Shop:
    shop = kind(broker_url)
    shop.declare()
    return shop


@pytest.fixture
def fast_retry_shop(kind: type[Shop], broker_url: str) -> Shop:
    shop = kind(broker_url, SHORT_RETRY_DELAY)
    shop.declare()
    return shop


def test_an_order_is_handled_once(shop, broker, broker_consumer):
    handled = []
    broker_consumer(shop.work, handled.append)
    shop.place({"id": 7})
    broker.settle()
    assert handled == [{"id": 7}]
    broker.assert_queue("orders", ready=0, unacked=0, consumers=1)


def test_order_is_persistent_and_has_its_properties(shop, broker):
    shop.place({"id": 7}, priority=2)
    broker.assert_published(
        "shop",
        "eu",
        {"id": 7},
        message_id="7",
        delivery_mode=2,
        priority=2,
        mandatory=True,
        times=1,
    )
    (order,) = broker.messages("orders")
    assert order.properties.content_type == "application/json"


def test_unroutable_order_is_an_error(shop, broker):
    with pytest.raises(OrderRejected):
        shop.place({"id": 7}, region="moon")
    broker.assert_queue("orders", ready=0)


def test_order_for_a_full_queue_is_an_error(shop, broker):
    for number in range(5):
        shop.place({"id": number})
    with pytest.raises(OrderRejected):
        shop.place({"id": 5})
    broker.assert_queue("orders", bodies=[{"id": number} for number in range(5)])


def test_urgent_orders_are_handled_first(shop, broker, broker_consumer):
    for number, priority in enumerate([0, 1, 9, 1]):
        shop.place({"id": number}, priority=priority)
    handled = []
    broker_consumer(shop.work, lambda order: handled.append(order["id"]))
    broker.settle()
    assert handled == [2, 1, 3, 0]


@real_time
def test_failed_order_is_retried(fast_retry_shop, broker, broker_consumer):
    tried = []

    def fail_once(order):
        tried.append(order)
        if len(tried) == 1:
            raise ValueError(order)

    broker_consumer(fast_retry_shop.work, fail_once)
    fast_retry_shop.place({"id": 7})
    broker.assert_dead_lettered("orders.retry", reason="expired", to="orders", within=20)
    broker.settle()
    assert tried == [{"id": 7}] * 2
    broker.assert_dead_lettered("orders", reason="rejected", to="orders.retry", times=1)


@real_time
def test_an_order_that_fails_three_times_is_parked(fast_retry_shop, broker, broker_consumer):
    tried = []

    def fail(order):
        tried.append(order)
        raise ValueError(order)

    broker_consumer(fast_retry_shop.work, fail)
    fast_retry_shop.place({"id": 7})
    broker.assert_queue(PARKED, bodies=[{"id": 7}], within=20)
    assert len(tried) == 3


def test_an_order_is_tried_again_after_half_an_hour(shop, broker, broker_clock, broker_consumer):
    times = []

    def fail(order):
        times.append(broker_clock.now())
        raise ValueError(order)

    broker_consumer(shop.work, fail)
    shop.place({"id": 7})
    broker.settle()
    broker_clock.advance("2h")
    assert [time - times[0] for time in times] == [0, 1_800_000, 3_600_000]
    broker.assert_queue(PARKED, ready=1)


def test_two_workers_share_the_orders(shop, broker, broker_consumer):
    both, handled = threading.Barrier(2, timeout=20), []

    def handle(order):
        both.wait()  # until the other worker also has an order
        handled.append(order["id"])

    for _ in range(2):
        broker_consumer(shop.work, handle)
    for number in range(4):
        shop.place({"id": number})
    broker.settle()
    assert sorted(handled) == [0, 1, 2, 3]


def test_order_is_redelivered_when_its_worker_disconnects(shop, broker, broker_consumer):
    begun, handled, end = threading.Event(), [], threading.Event()

    def hang(_):
        begun.set()
        end.wait(20)
        raise ConnectionError("the machine is off")

    first = broker_consumer(shop.work, hang)
    shop.place({"id": 7})
    assert begun.wait(20)
    broker.assert_queue("orders", ready=0, unacked=1)
    end.set()
    with pytest.raises(ConnectionError, match="off"):
        first.join()
    broker_consumer(shop.work, handled.append)
    broker.settle()
    assert handled == [{"id": 7}]


def test_price_reply_reaches_the_requester(shop, broker, broker_consumer):
    broker_consumer(shop.answer)
    assert shop.price({"id": 7, "prices": [3, 4]}) == 7
    assert shop.price({"id": 8, "prices": [5]}) == 5
    broker.settle()
    broker.assert_queue("prices", ready=0, unacked=0)


def test_a_topology_that_has_changed_is_an_error(kind, shop, broker, broker_url):
    with pytest.raises(Exception, match="(?i)precondition.failed.*x-message-ttl"):
        kind(broker_url, 1000).declare()
