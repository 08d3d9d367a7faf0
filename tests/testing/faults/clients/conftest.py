"""A common interface to both pika 1.5 connection classes, for table-driven fault tests."""

from __future__ import annotations

import queue
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pika
import pytest

from ....support.waiting import TIMEOUT

if TYPE_CHECKING:
    from minibroker.testing import TestBroker

PERSISTENT = pika.BasicProperties(delivery_mode=2)


class BlockingClient:
    """`pika.BlockingConnection` with a channel in confirm mode."""

    def __init__(self, parameters: Any) -> None:
        self.connection: Any = pika.BlockingConnection(parameters)
        self.channel: Any = self.connection.channel()
        self.channel.confirm_delivery()
        self.received: list[tuple[bytes, bool]] = []

    def publish(self, body: bytes) -> None:
        """Publish a message and wait for its confirm. Errors from pika propagate."""
        self.channel.basic_publish("", "q", body, PERSISTENT)

    def consume(self, ack: bool = True) -> None:
        """Start a consumer that appends (body, redelivered) to `received`."""

        def take(channel: Any, method: Any, _: object, body: bytes) -> None:
            self.received.append((body, method.redelivered))
            if ack:
                channel.basic_ack(method.delivery_tag)

        self.channel.basic_consume("q", take)

    def drain_until_received(self, count: int) -> list[tuple[bytes, bool]]:
        """Process events until `count` messages have arrived, and return the messages.

        If the connection or the channel closes first, its error is raised.
        """
        while len(self.received) < count:
            self.connection.process_data_events(TIMEOUT)
            self.round_trip()
        return self.received

    def consume_until_closed(self) -> None:
        """Consume until the connection or the channel closes, and raise its error."""
        self.consume()
        while True:
            self.process_events()
            self.round_trip()

    def process_events(self) -> None:
        """Run the callbacks for the frames received so far."""
        self.connection.process_data_events(0)

    def close(self) -> None:
        """Close the connection, even if it has already failed."""
        with suppress(pika.exceptions.AMQPError):
            self.connection.close()

    def round_trip(self) -> None:
        """Send a synchronous request, which raises the channel's error if it has closed."""
        self.channel.queue_declare("q", passive=True)


class ThreadedClient(BlockingClient):
    """`pika.Connection`, which runs callbacks in its own threads, with a confirm channel."""

    def __init__(self, parameters: Any) -> None:
        failed: list[Any] = []
        self.confirms: queue.Queue[Any] = queue.Queue()
        try:
            self.connection = pika.Connection(
                parameters,
                lambda connection, _: failed.append(connection),
                lambda _, reason: self.confirms.put(reason),
            )
        except pika.exceptions.AMQPError:
            for each in failed:
                each.ioloop.close()  # pika leaves that to the garbage collector
            raise
        self.channel = self.connection.channel()
        self.close_reasons: list[Exception] = []
        self.channel._channel.add_on_close_callback(
            lambda _, reason: self.close_reasons.append(reason)
        )
        self.channel.confirm_delivery(self.confirms.put)
        self.received = []

    def publish(self, body: bytes) -> None:
        super().publish(body)
        self.round_trip()  # raises if the channel or the connection has closed
        answer = self.confirms.get(timeout=TIMEOUT)
        if isinstance(answer, Exception):
            raise answer
        if isinstance(answer.method, pika.spec.Basic.Nack):
            raise pika.exceptions.NackError([])

    def drain_until_received(self, count: int) -> list[tuple[bytes, bool]]:
        while len(self.received) < count:
            self.round_trip()
        return self.received

    def process_events(self) -> None:
        """Do nothing, because pika's threads run the callbacks."""

    def round_trip(self) -> None:
        """Send a synchronous request. Raise the close reason instead of pika's generic error."""
        try:
            super().round_trip()
        except pika.exceptions.ChannelWrongStateError:
            raise self.close_reasons[0] from None

    def close(self) -> None:
        super().close()
        self.connection._ioloop_thread.join()
        self.connection._connection.ioloop.close()  # pika leaves the loop open


@pytest.fixture(params=[BlockingClient, ThreadedClient], ids=["BlockingConnection", "Connection"])
def dial(
    request: pytest.FixtureRequest, broker: TestBroker
) -> Iterator[Callable[..., BlockingClient]]:
    """Yield a factory for pika clients of each class. Keywords set connection parameters."""
    clients: list[BlockingClient] = []

    def connect(**options: Any) -> BlockingClient:
        parameters = pika.URLParameters(broker.url)
        for name, value in options.items():
            setattr(parameters, name, value)
        clients.append(request.param(parameters))
        return clients[-1]

    yield connect
    broker.close()
    for each in clients:
        each.close()


@pytest.fixture
def client(broker: TestBroker, dial: Callable[..., BlockingClient]) -> BlockingClient:
    """Return a client with a durable queue `q`."""
    client = dial()
    client.channel.queue_declare("q", durable=True)
    return client
