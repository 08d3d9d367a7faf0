"""Reserves stock: consumes `order.placed`, and publishes `stock.reserved` or `stock.short`.

An order that fails six times is dead-lettered to the queue `stock.failed`.
"""

import asyncio
import json
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

import aio_pika
from aio_pika.abc import AbstractIncomingMessage, AbstractRobustConnection

FAILED = {"x-queue-type": "quorum"}
ORDERS = {
    "x-queue-type": "quorum",
    "x-delivery-limit": 5,  # retries after the first attempt; a lost connection counts as one
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "stock.failed",
}
PREFETCH = 20
"""Maximum number of orders that are processed concurrently."""
SHUTDOWN_TIMEOUT = 10
"""Seconds to let orders finish on shutdown. Unfinished orders are redelivered."""


@dataclass
class Stock:
    """The quantity of each article in stock. A real service would use a database."""

    available: dict[str, int]
    results: dict[int, bool] = field(default_factory=dict)

    def reserve(self, order: int, article: str, count: int) -> bool:
        """Reserve articles, and return whether there were enough. Idempotent per order."""
        if order not in self.results:
            self.results[order] = enough = self.available[article] >= count
            if enough:
                self.available[article] -= count
        return self.results[order]


@asynccontextmanager
async def serve(url: str, stock: Stock) -> AsyncIterator[AbstractRobustConnection]:
    """Process orders until the context exits, reconnecting whenever the connection is lost."""
    async with await aio_pika.connect_robust(url) as connection:
        channel = await connection.channel()
        await channel.set_qos(prefetch_count=PREFETCH)
        shop = await channel.declare_exchange("shop", aio_pika.ExchangeType.TOPIC, durable=True)
        await channel.declare_queue("stock.failed", durable=True, arguments=FAILED)
        orders = await channel.declare_queue("stock.orders", durable=True, arguments=ORDERS)
        await orders.bind(shop, "order.placed")
        slots = asyncio.Semaphore(PREFETCH)

        async def reserve(message: AbstractIncomingMessage) -> None:
            async with slots, message.process(requeue=True):  # acks on exit
                order = json.loads(message.body)
                enough = stock.reserve(order["id"], order["article"], order["count"])
                event = aio_pika.Message(
                    json.dumps({"order": order["id"]}).encode(),
                    content_type="application/json",
                    delivery_mode=aio_pika.DeliveryMode.PERSISTENT,
                )
                # This returns once the broker has confirmed the event.
                await shop.publish(event, "stock.reserved" if enough else "stock.short")

        await orders.consume(reserve)
        yield connection
        with suppress(TimeoutError):
            async with asyncio.timeout(SHUTDOWN_TIMEOUT):
                for _ in range(PREFETCH):  # each order in progress holds a slot
                    await slots.acquire()


async def main() -> None:
    """Serve until SIGTERM or Ctrl-C."""
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with serve(os.environ["AMQP_URL"], Stock({"tea": 100, "cups": 20})):
        await stop.wait()


if __name__ == "__main__":
    asyncio.run(main())
