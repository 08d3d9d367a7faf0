"""A benchmark client that runs the same code with `minibroker_client` or with Kombu."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Any

import kombu

import minibroker_client

if TYPE_CHECKING:
    from ...harness.messages import Message

__all__ = ["KOMBU", "OURS", "Client", "Library"]

type Library = Any
"""A module with Kombu's API."""

OURS: Library = minibroker_client
KOMBU: Library = kombu

_numbers = count(1)


class Client:
    """A `memory://` connection with a producer, and a consumer whose callback acks.

    It declares an exchange and `queues` queues bound to it, all with unique names.
    """

    def __init__(self, library: Library, exchange_type: str = "direct", queues: int = 1) -> None:
        self.name = f"bench-{next(_numbers)}"
        self.received = 0
        self.connection = library.Connection(f"memory://{self.name}")
        self.channel = self.connection.channel()
        self.exchange = library.Exchange(self.name, type=exchange_type)(self.channel)
        self.exchange.declare()
        self.queues = [
            library.Queue(f"{self.name}-{number}", self.exchange, routing_key="key")(self.channel)
            for number in range(queues)
        ]
        for queue in self.queues:
            queue.declare()
        self.producer = library.Producer(self.channel, self.exchange, routing_key="key")
        self.consumer = library.Consumer(
            self.channel, self.queues, callbacks=[self.on_message], accept=["json"]
        )

    def on_message(self, _body: Any, message: Any) -> None:
        """Ack and count a message; the minimal consumer callback."""
        message.ack()
        self.received += 1

    def consume(self, prefetch: int | None = None) -> Client:
        """Start the consumer and return `self`."""
        if prefetch is not None:
            self.consumer.qos(prefetch_count=prefetch)
        self.consumer.consume()
        return self

    def one_by_one(self, messages: list[Message]) -> None:
        """Publish each message and drain its delivery from every queue."""
        publish, drain = self.producer.publish, self.connection.drain_events
        copies = len(self.queues)
        expected = self.received + len(messages) * copies
        for body, properties in messages:
            publish(body, **properties)
            for _ in range(copies):
                drain(timeout=1)
        assert self.received == expected

    def in_batches(self, messages: list[Message], size: int = 100) -> None:
        """Publish the messages in batches of `size`, draining after each batch."""
        publish, drain = self.producer.publish, self.connection.drain_events
        expected = self.received + len(messages)
        for start in range(0, len(messages), size):
            batch = messages[start : start + size]
            for body, properties in batch:
                publish(body, **properties)
            for _ in batch:
                drain(timeout=1)
        assert self.received == expected

    def fetch(self, messages: list[Message]) -> None:
        """Publish, get and ack each message."""
        publish, get = self.producer.publish, self.queues[0].get
        for body, properties in messages:
            publish(body, **properties)
            get().ack()

    def put_and_get(self, messages: list[Message]) -> None:
        """Put each message into a `SimpleQueue`, get it and ack it."""
        with self.connection.SimpleQueue(f"{self.name}-simple") as queue:
            for body, properties in messages:
                queue.put(body, **properties)
                message = queue.get(timeout=1)
                assert message.payload == body
                message.ack()

    def fill(self, bodies: Any) -> None:
        """Publish messages without consuming them."""
        publish = self.producer.publish
        for body in bodies:
            publish(body)

    def purge(self) -> None:
        """Purge all queues."""
        for queue in self.queues:
            queue.purge()

    def close(self) -> None:
        """Delete the queues and the exchange, and disconnect."""
        for queue in self.queues:
            queue.delete()
        self.exchange.delete()
        self.connection.close()
