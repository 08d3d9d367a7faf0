"""The order service with Kombu, over py-amqp."""

from __future__ import annotations

import uuid
from typing import Any

from amqp.exceptions import MessageNacked
from kombu import Connection, Consumer, Exchange, Producer, Queue

from .shop import EXCHANGE, HALF_AN_HOUR, PARKED, TRIES, Handle, Order, OrderRejected, queues, tries

__all__ = ["KombuShop"]


class KombuShop:
    """See `Shop`."""

    def __init__(self, url: str, retry_after: int = HALF_AN_HOUR) -> None:
        self.url = url
        self.exchange = Exchange(EXCHANGE, "direct")
        self.queues = {
            name: Queue(name, queue_arguments=dict(arguments))
            for name, arguments in queues(retry_after).items()
        }
        self.queues["orders"].exchange = self.exchange
        self.queues["orders"].routing_key = "eu"

    def connect(self) -> Connection:
        return Connection(self.url, transport_options={"confirm_publish": True})

    def declare(self) -> None:
        with self.connect() as connection:
            for queue in self.queues.values():
                queue(connection.default_channel).declare()

    def place(self, order: Order, *, region: str = "eu", priority: int = 0) -> None:
        returned: list[object] = []
        with self.connect() as connection:
            producer = Producer(connection, on_return=lambda *why: returned.append(why))
            try:
                producer.publish(
                    order,
                    exchange=self.exchange,
                    routing_key=region,
                    message_id=str(order["id"]),
                    priority=priority,
                    mandatory=True,
                )
            except MessageNacked as error:
                raise OrderRejected(order) from error
        if returned:
            raise OrderRejected(order, returned)

    def work(self, handle: Handle) -> None:
        with self.connect() as connection:

            def on_order(body: Order, message: Any) -> None:
                try:
                    handle(body)
                except ValueError:
                    if tries(message.headers) < TRIES:
                        message.reject()
                        return
                    Producer(connection).publish(body, routing_key=PARKED)
                message.ack()

            with Consumer(
                connection, self.queues["orders"], callbacks=[on_order], prefetch_count=1
            ):
                while True:
                    connection.drain_events()

    def price(self, order: Order) -> int:
        request_id, answers = str(uuid.uuid4()), []

        def answered(body: int, message: Any) -> None:
            if message.properties["correlation_id"] == request_id:
                answers.append(body)

        with self.connect() as connection:
            reply_queue = Queue(f"prices.{request_id}", exclusive=True, auto_delete=True)
            with Consumer(connection, reply_queue, callbacks=[answered], no_ack=True):
                Producer(connection).publish(
                    order,
                    routing_key="prices",
                    reply_to=reply_queue.name,
                    correlation_id=request_id,
                )
                while not answers:
                    connection.drain_events(timeout=20)
        return answers[0]

    def answer(self) -> None:
        with self.connect() as connection:

            def on_request(body: Order, message: Any) -> None:
                metadata = message.properties
                Producer(connection).publish(
                    sum(body["prices"]),
                    routing_key=metadata["reply_to"],
                    correlation_id=metadata["correlation_id"],
                )
                message.ack()

            with Consumer(connection, self.queues["prices"], callbacks=[on_request]):
                while True:
                    connection.drain_events()
