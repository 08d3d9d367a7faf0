"""The publisher that `bench_safe_defaults` times.

Arguments: LIBRARY TREE URL, where TREE is a source tree of the project. It prints "ready". For each
input line "SIZE N MODE", it publishes N persistent messages to an empty durable queue, and prints
the CPU time of all its threads and the wall-clock time, in seconds per message.
"""

from __future__ import annotations

import gc
import os
import sys
import time
from contextlib import nullcontext
from functools import cache
from importlib import import_module
from itertools import islice
from typing import Any

from ...harness.messages import Message, as_bytes, as_dicts

LARGE = 90_000
WARM_UP = 10
"""The untimed messages before each turn, which enable confirms and import what the mode needs."""
OPTIONS: dict[str, dict[str, Any]] = {
    "default": {},
    "batch()": {},
    "confirm_window": {"confirm_window": 1000},
    "confirm_publish": {"confirm_publish": True},
    "fire and forget": {"confirm_publish": False},
}
"""The transport options of each mode."""
MESSAGES = {
    "small": as_dicts(),
    "large": (((body * (LARGE // 50))[:LARGE], properties) for body, properties in as_bytes()),
}
"""Small bodies are serialized by the library. Large ones are bytes, or JSON would dominate."""


class Publisher:
    """A connection with the transport options of one mode, and its own queue."""

    def __init__(self, library: Any, url: str, mode: str) -> None:
        self._mode = mode
        self._connection = library.Connection(url, transport_options=OPTIONS[mode])
        channel = self._connection.channel()
        self._queue = library.Queue(f"{mode} {os.getpid()}", durable=True)(channel)
        self._queue.declare()
        self._producer = library.Producer(channel, routing_key=self._queue.name)

    def time(self, messages: list[Message]) -> tuple[float, float]:
        """Return the CPU time and the wall-clock time per message, and empty the queue."""
        warm_up, timed = messages[:WARM_UP], messages[WARM_UP:]
        self._publish(warm_up)
        gc.collect()
        cpu, wall = time.process_time(), time.perf_counter()
        self._publish(timed)
        cpu, wall = time.process_time() - cpu, time.perf_counter() - wall
        assert self._queue.purge() == len(messages)
        return cpu / len(timed), wall / len(timed)

    def _publish(self, messages: list[Message]) -> None:
        publish = self._producer.publish
        with self._producer.batch() if self._mode == "batch()" else nullcontext():
            for body, properties in messages:
                publish(body, delivery_mode=2, **properties)
        if self._mode == "confirm_window":
            self._connection.wait_for_confirms()
        self._queue.queue_declare(passive=True)  # a round trip, so all publishes have arrived


def main(name: str, tree: str, url: str) -> None:
    sys.path[:0] = [tree, f"{tree}/client"]
    library = import_module(name)
    publisher_for = cache(lambda mode: Publisher(library, url, mode))
    print("ready", flush=True)
    for line in sys.stdin:
        size, number, mode = line.rstrip().split(" ", 2)
        messages = list(islice(MESSAGES[size], WARM_UP + int(number)))
        print(*publisher_for(mode).time(messages), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
