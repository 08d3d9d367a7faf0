"""The billing service on aio-pika."""

import asyncio
from contextlib import asynccontextmanager, suppress

import aio_pika
from aio_pika.exceptions import DeliveryError
from shop import delivery_mode, is_durable


@asynccontextmanager
async def serving(url, ledger, bug):
    async def bill(order):
        invoice = aio_pika.Message(
            ledger.charge_json(order.body),
            content_type="application/json",
            delivery_mode=delivery_mode(bug),
        )
        with suppress(*[DeliveryError] * (bug == "ignored nack")):
            await channel.default_exchange.publish(invoice, "invoices")

    async def handle(order):
        if bug == "ack before the work":
            await order.ack()
        if bug in {"ack before the work", "auto-ack"}:
            await bill(order)
            return
        async with order.process(requeue=bug != "rejected"):
            await bill(order)

    connect = aio_pika.connect if bug == "no reconnect" else aio_pika.connect_robust
    async with await connect(f"{url}?reconnect_interval=0.01") as connection:
        channel = await connection.channel(publisher_confirms=bug != "no confirms")
        await channel.declare_queue("invoices", durable=is_durable(bug))
        orders = await channel.declare_queue("orders", durable=True)
        await orders.consume(handle, no_ack=bug == "auto-ack")
        yield


async def serve(url, ledger, bug):
    async with serving(url, ledger, bug):
        await asyncio.Future()
