"""Libraries that publish and consume. Queues are durable, and messages persistent and acked."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import aio_pika
import kombu
import nats
import pika

import minibroker_client
from minibroker_client import aio

from .library import PREFETCH, TIMEOUT, Library

__all__ = ["AioPika", "Kombu", "NatsPy", "OurAsyncMessages", "OurMessages", "Pika"]


class Kombu(Library):
    name = "Kombu"
    module: Any = kombu

    def open(self) -> None:
        self._connection, self._producer = self._connect(confirm=True)
        self._queue = self.module.Queue(self.queue, routing_key=self.queue)(self._producer.channel)
        self._queue.declare()
        self._unconfirmed = None

    def _connect(self, *, confirm: bool) -> tuple[Any, Any]:
        options = {**self.options, "confirm_publish": confirm}
        connection = self.module.Connection(self.url, transport_options=options)
        self.closing.enter_context(connection)
        return connection, connection.Producer(connection.default_channel, routing_key=self.queue)

    def publish(self, body: Any) -> None:
        self._producer.publish(body, delivery_mode=2)

    def publish_unconfirmed(self, bodies: list[Any]) -> None:
        self._unconfirmed = producer = self._unconfirmed or self._connect(confirm=False)[1]
        for body in bodies:
            producer.publish(body, delivery_mode=2)
        producer.channel.queue_declare(self.queue, passive=True)

    def fill(self, bodies: list[Any]) -> None:
        if self.url.startswith("amqp"):
            self.publish_unconfirmed(bodies)
            return
        for body in bodies:
            self.publish(body)

    def get(self) -> None:
        while (message := self._queue.get(accept=["application/json"])) is None:
            pass
        assert message.payload
        message.ack()

    def consume(self, number: int) -> None:
        received = []

        def receive(body: Any, message: Any) -> None:
            received.append(body)
            message.ack()

        with self._connection.Consumer(
            self._queue, callbacks=[receive], prefetch_count=PREFETCH, auto_declare=False
        ):
            while len(received) < number:
                self._connection.drain_events(timeout=TIMEOUT)


class OurMessages(Kombu):
    name, is_ours = "blocking", True
    module = minibroker_client

    def fill(self, bodies: list[Any]) -> None:
        options = {"confirm_window": PREFETCH}
        with self.module.Connection(self.url, transport_options=options) as connection:
            producer = connection.Producer(routing_key=self.queue)
            for body in bodies:
                producer.publish(body, delivery_mode=2)

    def iterate(self, number: int) -> None:
        with self._connection.SimpleQueue(self._queue) as queue:
            for _ in range(number):
                message = queue.get(timeout=TIMEOUT)
                assert message.payload
                message.ack()


class Pika(Library):
    name = "pika"
    PERSISTENT = pika.BasicProperties(content_type="application/json", delivery_mode=2)

    def open(self) -> None:
        self._connection = pika.BlockingConnection(pika.URLParameters(self.url))
        self.closing.enter_context(self._connection)
        self._channel, self._unconfirmed = self._connection.channel(), None
        self._channel.confirm_delivery()
        self._channel.queue_declare(self.queue, durable=True)

    def publish(self, body: Any) -> None:
        self._channel.basic_publish("", self.queue, json.dumps(body), self.PERSISTENT)

    def publish_unconfirmed(self, bodies: list[Any]) -> None:
        self._unconfirmed = channel = self._unconfirmed or self._connection.channel()
        for body in bodies:
            channel.basic_publish("", self.queue, json.dumps(body), self.PERSISTENT)
        channel.queue_declare(self.queue, passive=True)

    fill = publish_unconfirmed

    def get(self) -> None:
        method, _, body = self._channel.basic_get(self.queue)
        json.loads(body)
        self._channel.basic_ack(method.delivery_tag)

    def consume(self, number: int) -> None:
        self._channel.basic_qos(prefetch_count=PREFETCH)
        deliveries = self._channel.consume(self.queue)
        for _ in range(number):
            method, _, body = next(deliveries)
            json.loads(body)
            self._channel.basic_ack(method.delivery_tag)
        self._channel.cancel()


class AsyncMessageLibrary(Library):
    is_async = True

    async def close(self) -> None:
        await self._connection.close()

    async def fill(self, bodies: list[Any]) -> None:
        for first in range(0, len(bodies), PREFETCH):
            await asyncio.gather(*map(self.publish, bodies[first : first + PREFETCH]))


class OurAsyncMessages(AsyncMessageLibrary):
    name, is_ours = "asyncio", True

    async def open(self) -> None:
        self._connection = await aio.connect(self.url)
        self._channel, self._unconfirmed = await self._connection.channel(), None
        self._queue = await self._channel.declare_queue(self.queue, durable=True)
        self._producer = aio.Producer(self._channel, routing_key=self.queue)

    async def publish(self, body: Any) -> None:
        await self._producer.publish(body)

    async def publish_unconfirmed(self, bodies: list[Any]) -> None:
        self._unconfirmed = self._unconfirmed or await self._connection.channel(confirm=False)
        producer = aio.Producer(self._unconfirmed, routing_key=self.queue)
        for body in bodies:
            await producer.publish(body)
        await self._unconfirmed.declare_queue(self.queue, passive=True)

    async def get(self) -> None:
        while (message := await self._queue.get()) is None:
            pass
        assert message.payload
        message.ack()

    async def consume(self, number: int, prefetch: int = PREFETCH) -> None:
        await self._channel.qos(prefetch)
        async with self._queue.iterator() as messages:
            for _ in range(number):
                message = await anext(messages)
                assert message.payload
                message.ack()

    async def iterate(self, number: int) -> None:
        await self.consume(number, 0)


class AioPika(AsyncMessageLibrary):
    name = "aio-pika"

    async def open(self) -> None:
        self._connection = await aio_pika.connect(self.url)
        self._channel, self._unconfirmed = await self._connection.channel(), None
        self._queue = await self._channel.declare_queue(self.queue, durable=True)

    async def publish(self, body: Any, channel: Any = None) -> None:
        message = aio_pika.Message(json.dumps(body).encode(), delivery_mode=2)
        await (channel or self._channel).default_exchange.publish(message, self.queue)

    async def publish_unconfirmed(self, bodies: list[Any]) -> None:
        if self._unconfirmed is None:
            self._unconfirmed = await self._connection.channel(publisher_confirms=False)
        for body in bodies:
            await self.publish(body, self._unconfirmed)
        await self._unconfirmed.declare_queue(self.queue, passive=True)

    async def get(self) -> None:
        message = await self._queue.get()
        json.loads(message.body)
        await message.ack()

    async def consume(self, number: int) -> None:
        await self._channel.set_qos(PREFETCH)
        async with self._queue.iterator() as messages:
            for _ in range(number):
                message = await anext(messages)
                json.loads(message.body)
                await message.ack()


class NatsPy(AsyncMessageLibrary):
    """A work-queue stream with a pull consumer. `get` waits until the server has its ack."""

    name = "nats-py"

    async def open(self) -> None:
        self._connection = await nats.connect(self.url)
        self._stream = self._connection.jetstream()
        await self._stream.add_stream(name=self.queue, subjects=[self.queue], retention="workqueue")
        self._pull = await self._stream.pull_subscribe(self.queue, "c")

    async def publish(self, body: Any) -> None:
        await self._stream.publish(self.queue, json.dumps(body).encode())

    async def get(self) -> None:
        [message] = await self._pull.fetch(1, TIMEOUT)
        json.loads(message.data)
        await message.ack_sync()

    async def consume(self, number: int) -> None:
        while number:
            for message in await self._pull.fetch(min(PREFETCH, number), TIMEOUT):
                json.loads(message.data)
                await message.ack()
                number -= 1
        await self._connection.flush()
