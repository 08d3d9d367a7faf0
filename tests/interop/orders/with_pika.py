"""The order service with pika."""

from __future__ import annotations

import json
import uuid
from typing import Any

import pika
from pika.exceptions import NackError, UnroutableError

from .shop import EXCHANGE, HALF_AN_HOUR, PARKED, TRIES, Handle, Order, OrderRejected, queues, tries

__all__ = ["PikaShop"]


class PikaShop:
    """See `Shop`."""

    def __init__(self, url: str, retry_after: int = HALF_AN_HOUR) -> None:
        self.parameters = pika.URLParameters(url)
        self.retry_after = retry_after

    def declare(self) -> None:
        with pika.BlockingConnection(self.parameters) as connection:
            channel = connection.channel()
            channel.exchange_declare(EXCHANGE, "direct", durable=True)
            for name, arguments in queues(self.retry_after).items():
                channel.queue_declare(name, durable=True, arguments=dict(arguments))
            channel.queue_bind("orders", EXCHANGE, "eu")

    def place(self, order: Order, *, region: str = "eu", priority: int = 0) -> None:
        properties = pika.BasicProperties(
            content_type="application/json",
            delivery_mode=2,
            message_id=str(order["id"]),
            priority=priority,
        )
        with pika.BlockingConnection(self.parameters) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            try:
                channel.basic_publish(
                    EXCHANGE, region, json.dumps(order).encode(), properties, mandatory=True
                )
            except (NackError, UnroutableError) as error:
                raise OrderRejected(order) from error

    def work(self, handle: Handle) -> None:
        def on_order(channel: Any, method: Any, properties: Any, body: bytes) -> None:
            try:
                handle(json.loads(body))
            except ValueError:
                if tries(properties.headers) < TRIES:
                    channel.basic_reject(method.delivery_tag, requeue=False)
                    return
                channel.basic_publish("", PARKED, body, properties)
            channel.basic_ack(method.delivery_tag)

        with pika.BlockingConnection(self.parameters) as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=1)
            channel.basic_consume("orders", on_order)
            channel.start_consuming()

    def price(self, order: Order) -> int:
        request_id = str(uuid.uuid4())
        with pika.BlockingConnection(self.parameters) as connection:
            channel = connection.channel()
            reply_queue = channel.queue_declare("", exclusive=True).method.queue
            properties = pika.BasicProperties(reply_to=reply_queue, correlation_id=request_id)
            channel.basic_publish("", "prices", json.dumps(order).encode(), properties)
            for _, answered, body in channel.consume(
                reply_queue, auto_ack=True, inactivity_timeout=20
            ):
                if body is None:
                    break
                if answered.correlation_id == request_id:
                    return int(body)
        raise TimeoutError("no reply to the price request")

    def answer(self) -> None:
        def on_request(channel: Any, method: Any, properties: Any, body: bytes) -> None:
            price = str(sum(json.loads(body)["prices"])).encode()
            metadata = pika.BasicProperties(correlation_id=properties.correlation_id)
            channel.basic_publish("", properties.reply_to, price, metadata)
            channel.basic_ack(method.delivery_tag)

        with pika.BlockingConnection(self.parameters) as connection:
            channel = connection.channel()
            channel.basic_consume("prices", on_request)
            channel.start_consuming()
