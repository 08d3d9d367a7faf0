"""One producer or consumer process of `bench_shared`.

Arguments: LIBRARY ROLE DIRECTORY SEED. For each number on standard input, it prepares that many
messages and prints "ready". After another input line, it puts or takes them and prints "done". A
put returns once its message is on disk.
"""

from __future__ import annotations

import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from importlib import import_module
from itertools import islice
from typing import Any

from ...harness.messages import Message, as_blobs, as_bytes

POLL_INTERVAL = 0.001
"""Seconds that a peer's consumer sleeps on an empty queue. huey's own consumer sleeps 0.1."""


class MiniBroker:
    """`SimpleQueue` on a shared data directory."""

    messages = staticmethod(as_bytes)

    def __init__(self, directory: str) -> None:
        from minibroker_client import Connection  # noqa: PLC0415 -- each process needs one library

        url = f"file://{directory}?shared=true&connect_timeout=60"
        self.connection = Connection(url, transport_options={"confirm_publish": True})
        self.queue = self.connection.SimpleQueue("q")

    def produce(self, messages: list[Message]) -> None:
        """Put messages."""
        for body, properties in messages:
            self.queue.put(body, **properties)

    def consume(self, number: int) -> None:
        """Get and ack messages."""
        for _ in range(number):
            self.queue.get().ack()

    def measure_latency(self, number: int) -> None:
        """Print the delay of each message, whose body is the time at which it was put."""

        def on_message(message: Any) -> None:
            delay = time.monotonic() - message.payload
            message.ack()
            print(delay, flush=True)

        with self.connection.Consumer(self.queue.queue, on_message=on_message):
            for _ in range(number):
                self.connection.drain_events()


class MiniBrokerConsumer(MiniBroker):
    """The same producer, with a `Consumer` that prefetches."""

    def consume(self, number: int) -> None:
        """Receive and ack messages, and requeue the surplus."""
        received: list[Any] = []
        with self.connection.channel() as channel:
            channel.qos(10)
            channel.basic_consume("q", callback=received.append)
            for _ in range(number):
                self.connection.drain_events()
                received.pop().ack()


class Huey:
    """huey's `SqliteStorage`, which has no acks: a killed worker loses its message."""

    messages = staticmethod(as_blobs)

    def __init__(self, directory: str) -> None:
        storage = import_module("huey.storage").SqliteStorage
        self.queue = retried(lambda: storage("q", f"{directory}/huey.db", fsync=True))

    def produce(self, messages: list[bytes]) -> None:
        """Enqueue messages."""
        for message in messages:
            retried(partial(self.queue.enqueue, message))

    def consume(self, number: int) -> None:
        """Dequeue messages."""
        for _ in range(number):
            while retried(self.queue.dequeue) is None:
                time.sleep(POLL_INTERVAL)


class LiteQueue:
    """litequeue, with an fsync for each commit."""

    def __init__(self, directory: str) -> None:
        litequeue = import_module("litequeue")
        self.queue = retried(lambda: litequeue.LiteQueue(f"{directory}/lite.db"))
        self.queue.conn.execute("PRAGMA synchronous = FULL")

    @staticmethod
    def messages(seed: int) -> Iterator[str]:
        """Return the messages as text, which litequeue requires."""
        return map(bytes.decode, as_blobs(seed))

    def produce(self, messages: list[str]) -> None:
        """Put messages."""
        for message in messages:
            retried(partial(self.queue.put, message))

    def consume(self, number: int) -> None:
        """Pop messages and mark them as done."""
        for _ in range(number):
            while (message := retried(self.queue.pop)) is None:
                time.sleep(POLL_INTERVAL)
            retried(partial(self.queue.done, message.message_id, claim_id=message.claim_id))


def retried(call: Callable[[], Any]) -> Any:
    """Repeat a call while SQLite reports that the database is locked."""
    while True:
        try:
            return call()
        except sqlite3.OperationalError as error:
            if "locked" not in str(error):
                raise


def main() -> None:
    library, role, directory, seed = sys.argv[1:]
    queue = globals()[library](directory)
    work, source = getattr(queue, role), queue.messages(int(seed))
    for number in map(int, sys.stdin):
        argument = list(islice(source, number)) if role == "produce" else number
        print("ready", flush=True)
        input()
        work(argument)
        print("done", flush=True)


if __name__ == "__main__":
    main()
