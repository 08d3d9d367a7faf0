"""The order service with aio-pika."""

from __future__ import annotations

import asyncio
import json
import uuid
from typing import Any

import aio_pika
from aio_pika.exceptions import DeliveryError

from .shop import EXCHANGE, HALF_AN_HOUR, PARKED, TRIES, Handle, Order, OrderRejected, queues, tries

__all__ = ["AioPikaShop"]


class AioPikaShop:
    """See `Shop`."""

    def __init__(self, url: str, retry_after: int = HALF_AN_HOUR) -> None:
        self.url = url
        self.retry_after = retry_after

    def declare(self) -> None:
        asyncio.run(self._declare())

    async def _declare(self) -> None:
        async with await aio_pika.connect(self.url) as connection:
            channel = await connection.channel()
            exchange = await channel.declare_exchange(EXCHANGE, "direct", durable=True)
            for name, arguments in queues(self.retry_after).items():
                queue = await channel.declare_queue(name, durable=True, arguments=dict(arguments))
                if name == "orders":
                    await queue.bind(exchange, "eu")

    def place(self, order: Order, *, region: str = "eu", priority: int = 0) -> None:
        asyncio.run(self._place(order, region, priority))

    async def _place(self, order: Order, region: str, priority: int) -> None:
        message = aio_pika.Message(
            json.dumps(order).encode(),
            content_type="application/json",
            delivery_mode=aio_pika.DeliveryMode.PERSISTENT,
            message_id=str(order["id"]),
            priority=priority,
        )
        async with await aio_pika.connect(self.url) as connection:
            channel = await connection.channel(on_return_raises=True)
            exchange = await channel.get_exchange(EXCHANGE, ensure=False)
            try:
                await exchange.publish(message, region)
            except DeliveryError as error:
                raise OrderRejected(order) from error

    async def work(self, handle: Handle) -> None:
        async with await aio_pika.connect(self.url) as connection:
            channel = await connection.channel()
            await channel.set_qos(prefetch_count=1)
            async for message in await channel.get_queue("orders"):
                try:
                    await asyncio.to_thread(handle, json.loads(message.body))
                except ValueError:
                    if tries(message.headers) < TRIES:
                        await message.reject()
                        continue
                    parked = aio_pika.Message(message.body, content_type=message.content_type)
                    await channel.default_exchange.publish(parked, PARKED)
                await message.ack()

    def price(self, order: Order) -> int:
        return asyncio.run(self._price(order))

    async def _price(self, order: Order) -> int:
        answer: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        request_id = str(uuid.uuid4())

        async def answered(message: Any) -> None:
            if message.correlation_id == request_id:
                answer.set_result(int(message.body))

        async with await aio_pika.connect(self.url) as connection:
            channel = await connection.channel()
            reply_queue = await channel.declare_queue(exclusive=True)
            await reply_queue.consume(answered, no_ack=True)
            message = aio_pika.Message(
                json.dumps(order).encode(), reply_to=reply_queue.name, correlation_id=request_id
            )
            await channel.default_exchange.publish(message, "prices")
            return await asyncio.wait_for(answer, 20)

    async def answer(self) -> None:
        async with await aio_pika.connect(self.url) as connection:
            channel = await connection.channel()
            async for message in await channel.get_queue("prices"):
                price = str(sum(json.loads(message.body)["prices"])).encode()
                reply = aio_pika.Message(price, correlation_id=message.correlation_id)
                await channel.default_exchange.publish(reply, message.reply_to)
                await message.ack()
