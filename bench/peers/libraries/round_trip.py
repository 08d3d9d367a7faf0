"""Request/reply over direct reply-to, with the replier in a separate process.

`python round_trip.py LIBRARY URL QUEUE` runs the replier, which prints "ready" when it has started.
"""

from __future__ import annotations

import subprocess
import sys
import time
from importlib import import_module
from itertools import count
from typing import Any

__all__ = ["RoundTrips"]

REPLY_TO = "amq.rabbitmq.reply-to"
OUR_OPTIONS: dict[str, dict[str, Any]] = {"ours": {}, "forget": {"confirm_publish": False}}
"""The transport options for each library name that selects `minibroker_client`."""
_numbers = count(1)


def ours(library: str, url: str, queue: str) -> tuple[Any, Any]:
    """Open a `minibroker_client` connection and channel, and declare the queue."""
    import minibroker_client  # noqa: PLC0415 -- each process imports one library

    connection = minibroker_client.Connection(url, transport_options=OUR_OPTIONS[library])
    channel = connection.channel()
    channel.declare_queue(queue)
    return connection, channel


def pika_channel(url: str, queue: str) -> tuple[Any, Any]:
    """Open a pika connection and channel, and declare the queue."""
    pika: Any = import_module("pika")  # has no type hints

    connection = pika.BlockingConnection(pika.URLParameters(url))
    channel = connection.channel()
    channel.queue_declare(queue)
    return connection, channel


def reply_with_ours(library: str, url: str, queue: str) -> None:
    """Reply to requests with `minibroker_client` until the process is killed."""
    connection, channel = ours(library, url, queue)

    def answer(delivery: Any) -> None:
        message = delivery.message
        channel.publish("", message.properties.reply_to, message.body)

    channel.consume(queue, answer, no_ack=True)
    print("ready", flush=True)
    while True:
        connection.drain_events()


def reply_with_pika(url: str, queue: str) -> None:
    """Reply to requests with pika until the process is killed."""
    _, channel = pika_channel(url, queue)

    def answer(_: Any, __: Any, properties: Any, body: bytes) -> None:
        channel.basic_publish("", properties.reply_to, body)

    channel.basic_consume(queue, answer, auto_ack=True)
    print("ready", flush=True)
    channel.start_consuming()


class RoundTrips:
    """A requester in this process and its replier subprocess."""

    def __init__(self, library: str, url: str) -> None:
        queue = f"round-trip-{next(_numbers)}"
        self._replier = subprocess.Popen(
            [sys.executable, __file__, library, url, queue], stdout=subprocess.PIPE, text=True
        )
        assert self._replier.stdout is not None
        assert self._replier.stdout.readline() == "ready\n"
        self._got = 0
        if library in OUR_OPTIONS:
            self._connection, self._channel = ours(library, url, queue)
            self._channel.consume(REPLY_TO, self._take, no_ack=True)
            self._ask, self._wait = self._ask_ours, self._connection.drain_events
        else:
            self._connection, self._channel = pika_channel(url, queue)
            self._channel.basic_consume(REPLY_TO, self._take, auto_ack=True)
            self._ask = self._ask_pika
            self._wait = lambda: self._connection.process_data_events(time_limit=60)
        self._queue = queue

    def _take(self, *_: Any) -> None:
        self._got += 1

    def _ask_ours(self) -> None:
        self._channel.publish("", self._queue, b"x" * 100, {"reply_to": REPLY_TO})

    def _ask_pika(self) -> None:
        properties = import_module("pika").BasicProperties(reply_to=REPLY_TO)
        self._channel.basic_publish("", self._queue, b"x" * 100, properties)

    def times(self, number: int) -> list[float]:
        """Send `number` sequential requests and return each round-trip time in seconds."""
        taken = []
        for _ in range(number):
            before, expected = time.perf_counter(), self._got + 1
            self._ask()
            while self._got < expected:
                self._wait()
            taken.append(time.perf_counter() - before)
        return taken

    def close(self) -> None:
        """Close the connection and kill the replier."""
        self._connection.close()
        self._replier.kill()
        self._replier.wait()
        assert self._replier.stdout is not None
        self._replier.stdout.close()


if __name__ == "__main__":
    if sys.argv[1] in OUR_OPTIONS:
        reply_with_ours(*sys.argv[1:])
    else:
        reply_with_pika(*sys.argv[2:])
