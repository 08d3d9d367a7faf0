from collections.abc import AsyncIterator

import pytest
import pytest_asyncio
from faststream.rabbit import RabbitBroker
from minibroker.testing import TestBroker

from payments import SHOP, Order, declare, make_broker


class Bank:
    """A fake bank that is unreachable for the first `failures` calls."""

    def __init__(self) -> None:
        self.failures = 0
        self.charged: list[int] = []

    async def charge(self, order: Order) -> None:
        if self.failures:
            self.failures -= 1
            raise ConnectionError("the bank is unreachable")
        self.charged.append(order.id)


@pytest.fixture
def bank() -> Bank:
    return Bank()


@pytest_asyncio.fixture
async def service(broker_url: str, bank: Bank) -> AsyncIterator[RabbitBroker]:
    async with make_broker(broker_url, bank.charge) as service:
        await declare(service)
        await service.start()
        yield service


async def test_order_is_charged_and_an_event_is_published(
    broker: TestBroker, service: RabbitBroker, bank: Bank
) -> None:
    await service.publish(Order(id=7, amount=30), "order.placed", SHOP)
    await broker.settle_async()
    assert bank.charged == [7]
    broker.assert_published("shop", "order.paid", {"order": 7}, times=1)


async def test_payment_is_retried_after_ten_minutes(
    broker: TestBroker, service: RabbitBroker, bank: Bank
) -> None:
    bank.failures = 1
    await service.publish(Order(id=7, amount=30), "order.placed", SHOP)
    await broker.settle_async()
    broker.assert_dead_lettered("payments", reason="rejected", to="payments.later")
    broker.clock.advance("10m")
    await broker.settle_async()
    assert bank.charged == [7]


async def test_order_is_parked_after_three_attempts(
    broker: TestBroker, service: RabbitBroker, bank: Bank
) -> None:
    bank.failures = 3
    await service.publish(Order(id=7, amount=30), "order.placed", SHOP)
    for _ in range(2):
        await broker.settle_async()
        broker.clock.advance("10m")
    await broker.settle_async()
    broker.assert_queue("payments.failed", bodies=[{"id": 7, "amount": 30}])
    assert bank.charged == []
