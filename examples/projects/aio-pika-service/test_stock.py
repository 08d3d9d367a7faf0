from collections.abc import AsyncIterator, Callable

import pytest
import pytest_asyncio
from aio_pika.abc import AbstractRobustConnection
from minibroker.testing import TestBroker
from minibroker_client import Connection

from stock import Stock, serve

PlaceOrder = Callable[..., None]


@pytest.fixture
def stock() -> Stock:
    return Stock({"tea": 5})


@pytest_asyncio.fixture
async def service(broker_url: str, stock: Stock) -> AsyncIterator[AbstractRobustConnection]:
    async with serve(f"{broker_url}?reconnect_interval=0.1", stock) as connection:
        yield connection


@pytest.fixture
def place_order(service: AbstractRobustConnection, broker_connection: Connection) -> PlaceOrder:
    producer = broker_connection.Producer(exchange="shop")
    return lambda **order: producer.publish(order, routing_key="order.placed")


async def test_stock_is_reserved_until_it_runs_out(
    broker: TestBroker, stock: Stock, place_order: PlaceOrder
) -> None:
    place_order(id=1, article="tea", count=3)
    place_order(id=2, article="tea", count=3)
    await broker.settle_async()
    broker.assert_published("shop", "stock.reserved", {"order": 1}, times=1)
    broker.assert_published("shop", "stock.short", {"order": 2}, times=1)
    assert stock.available == {"tea": 2}


async def test_repeatedly_failing_order_is_dead_lettered(
    broker: TestBroker, place_order: PlaceOrder
) -> None:
    place_order(id=1, article="gold", count=1)
    await broker.settle_async()
    broker.assert_dead_lettered("stock.orders", reason="delivery_limit", to="stock.failed")


async def test_order_is_reserved_once_despite_a_lost_connection(
    broker: TestBroker, stock: Stock, place_order: PlaceOrder
) -> None:
    broker.faults.after(publish=1, routing_key="stock.reserved").close_connection(320)
    place_order(id=1, article="tea", count=3)
    await broker.settle_async(consumed=["stock.orders"])  # wait for the service to reconnect
    broker.assert_published("shop", "stock.reserved", {"order": 1}, times=2)
    broker.assert_queue("stock.orders", ready=0, unacked=0)
    assert stock.available == {"tea": 2}
