"""One application process of `bench_postgresql`.

Arguments: LIBRARY WORKLOAD URL CONCURRENCY. For each number on standard input, it prepares that
many jobs and prints "ready". After another input line, it sends or drains them and prints "done".
"""

import asyncio
import sys
import threading
from collections.abc import Callable
from importlib import import_module
from itertools import islice
from typing import Any

from minibroker_client import Connection, JobClient, Worker

from ...harness.messages import as_dicts

Handler = Callable[[Any], None]


class MiniBroker:
    """The blocking `JobClient` and `Worker`, with their default settings."""

    def __init__(self, url: str, handler: Handler, concurrency: int) -> None:
        self._url, self._client = url, JobClient(url)
        self._worker = Worker(url, concurrency=concurrency)
        self._worker.handler("jobs")(handler)
        self._client.send("jobs", {})

    def send(self, bodies: list[Any], connection: Any) -> None:
        for body in bodies:
            self._client.send("jobs", body, transaction=connection)
            if connection:
                connection.commit()

    def fill(self, bodies: list[Any]) -> None:
        self._client.send_many("jobs", bodies)

    def purge(self) -> None:
        with Connection(self._url) as connection:
            connection.default_channel.queue_purge("jobs")

    def drain(self, finished: threading.Event) -> None:
        with self._worker:
            finished.wait()


class Procrastinate:
    """A synchronous task. The worker deletes finished jobs, as MiniBroker's does."""

    def __init__(self, url: str, handler: Handler, concurrency: int) -> None:
        self._library = library = import_module("procrastinate")
        self._url, self._concurrency = url, concurrency
        self._app = library.App(connector=library.SyncPsycopgConnector(conninfo=url)).open()
        self._task = self._app.task(name="job")(handler)
        self._app.schema_manager.apply_schema()

    def send(self, bodies: list[Any], connection: Any) -> None:
        for body in bodies:
            if connection:
                self._task.configure(connection=connection).defer(body=body)
                connection.commit()
            else:
                self._task.defer(body=body)

    def fill(self, bodies: list[Any]) -> None:
        self._task.batch_defer(*({"body": body} for body in bodies))

    def purge(self) -> None:
        self._app.connector.execute_query("DELETE FROM procrastinate_jobs")

    def drain(self, _finished: threading.Event) -> None:
        async def work() -> None:
            with self._app.replace_connector(self._library.PsycopgConnector(conninfo=self._url)):
                async with self._app.open_async():
                    await self._app.run_worker_async(
                        wait=False, concurrency=self._concurrency, delete_jobs="always"
                    )

        asyncio.run(work())


def main() -> None:
    library, workload, url, concurrency = sys.argv[1:]
    handled, bodies, finished = [], [], threading.Event()

    def handle(body: Any) -> None:
        handled.append(body)
        if len(handled) == len(bodies):
            finished.set()

    queue, source = globals()[library](url, handle, int(concurrency)), as_dicts()
    connection = import_module("psycopg").connect(url) if workload == "transaction" else None
    for number in map(int, sys.stdin):
        queue.purge()
        handled.clear()
        finished.clear()
        bodies[:] = (body for body, _ in islice(source, number))
        if workload == "drain":
            queue.fill(bodies)
        print("ready", flush=True)
        input()
        if workload == "drain":
            queue.drain(finished)
            assert len(handled) == len(bodies)
        else:
            queue.send(bodies, connection)
        print("done", flush=True)


if __name__ == "__main__":
    main()
