"""Job libraries. A job is stored when the call that sends it returns, and a worker has one slot.

`fill` returns the IDs of its jobs. `worker` is a context manager that runs a handler, and
`kept_worker` one that also stores the handler's results.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import islice
from typing import Any

import dramatiq
import huey
import huey.consumer
import localqueue
import procrastinate
import redis
import rq
from dramatiq.brokers.rabbitmq import RabbitmqBroker
from dramatiq.brokers.redis import RedisBroker
from dramatiq.brokers.stub import StubBroker

from minibroker_client import JobClient, Worker, aio, progress

from .library import BATCH, DELAY, PAGE, Library

__all__ = ["RQ", "Dramatiq", "Huey", "LocalQueue", "OurAsyncJobs", "OurJobs", "Procrastinate"]

POLL_INTERVAL = 0.001
"""Seconds that a polling peer sleeps on an empty queue. The defaults are 0.1 or more."""
type Handler = Callable[[Any], Any]


@contextmanager
def _looping(step: Callable[[], object], wake: Callable[[], object] = bool) -> Iterator[None]:
    stopped = threading.Event()

    def loop() -> None:
        while not stopped.is_set():
            step()

    thread = threading.Thread(target=loop, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        wake()
        thread.join()


class OurJobs(Library):
    name, is_ours = "blocking", True

    def open(self) -> None:
        self._client: Any = self.closing.enter_context(JobClient(self.url))

    def send(self, body: Any) -> Any:
        return self._client.send(self.queue, body)

    def send_many(self, bodies: list[Any]) -> Any:
        return self._client.send_many(self.queue, bodies)

    fill = send_many

    def send_delayed(self, body: Any) -> Any:
        return self._client.send(self.queue, body, delay=DELAY)

    def send_unique(self, body: Any) -> Any:
        return self._client.send(self.queue, body, message_id=body["key"], unique="waiting")

    def call(self, body: Any) -> Any:
        return self._client.call(self.queue, body)

    def job_counts(self) -> Any:
        return self._client.job_counts(self.queue)

    def jobs(self) -> Any:
        return [job.body for job in islice(self._client.jobs(self.queue), PAGE)]

    def job(self, job_id: str) -> Any:
        return self._client.job(self.queue, job_id)

    def cancel(self, job_id: str) -> Any:
        return self._client.cancel(self.queue, job_id)

    def retry(self, job_id: str) -> Any:
        return self._client.retry(self.queue, job_id)

    def fail(self, ids: list[str]) -> None:
        """Make all waiting jobs fail. `ids` are the latest ones."""
        with JobClient(self.url) as client, OurJobs.worker(self, lambda _: 1 / 0):
            while (job := client.job(self.queue, ids[-1])) is None or job.state != "failed":
                time.sleep(POLL_INTERVAL)

    def worker(self, handler: Handler, **options: Any) -> Any:
        worker = Worker(self.url)
        worker.handler(self.queue, **options)(handler)
        return worker

    def kept_worker(self, handler: Handler) -> Any:
        return self.worker(handler, keep=DELAY)

    replying_worker = worker

    def progress_worker(self, handler: Handler) -> Any:
        return self.kept_worker(lambda body: progress(50) or handler(body))

    def batch_worker(self, handler: Handler) -> Any:
        return self.worker(lambda bodies: [*map(handler, bodies)], batch=BATCH)

    def scheduled_worker(self, handler: Handler) -> Any:
        return self.worker(handler, schedule="@yearly")


class OurAsyncJobs(OurJobs):
    name, is_async = "asyncio", True

    def open(self) -> None:
        self._client = aio.JobClient(self.url)

    def close(self) -> Any:
        return self._client.close()

    async def jobs(self) -> None:
        async with aclosing(self._client.jobs(self.queue)) as jobs:
            for _ in range(PAGE):
                assert (await anext(jobs)).body

    def fail(self, ids: list[str]) -> Any:
        return asyncio.to_thread(super().fail, ids)

    def worker(self, handler: Handler, **options: Any) -> Any:
        async def handle(body: Any) -> Any:
            return handler(body)

        worker = aio.Worker(self.url)
        worker.handler(self.queue, **options)(handle)
        return worker

    replying_worker = worker


class Huey(Library):
    """huey pickles its jobs. It acks them only on Redis, and `cancel` only marks a job."""

    name = "huey"
    _handler: Handler

    def open(self) -> None:
        self._huey, self._task = self._open(fsync=True)
        self._unsynced = None

    def _open(self, *, fsync: bool) -> tuple[Any, Any]:
        match self.url.partition(":")[0]:
            case "redis":
                app = huey.RedisHuey(self.queue, url=self.url, acks=True, notify_result=True)
                self.closing.callback(app.storage.pool.disconnect)
            case "postgresql":
                app = huey.PostgresHuey(self.queue, dsn=self.url)
            case _:
                app = huey.SqliteHuey(self.queue, filename=self.url, fsync=fsync)
        self.closing.callback(app.storage.close)
        return app, app.task(name="job")(lambda body: self._handler(body))  # noqa: PLW0108 -- set later

    def send(self, body: Any) -> Any:
        return self._task(body)

    publish = send

    def fill(self, bodies: list[Any]) -> list[str]:
        self._unsynced = self._unsynced or (
            self._open(fsync=False)[1] if self.url[0] == "/" else self._task
        )
        return [self._unsynced(body).id for body in bodies]

    publish_unconfirmed = fill

    def send_delayed(self, body: Any) -> None:
        self._task.schedule((body,), delay=DELAY)

    def call(self, body: Any) -> None:
        result = self._task(body)
        while result.get(blocking=self.url.startswith("redis")) is None:
            time.sleep(POLL_INTERVAL / 10)

    def job_counts(self) -> None:
        app = self._huey
        _ = app.pending_count(), app.scheduled_count(), app.result_count()

    def jobs(self) -> None:
        self._huey.pending(PAGE)

    def cancel(self, job_id: str) -> None:
        self._huey.revoke_by_id(job_id)

    def worker(self, handler: Handler) -> Any:
        return self.kept_worker(lambda body: handler(body) and None)  # `None` is not stored

    def kept_worker(self, handler: Handler) -> Any:
        self._handler = handler
        worker = huey.consumer.Worker(self._huey, threading.Event(), *[POLL_INTERVAL] * 2, 1)
        self._huey.storage.read_timeout = 0.02  # how long a stop waits on Redis
        return _looping(worker.loop)

    replying_worker = kept_worker

    def progress_worker(self, handler: Handler) -> Any:
        return self.kept_worker(lambda body: self._huey.put(body["key"], 50) or handler(body))


class LocalQueue(Library):
    """localqueue, which is written in Rust, on SQLite with leases and acks."""

    name = "localqueue"

    def open(self) -> None:
        self._queue, self._unsynced = self._open(localqueue.DurabilityMode.DURABLE), None

    def _open(self, durability: Any) -> Any:
        return self.closing.enter_context(localqueue.SimpleQueue(self.url, durability=durability))

    def send(self, body: Any) -> None:
        self._queue.put(body)

    publish = send

    def publish_unconfirmed(self, bodies: list[Any]) -> None:
        self._unsynced = self._unsynced or self._open(localqueue.DurabilityMode.RELAXED)
        for body in bodies:
            self._unsynced.put(body)

    def send_many(self, bodies: list[Any]) -> Any:
        return self._queue.put_many(bodies)

    fill = send_many

    def send_unique(self, body: Any) -> None:
        self._queue.put(body, job_id=body["key"])

    def get(self) -> None:
        self._queue.ack(self._queue.get_nowait())

    def job_counts(self) -> None:
        self._queue.stats()

    def retry(self, job_id: int) -> None:
        self._queue.retry_failed(job_id)

    def fail(self, _ids: list[int]) -> None:
        with suppress(localqueue.Empty):
            while True:
                self._queue.fail(self._queue.get_nowait())

    def worker(self, handler: Handler) -> Any:
        worker = localqueue.Worker(self._queue, lambda job: handler(job.data))
        return _looping(lambda: worker.run_once() or time.sleep(POLL_INTERVAL))


class Dramatiq(Library):
    name = "Dramatiq"
    _handler: Handler

    def open(self) -> None:
        self._broker = {
            "memory": StubBroker,
            "redis": partial(RedisBroker, url=self.url),
            "amqp": partial(RabbitmqBroker, url=self.url, confirm_delivery=True),
        }[self.url.partition(":")[0]]()
        self.closing.callback(self._broker.close)
        if isinstance(self._broker, RedisBroker):
            self.closing.callback(self._broker.client.connection_pool.disconnect)
        self._actor = dramatiq.actor(self._handle, broker=self._broker, queue_name=self.queue)

    def _handle(self, body: Any) -> None:
        self._handler(body)

    def send(self, body: Any) -> None:
        self._actor.send(body)

    def fill(self, bodies: list[Any]) -> None:
        for body in bodies:
            self._actor.send(body)

    def send_delayed(self, body: Any) -> None:
        self._actor.send_with_options(args=(body,), delay=1000 * DELAY)

    @contextmanager
    def worker(self, handler: Handler) -> Iterator[None]:
        self._handler = handler
        worker = dramatiq.Worker(self._broker, worker_threads=1, worker_timeout=20)
        worker.start()
        try:
            yield
        finally:
            worker.stop()


class RQ(Library):
    """RQ's worker is left out: it needs the main thread, and is slower than the others."""

    name = "RQ"

    def open(self) -> None:
        self._redis = self.closing.enter_context(redis.Redis.from_url(self.url))
        self._queue = rq.Queue(self.queue, connection=self._redis)

    def send(self, body: Any) -> None:
        self._queue.enqueue(len, body)

    def send_many(self, bodies: list[Any]) -> list[str]:
        jobs = self._queue.enqueue_many([rq.Queue.prepare_data(len, (body,)) for body in bodies])
        return [job.id for job in jobs]

    fill = send_many

    def send_delayed(self, body: Any) -> None:
        self._queue.enqueue_in(timedelta(seconds=DELAY), len, body)

    def send_unique(self, body: Any) -> None:
        self._queue.enqueue(len, body, job_id=self.queue + body["key"], unique=True)

    def job(self, job_id: str) -> None:
        assert self._queue.fetch_job(job_id).args

    def cancel(self, job_id: str) -> None:
        rq.cancel_job(job_id, self._redis)

    def retry(self, job_id: str) -> None:
        self._queue.failed_job_registry.requeue(job_id)

    def fail(self, ids: list[str]) -> None:
        for job_id in ids:
            self._queue.remove(job_id)
            self._queue.failed_job_registry.add(self._queue.fetch_job(job_id), ttl=DELAY)


class Procrastinate(Library):
    name = "Procrastinate"
    _handler: Handler

    def open(self) -> None:
        connector = procrastinate.SyncPsycopgConnector(conninfo=self.url, min_size=1)
        self._app = procrastinate.App(connector=connector).open()
        self.closing.callback(self._app.close)
        self._task = self._app.task(name="job", queue=self.queue)(self._handle)
        self._manager = self._app.job_manager

    def _handle(self, body: Any) -> None:
        self._handler(body)

    def send(self, body: Any) -> None:
        self._task.defer(body=body)

    publish = send

    def send_many(self, bodies: list[Any]) -> Any:
        return self._task.batch_defer(*({"body": body} for body in bodies))

    fill = send_many

    def send_delayed(self, body: Any) -> None:
        self._task.configure(schedule_in={"seconds": DELAY}).defer(body=body)

    def send_unique(self, body: Any) -> None:
        self._task.configure(queueing_lock=self.queue + body["key"]).defer(body=body)

    def job_counts(self) -> None:
        list(self._manager.list_queues(self.queue))

    def job(self, job_id: int) -> None:
        list(self._manager.list_jobs(job_id))

    def cancel(self, job_id: int) -> None:
        self._manager.cancel_job_by_id(job_id, delete_job=True)

    def retry(self, job_id: int) -> None:
        self._manager.retry_job_by_id(job_id, datetime.now(UTC))

    def fail(self, ids: list[int]) -> None:
        query = "UPDATE procrastinate_jobs SET status = 'failed' WHERE id = ANY(%(ids)s)"
        self._app.connector.execute_query(query, ids=ids)

    @contextmanager
    def worker(self, handler: Handler) -> Iterator[None]:
        self._handler = handler
        connector = procrastinate.PsycopgConnector(conninfo=self.url, min_size=1)
        app, stopped = self._app.with_connector(connector), threading.Event()
        options = {"queues": [self.queue], "delete_jobs": "always"}

        async def work() -> None:
            async with app.open_async():
                running = app.run_worker_async(install_signal_handlers=False, **options)
                task = asyncio.create_task(running)
                await asyncio.to_thread(stopped.wait)
                task.cancel()
                await asyncio.wait([task])

        with _looping(lambda: asyncio.run(work()), stopped.set):
            yield
