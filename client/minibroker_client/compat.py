"""Producers and consumers with the API of Carrot, the library that preceded Kombu.

Settings can be given either as class attributes or as constructor arguments.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import count
from typing import Any, Self

from . import consumer as consumers
from .channel import Channel
from .connection import Connection
from .exchange import Exchange
from .message import Message
from .producer import Producer
from .queue import Queue

__all__ = ["Consumer", "ConsumerSet", "Publisher", "entry_to_queue"]

entry_to_queue = Queue.from_dict


class Publisher(Producer):
    """A `Producer` that builds its exchange from a name, a type and durability flags."""

    exchange: Any = ""
    exchange_type: str = "direct"
    durable: bool = True
    auto_delete: bool = False

    def __init__(  # noqa: PLR0913 -- Carrot's signature
        self,
        connection: Connection | Channel,
        exchange: Exchange | str | None = None,
        routing_key: str | None = None,
        exchange_type: str | None = None,
        durable: bool | None = None,
        auto_delete: bool | None = None,
        channel: Channel | None = None,
        **kwargs: Any,
    ) -> None:
        """Create the publisher. `kwargs` are passed to `Producer`."""
        _set_unless_none(
            self, exchange_type=exchange_type, durable=durable, auto_delete=auto_delete
        )
        exchange_entity = exchange or type(self).exchange
        if not isinstance(exchange_entity, Exchange):
            exchange_entity = Exchange(
                exchange_entity,
                self.exchange_type,
                durable=self.durable,
                auto_delete=self.auto_delete,
            )
        super().__init__(channel or connection, exchange_entity, routing_key, **kwargs)
        self.exchange = self._exchange

    def send(self, *args: Any, **kwargs: Any) -> None:
        """Publish a message. This is Carrot's name for `publish`."""
        self.publish(*args, **kwargs)

    @property
    def backend(self) -> Channel:
        """The publisher's channel."""
        return self.channel


class _CarrotConsumer(consumers.Consumer):
    """The base class of `Consumer` and `ConsumerSet`: channel ownership and blocking iteration."""

    backend: Channel
    _owns_channel = True
    """Whether the consumer opened the channel itself and must close it."""

    def iterconsume(self, limit: int | None = None, no_ack: bool | None = None) -> Iterator[None]:
        """Start consuming and yield after each event, at most `limit` times if a limit is given."""
        self.consume(no_ack)
        for _ in range(limit) if limit else count():
            self.backend._client.drain_events()
            yield

    def discard_all(self) -> int:
        """Purge the consumer's queues and return the number of messages removed."""
        return self.purge()

    def close(self) -> None:
        """Cancel the consumer, and close the channel if the consumer opened it."""
        self.cancel()
        if self._owns_channel:
            self.backend.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Consumer(_CarrotConsumer):
    """A consumer that builds its queue, exchange and binding from their names."""

    queue: str = ""
    exchange: str = ""
    routing_key: str = ""
    exchange_type: str = "direct"
    durable: bool = True
    exclusive: bool = False
    auto_delete: bool = False

    def __init__(  # noqa: PLR0913 -- Carrot's signature
        self,
        connection: Connection,
        queue: str | None = None,
        exchange: str | None = None,
        routing_key: str | None = None,
        exchange_type: str | None = None,
        durable: bool | None = None,
        exclusive: bool | None = None,
        auto_delete: bool | None = None,
        **kwargs: Any,
    ) -> None:
        """Open a channel and create the consumer. `kwargs` go to `minibroker_client.Consumer`."""
        _set_unless_none(
            self, queue=queue or None, exchange=exchange or None, routing_key=routing_key or None,
            exchange_type=exchange_type, durable=durable, exclusive=exclusive,
            auto_delete=auto_delete,
        )  # fmt: skip
        exchange_entity = Exchange(
            self.exchange, self.exchange_type, durable=self.durable, auto_delete=self.auto_delete
        )
        declared = Queue(
            self.queue, exchange_entity, self.routing_key, durable=self.durable,
            exclusive=self.exclusive, auto_delete=self.auto_delete,
        )  # fmt: skip
        self.backend = connection.channel()
        super().__init__(self.backend, [declared], **kwargs)

    def fetch(self, no_ack: bool | None = None, enable_callbacks: bool = False) -> Message | None:
        """Fetch one message, or `None`. With `enable_callbacks`, also pass it to the callbacks."""
        message = self.queues[0].get(self.no_ack if no_ack is None else no_ack)
        if message is not None and enable_callbacks:
            self.receive(message.payload, message)
        return message

    def iterqueue(
        self, limit: int | None = None, infinite: bool = False
    ) -> Iterator[Message | None]:
        """Yield at most `limit` ready messages.

        Iteration stops when the queue is empty. With `infinite`, it yields `None` and continues.
        """
        for _ in range(limit) if limit else count():
            message = self.fetch()
            if message is None and not infinite:
                return
            yield message

    def __iter__(self) -> Iterator[Message | None]:
        return self.iterqueue(infinite=True)

    def wait(self, limit: int | None = None) -> list[None]:
        """Consume until `limit` events have been handled."""
        return list(self.iterconsume(limit))


class ConsumerSet(_CarrotConsumer):
    """A consumer of several queues, which are taken from other consumers or described by dicts."""

    def __init__(
        self,
        connection: Connection,
        from_dict: Mapping[str, Mapping[str, Any]] | None = None,
        consumers: Iterable[consumers.Consumer] | None = None,
        channel: Channel | None = None,
        **kwargs: Any,
    ) -> None:
        """Create the consumer. `kwargs` are passed to `minibroker_client.Consumer`.

        If `channel` is given, `close` leaves it open.
        """
        self._owns_channel = channel is None
        self.backend = channel or connection.channel()
        queues = [queue for each in consumers or () for queue in each.queues]
        queues += [Queue.from_dict(name, **each) for name, each in (from_dict or {}).items()]
        super().__init__(self.backend, queues, **kwargs)

    def add_consumer(self, consumer: consumers.Consumer) -> None:
        """Add the queues of another consumer."""
        for queue in consumer.queues:
            self.add_queue(queue)

    def add_consumer_from_dict(self, queue: str, **options: Any) -> Queue:
        """Add a queue built by `Queue.from_dict(queue, **options)` and return it."""
        return self.add_queue(Queue.from_dict(queue, **options))


def _set_unless_none(target: object, **given: Any) -> None:
    """Set each attribute whose value is not `None`, leaving class defaults for the rest."""
    for name, value in given.items():
        if value is not None:
            setattr(target, name, value)
