"""Charges cards: consumes `order.placed`, and publishes `order.paid`.

If the bank is unreachable, an order waits for ten minutes in `payments.later` and is then retried.
After three attempts it is parked in `payments.failed`.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable
from typing import Any

from faststream import AckPolicy, FastStream
from faststream.rabbit import ExchangeType, RabbitBroker, RabbitExchange, RabbitMessage, RabbitQueue
from pydantic import BaseModel

SHOP = RabbitExchange("shop", type=ExchangeType.TOPIC, durable=True)
PAYMENTS = RabbitQueue(
    "payments",
    durable=True,
    routing_key="order.placed",
    arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "payments.later"},
)
LATER = RabbitQueue(
    "payments.later",
    durable=True,
    arguments={
        "x-message-ttl": 10 * 60 * 1000,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "payments",
    },
)
FAILED = RabbitQueue("payments.failed", durable=True)
ATTEMPTS = 3
SHUTDOWN_TIMEOUT = 10
"""Seconds to let an order in progress finish on shutdown."""


class Order(BaseModel):
    """An order. It may be delivered twice, so the bank deduplicates by `id`."""

    id: int
    amount: int


class Paid(BaseModel):
    """The `order.paid` event."""

    order: int


Charge = Callable[[Order], Awaitable[None]]


def rejection_count(message: RabbitMessage) -> int:
    """Return how often this service has rejected the message, according to `x-death`."""
    deaths: list[dict[str, Any]] = message.headers.get("x-death", [])
    return sum(death["count"] for death in deaths if death["queue"] == PAYMENTS.name)


def make_broker(url: str, charge: Charge, reconnect_interval: float = 5) -> RabbitBroker:
    """Create the service. Call `start` on the result to begin consuming."""
    broker = RabbitBroker(
        url, graceful_timeout=SHUTDOWN_TIMEOUT, reconnect_interval=reconnect_interval
    )

    # The message is rejected if the handler raises, and acked after the result is published.
    @broker.subscriber(PAYMENTS, SHOP, ack_policy=AckPolicy.REJECT_ON_ERROR)
    async def pay(order: Order, message: RabbitMessage) -> None:
        try:
            await charge(order)
        except ConnectionError:
            if rejection_count(message) + 1 < ATTEMPTS:
                raise
            await broker.publish(order, FAILED, persist=True)
        else:
            await broker.publish(Paid(order=order.id), "order.paid", SHOP, persist=True)

    return broker


async def declare(broker: RabbitBroker) -> None:
    """Declare the queues that have no subscriber to declare them."""
    for queue in (LATER, FAILED):
        await broker.declare_queue(queue)


async def charge_at_the_bank(order: Order) -> None:
    """Do nothing. A real service would call a payment provider here."""


async def main() -> None:
    """Serve until SIGTERM or Ctrl-C."""
    broker = make_broker(os.environ["AMQP_URL"], charge_at_the_bank)
    await broker.connect()
    await declare(broker)
    await FastStream(broker).run()


if __name__ == "__main__":
    asyncio.run(main())
