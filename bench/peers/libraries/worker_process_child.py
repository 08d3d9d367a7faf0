"""A worker with a trivial handler. Arguments: LIBRARY URL QUEUE NUMBER.

The process fills a durable queue with persistent JSON messages in its library's own format, and
then runs the worker until it is killed. Every worker acks a message after the handler returns.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Callable
from functools import partial
from importlib import import_module
from itertools import islice

from ...harness.messages import as_dicts

CONCURRENCY = 8


class Workload:
    """A queue of messages, and a handler that counts them."""

    def __init__(self, url: str, queue: str, timed: int) -> None:
        self.url = url
        self.queue = queue
        self.size = timed + 1  # the first message only shows that the worker has started
        self.messages = islice(as_dicts(), self.size)
        self._handled = 0
        self._lock = threading.Lock()

    def count(self) -> None:
        """Count a message. The first call blocks all handlers until the parent starts its timer."""
        with self._lock:
            self._handled += 1
            if self._handled == 1:
                os.write(1, b"ready\n")  # Celery redirects sys.stdout
                os.read(0, 1)
            elif self._handled == self.size:
                os.write(1, b"done\n")


def fill_with_our_client(workload: Workload) -> None:
    client = import_module("minibroker_client")
    with client.Connection(workload.url) as connection:
        channel = connection.channel()
        client.Queue(workload.queue, durable=True)(channel).declare()
        producer = connection.Producer(channel)
        with producer.batch():
            for body, properties in workload.messages:
                producer.publish(body, routing_key=workload.queue, delivery_mode=2, **properties)


def run_blocking(workload: Workload, idle_queues: int = 0) -> None:
    worker = import_module("minibroker_client").Worker(workload.url, concurrency=CONCURRENCY)

    @worker.handler(workload.queue)  # type: ignore[untyped-decorator]  # imported dynamically
    def handle(_body: object) -> None:
        workload.count()

    for number in range(idle_queues):
        worker.handler(f"idle-{number}")(handle)
    fill_with_our_client(workload)
    worker.run()


def run_asyncio(workload: Workload) -> None:
    worker = import_module("minibroker_client.aio").Worker(workload.url, concurrency=CONCURRENCY)

    @worker.handler(workload.queue)  # type: ignore[untyped-decorator]  # imported dynamically
    async def handle(_body: object) -> None:
        workload.count()

    fill_with_our_client(workload)
    asyncio.run(worker.run())


def run_dramatiq(workload: Workload) -> None:
    dramatiq = import_module("dramatiq")
    broker = import_module("dramatiq.brokers.rabbitmq").RabbitmqBroker(url=workload.url)

    @dramatiq.actor(broker=broker, queue_name=workload.queue)  # type: ignore[untyped-decorator]  # imported dynamically
    def handle(_body: object) -> None:
        workload.count()

    for body, properties in workload.messages:
        del properties["message_id"]  # Dramatiq assigns its own
        handle.send_with_options(args=(body,), **properties)
    broker.emit_after("process_boot")  # as the dramatiq command does in each worker process
    dramatiq.Worker(broker, worker_threads=CONCURRENCY).start()
    threading.Event().wait()


def run_celery(workload: Workload) -> None:
    app = import_module("celery").Celery(broker=workload.url)
    app.conf.update(task_default_queue=workload.queue, task_acks_late=True)

    @app.task  # type: ignore[untyped-decorator]  # imported dynamically
    def handle(_body: object) -> None:
        workload.count()

    for body, properties in workload.messages:
        # Celery also uses the task ID as the correlation ID.
        handle.apply_async((body,), task_id=properties["message_id"], headers=properties["headers"])
    # Mingle only delays the start, by waiting one second for other workers.
    options = ["--pool=threads", f"--concurrency={CONCURRENCY}", "--without-mingle"]
    app.worker_main(["--quiet", "worker", *options])


# Each function imports only its own library, so that no worker pays for another's modules.
LIBRARIES: dict[str, Callable[[Workload], None]] = {
    "blocking": run_blocking,
    "20 idle queues": partial(run_blocking, idle_queues=20),
    "asyncio": run_asyncio,
    "Dramatiq": run_dramatiq,
    "Celery": run_celery,
}

if __name__ == "__main__":
    library, url, queue, number = sys.argv[1:]
    LIBRARIES[library](Workload(url, queue, int(number)))
