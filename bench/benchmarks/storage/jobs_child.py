"""One application process of `bench_jobs`.

Arguments: LIBRARY WORKLOAD LOCATION. For each number on standard input, it empties its queue,
prepares that many jobs and prints "ready". After another input line, it sends them and prints
"done". A job is on disk when the call that sends it returns.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from importlib import import_module
from itertools import islice
from typing import Any

from ...harness.messages import as_dicts

POLL_INTERVAL = 0.001
"""Seconds that huey's worker sleeps on an empty queue. Its default is 0.1."""
Handler = Callable[[Any], None]


class MiniBroker:
    """`JobClient` and `Worker` with their default settings."""

    def __init__(self, url: str, handler: Handler) -> None:
        self._library = library = import_module("minibroker_client")
        self._url, self._handler, self._client = url, handler, library.JobClient(url)
        self._client.send("jobs", {})

    def send(self, bodies: list[Any]) -> None:
        """Send the jobs one at a time."""
        for body in bodies:
            self._client.send("jobs", body)

    def send_many(self, bodies: list[Any]) -> None:
        """Send the jobs in one call."""
        self._client.send_many("jobs", bodies)

    def purge(self) -> None:
        """Remove the waiting jobs."""
        with self._library.Connection(self._url) as connection:
            connection.default_channel.queue_purge("jobs")

    def start_worker(self) -> None:
        """Handle jobs in one background thread."""
        worker = self._library.Worker(self._url)
        worker.handler("jobs")(self._handler)
        worker.start()


class Huey:
    """A task of `SqliteHuey` without results. huey has no bulk call and no acks."""

    def __init__(self, directory: str, handler: Handler) -> None:
        kind = import_module("huey").SqliteHuey
        self._huey = kind(filename=f"{directory}/huey.db", fsync=True, results=False)
        self._task = self._huey.task(name="job")(handler)
        self.purge = self._huey.flush

    def send(self, bodies: list[Any]) -> None:
        """Enqueue the jobs one at a time."""
        for body in bodies:
            self._task(body)

    def start_worker(self) -> None:
        """Handle jobs in one background thread."""
        kind = import_module("huey.consumer").Worker
        worker = kind(self._huey, threading.Event(), POLL_INTERVAL, POLL_INTERVAL, 1)

        def work() -> None:
            while True:
                worker.loop()

        threading.Thread(target=work, daemon=True).start()


def main() -> None:
    library, workload, location = sys.argv[1:]
    bodies: list[Any] = []
    handled_last = threading.Event()

    def handle(body: Any) -> None:
        if body == bodies[-1]:
            handled_last.set()

    queue, source = globals()[library](location, handle), as_dicts()
    queue.purge()
    if has_worker := workload == "send_with_worker":
        queue.start_worker()
    for number in map(int, sys.stdin):
        queue.purge()
        handled_last.clear()
        bodies[:] = (body for body, _ in islice(source, number))
        print("ready", flush=True)
        input()
        (queue.send_many if workload == "send_many" else queue.send)(bodies)
        if has_worker:
            handled_last.wait()
        print("done", flush=True)


if __name__ == "__main__":
    main()
