"""A common interface to both pika 1.5 connection classes, for table-driven fault tests."""

from __future__ import annotations

import queue
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pika
import pytest

if TYPE_CHECKING:
    from minibroker.testing import TestBroker

TIMEOUT = 100
"""Seconds: more than anything here takes."""
PERSISTENT = pika.BasicProperties(delivery_mode=2)


class Blocking:
    """`pika.BlockingConnection` with a channel in confirm mode."""

    def __init__(self, parameters: Any) -> None:
        self.connection: Any = pika.BlockingConnection(parameters)
        self.channel: Any = self.connection.channel()
        self.channel.confirm_delivery()
        self.got: list[tuple[bytes, bool]] = []

    def publish(self, body: bytes) -> None:
        """Return when it is confirmed; raise what pika raises."""
        self.channel.basic_publish("", "q", body, PERSISTENT)

    def consume(self, ack: bool = True) -> None:
        """Put body and redelivered of everything that comes into `got`."""

        def take(channel: Any, method: Any, _: object, body: bytes) -> None:
            self.got.append((body, method.redelivered))
            if ack:
                channel.basic_ack(method.delivery_tag)

        self.channel.basic_consume("q", take)

    def wait(self, count: int) -> list[tuple[bytes, bool]]:
        """The first so many that came; raises what ends the connection or the channel."""
        while len(self.got) < count:
            self.connection.process_data_events(TIMEOUT)
            self.ask()
        return self.got

    def consume_until_the_end(self) -> None:
        """Raise what ends the connection or the channel."""
        self.consume()
        while True:
            self.handle()
            self.ask()

    def handle(self) -> None:
        """Let callbacks of the connection have what has come."""
        self.connection.process_data_events(0)

    def close(self) -> None:
        """Close it, however it is."""
        with suppress(pika.exceptions.AMQPError):
            self.connection.close()

    def ask(self) -> None:
        """Ask for something that has an answer; raises what ended the channel."""
        self.channel.queue_declare("q", passive=True)


class ThreadSafe(Blocking):
    """The same with `pika.Connection`, whose callbacks run in threads of its own."""

    def __init__(self, parameters: Any) -> None:
        failed: list[Any] = []
        self.confirms: queue.Queue[Any] = queue.Queue()
        try:
            self.connection = pika.Connection(
                parameters,
                lambda made, _: failed.append(made),
                lambda _, reason: self.confirms.put(reason),
            )
        except pika.exceptions.AMQPError:
            for each in failed:
                each.ioloop.close()  # pika leaves that to the garbage collector
            raise
        self.channel = self.connection.channel()
        self.ends: list[Exception] = []
        self.channel._channel.add_on_close_callback(lambda _, reason: self.ends.append(reason))
        self.channel.confirm_delivery(self.confirms.put)
        self.got = []

    def publish(self, body: bytes) -> None:
        super().publish(body)
        self.ask()  # this one raises what ended them
        answer = self.confirms.get(timeout=TIMEOUT)
        if isinstance(answer, Exception):
            raise answer
        if isinstance(answer.method, pika.spec.Basic.Nack):
            raise pika.exceptions.NackError([])

    def wait(self, count: int) -> list[tuple[bytes, bool]]:
        while len(self.got) < count:
            self.ask()
        return self.got

    def handle(self) -> None:
        """Threads do."""

    def ask(self) -> None:
        """As above; where the end had come before, pika says only that it is over."""
        try:
            super().ask()
        except pika.exceptions.ChannelWrongStateError:
            raise self.ends[0] from None

    def close(self) -> None:
        super().close()
        self.connection._ioloop_thread.join()
        self.connection._connection.ioloop.close()  # as above


@pytest.fixture(params=[Blocking, ThreadSafe], ids=["BlockingConnection", "Connection"])
def dial(request: pytest.FixtureRequest, broker: TestBroker) -> Iterator[Callable[..., Blocking]]:
    """`dial()`: one more client of pika, of either kind; keywords are parameters of pika's."""
    made: list[Blocking] = []

    def connect(**options: Any) -> Blocking:
        parameters = pika.URLParameters(broker.url)
        for name, value in options.items():
            setattr(parameters, name, value)
        made.append(request.param(parameters))
        return made[-1]

    yield connect
    broker.close()
    for each in made:
        each.close()


@pytest.fixture
def client(broker: TestBroker, dial: Callable[..., Blocking]) -> Blocking:
    """A client, and a durable queue `q`."""
    made = dial()
    made.channel.queue_declare("q", durable=True)
    return made
