"""A shop that cancels orders that are not paid within 30 minutes.

The endpoint publishes each order to a queue with a TTL. Expired messages are dead-lettered to a
second queue, which the application consumes.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from uuid import uuid4

import aio_pika
from aio_pika.abc import AbstractIncomingMessage
from aio_pika.exceptions import AMQPError, ChannelInvalidStateError
from fastapi import FastAPI, HTTPException

DUE = {"x-queue-type": "quorum"}
OPEN = {
    **DUE,
    "x-message-ttl": 30 * 60_000,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "orders.due",
}
orders: dict[str, str] = {}
"""The state of each order, by order number. A real shop would use a database."""


async def cancel_unpaid(message: AbstractIncomingMessage) -> None:
    """Cancel an order whose payment deadline has passed, unless it was paid."""
    async with message.process(requeue=True):  # acks on exit
        number = message.body.decode()
        if orders.get(number) == "open":
            orders[number] = "cancelled"


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Declare the queues, and consume due orders while the application runs."""
    async with await aio_pika.connect_robust(os.environ["AMQP_URL"]) as connection:
        channel = await connection.channel()
        await channel.set_qos(prefetch_count=20)
        await channel.declare_queue("orders.open", durable=True, arguments=OPEN)
        due = await channel.declare_queue("orders.due", durable=True, arguments=DUE)
        await due.consume(cancel_unpaid)
        app.state.exchange = channel.default_exchange
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/orders", status_code=201)
async def place_order() -> dict[str, str]:
    """Create an order, and respond once the broker has confirmed its timer message."""
    number = str(uuid4())
    message = aio_pika.Message(number.encode(), delivery_mode=aio_pika.DeliveryMode.PERSISTENT)
    try:
        await app.state.exchange.publish(message, "orders.open", timeout=5)
    except (AMQPError, ChannelInvalidStateError, TimeoutError) as error:
        raise HTTPException(503, "try again later") from error
    orders[number] = "open"
    return {"number": number}


@app.post("/orders/{number}/payment", status_code=204)
async def pay(number: str) -> None:
    """Mark an open order as paid."""
    if orders.get(number) != "open":
        raise HTTPException(409, f"order {number} is {orders.get(number, 'unknown')}")
    orders[number] = "paid"


@app.get("/orders/{number}")
async def show(number: str) -> dict[str, str]:
    """Return the state of an order."""
    if number not in orders:
        raise HTTPException(404)
    return {"state": orders[number]}
