from collections.abc import AsyncIterator, Callable

import pytest
import pytest_asyncio
from minibroker.testing import TestBroker
from minibroker_client import Connection

from payments import ATTEMPTS, Order, declare, make_broker

ORDER = {"id": 7, "amount": 30}

PlaceOrder = Callable[[], None]


class Bank:
    """A fake bank. Like the real one, it charges each order ID only once."""

    def __init__(self) -> None:
        self.reachable = True
        self.charged: set[int] = set()

    async def charge(self, order: Order) -> None:
        if not self.reachable:
            raise ConnectionError("the bank is unreachable")
        self.charged.add(order.id)


@pytest.fixture
def bank() -> Bank:
    return Bank()


@pytest_asyncio.fixture(autouse=True)
async def service(broker_url: str, bank: Bank) -> AsyncIterator[None]:
    async with make_broker(broker_url, bank.charge, reconnect_interval=0.01) as service:
        await declare(service)
        await service.start()
        yield


@pytest.fixture
def place_order(broker_connection: Connection) -> PlaceOrder:
    producer = broker_connection.Producer()
    return lambda: producer.publish(ORDER, exchange="shop", routing_key="order.placed")


async def wait_for_retries(broker: TestBroker) -> None:
    """Let every attempt take place, because a broker fault can cause a further one."""
    for _ in range(ATTEMPTS):
        await broker.settle_async()
        broker.clock.advance("10m")
    await broker.settle_async()


async def test_order_is_charged_and_an_event_is_published(
    broker: TestBroker, place_order: PlaceOrder, bank: Bank
) -> None:
    place_order()
    await wait_for_retries(broker)
    assert bank.charged == {7}
    broker.assert_published("shop", "order.paid", {"order": 7}, times=1)


async def test_payment_is_retried_after_ten_minutes(
    broker: TestBroker, place_order: PlaceOrder, bank: Bank
) -> None:
    bank.reachable = False
    place_order()
    await broker.settle_async()
    broker.assert_dead_lettered("payments", reason="rejected", to="payments.later")
    bank.reachable = True
    broker.clock.advance("10m")
    await broker.settle_async()
    assert bank.charged == {7}
    await wait_for_retries(broker)
    broker.assert_published("shop", "order.paid", {"order": 7}, times=1)


async def test_order_is_parked_after_three_attempts(
    broker: TestBroker, place_order: PlaceOrder, bank: Bank
) -> None:
    bank.reachable = False
    place_order()
    await wait_for_retries(broker)
    broker.assert_queue("payments.failed", bodies=[ORDER])
    assert not bank.charged
