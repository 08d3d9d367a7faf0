"""Workers, tools and network publishers on a full data directory."""

import asyncio
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import pytest

from minibroker import Broker, Properties, shared
from minibroker.cli import main
from minibroker.common.file_urls import file_url
from minibroker.storage.segments.reserve import DiskReserve
from minibroker_client import Connection, JobClient, Queue, Worker, aio, exceptions
from minibroker_client.aio.shells import sockets
from minibroker_client.bridge import Bridge, BridgeLink
from minibroker_client.local.file import directories
from minibroker_client.network import socket_connection

from ..shared import processes
from ..support.platforms import skip_under_wine
from ..support.waiting import TIMEOUT, async_wait_until, wait_until
from .applications import EmbeddedBroker, SharedClient
from .directories import prepare, sizes, stored

ALWAYS_FULL = "1000000TB"
BLOCKED_WORKER = """
import sys
from minibroker_client import Connection
channel = Connection(sys.argv[1], heartbeat=0).channel()
for _ in range(3):
    channel.basic_get("jobs")
channel.publish("", "results", b"stored although transient", {"delivery_mode": 1})
sys.stdin.read()
"""
TASKS = """
import celery
app = celery.Celery("shop", broker={url!r})
@app.task(bind=True)
def work(task, number):
    if not task.request.retries:
        raise task.retry(countdown=0)
    finish.delay(number)
@app.task
def finish(number):
    open(f"{{number}}.done", "w").close()
"""


def has_blocked_client(broker):
    return any(
        each._server_connection and each._server_connection.is_blocked
        for each in broker.connections()
    )


@pytest.mark.integration
@skip_under_wine("Wine may leave the socket of a killed process open")
@pytest.mark.parametrize("protocol", ["shared", "url", "native_url"])
def test_killed_client_releases_its_messages_while_it_is_blocked(data, protocol):
    prepare(data, 3)
    with Broker(data=data, disk_free_limit=ALWAYS_FULL) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("results", durable=True, arguments={"x-queue-type": "quorum"})
        broker.share()
        url = getattr(broker.listen(), protocol, f"{file_url(str(data))}?shared=true")
        jobs = broker.vhosts["/"].queues["jobs"]
        with processes.start(BLOCKED_WORKER, url, stdin=subprocess.PIPE) as worker:
            wait_until(lambda: has_blocked_client(broker))
            assert jobs.message_count == 0
            worker.kill()
        wait_until(lambda: jobs.message_count == 3)


@pytest.mark.integration
@pytest.mark.parametrize("protocol", ["url", "native_url"])
@pytest.mark.parametrize("size", [2000, 100_000, 200_000])
def test_pipelined_publishes_wait_for_space_and_keep_their_order(data, protocol, size):
    count = 2_000_000 // size
    program = f"""if True:
        import sys
        from minibroker_client import Connection
        with Connection(sys.argv[1]) as connection:
            jobs = connection.SimpleQueue("jobs")
            for number in range({count}):
                jobs.put((b"%d" % number).ljust({size}))
            jobs.qsize()
    """
    with closing(EmbeddedBroker(data, disk_limit="1MB")) as application:
        taken = []
        with processes.start(program, getattr(application.broker.listen(), protocol)) as publisher:
            wait_until(lambda: application.broker.blocked)
            wait_until(lambda: taken.extend(application.take_all()) or len(taken) >= count)
        assert (publisher.returncode, taken) == (0, list(range(count)))


@pytest.mark.integration
def test_celery_worker_runs_its_backlog_and_delay_raises_an_error(disk, tmp_path):
    celery = pytest.importorskip("celery")
    url = f"minibroker+{file_url(str(disk.data))}"
    (tmp_path / "shop.py").write_text(TASKS.format(url=url))
    with celery.Celery("shop", broker=url, set_as_current=False) as app:
        app.conf.broker_transport_options = {"blocked_timeout": 0.2}
        with closing(SharedClient(disk.data)) as other, app.connection_for_write() as connection:
            for number in range(5):
                app.send_task("shop.work", [number], connection=connection)
            disk.fill()
            other.put_until_full(0, 10_000)
            with pytest.raises(celery.exceptions.OperationalError, match="low on disk"):
                app.send_task("shop.work", [5], connection=connection)
            command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "-P", "solo"]
            with subprocess.Popen(command, cwd=tmp_path, env=processes.ENVIRONMENT) as worker:
                try:
                    wait_until(lambda: len(list(tmp_path.glob("*.done"))) >= 5)
                finally:
                    worker.kill()


@pytest.mark.integration
def test_cli_can_purge_a_closed_directory_on_a_full_disk(disk):
    prepare(disk.data, 100, 10_000)
    disk.fill()
    try:
        assert main(["purge", "jobs", "--url", file_url(str(disk.data))]) == 0
    finally:
        shared.take_over(disk.data).release()
    assert stored(disk.data) == []


def test_strictest_limit_of_all_connections_applies(data):
    with Broker(data=data, disk_free_limit=1) as broker:
        broker.share()
        for limit in (ALWAYS_FULL, "1MB", "off"):
            url = f"{file_url(str(data))}?shared=true&disk_free_limit={limit}"
            with Connection(url, connect_timeout=TIMEOUT) as connection:
                connection.connect()
                assert "disk_free_limit" in broker.blocked


@pytest.mark.integration
@pytest.mark.parametrize("protocol", ["in process", "shared", "url"])
def test_worker_that_retries_every_job_drains_the_directory(data, protocol):
    backlog, attempts = prepare(data, 10), []
    with Broker(data=data, disk_free_limit=ALWAYS_FULL) as broker:
        broker.share()
        urls = {"shared": f"{file_url(str(data))}?shared=true", "url": broker.listen().url}
        worker = Worker(urls.get(protocol, broker), concurrency=2)

        @worker.handler("jobs", retries=1, backoff=0.01)
        def fail(body):
            attempts.append(int(body))
            raise ValueError

        with worker:
            wait_until(lambda: len(attempts) == 20)
    assert sorted(attempts) == sorted(backlog * 2)


@pytest.mark.integration
def test_concurrent_publishes_do_not_block_the_acks_of_their_connection(data):
    async def publish_and_drain():
        async with aio.connect(f"{file_url(str(data))}?shared=true") as connection:
            channel, taken = await connection.channel(), []

            async def publish(first):
                for number in range(first, 300, 50):
                    body = (b"%d" % number).ljust(4000)
                    await channel.publish("", "jobs", body, {"delivery_mode": 2})

            publishers = asyncio.gather(*map(publish, range(50)))
            await async_wait_until(lambda: broker.blocked)
            while len(taken) < 300:
                if message := await channel.get("jobs"):
                    taken.append(int(message.body))
                    await message.ack()
            await publishers
            return sorted(taken)

    prepare(data, 0)
    with Broker(data=data, disk_limit="1MB") as broker:
        broker.share()
        assert asyncio.run(asyncio.wait_for(publish_and_drain(), TIMEOUT)) == list(range(300))


# -- A directory at its `disk_limit`, through each kind of URL

PERSISTENT = {"delivery_mode": 2}
SIZE, BACKLOG, BALLAST = 25_000, 5, 625_000
"""The jobs and the ballast exceed the part of a limit of 1 MB that producers can use."""
SHORT = 0.05
URLS = ["file", "Broker", "shared", "native_url", "url"]


class Full:
    """A full directory with a backlog in the queue `jobs`, and an empty queue `results`."""

    def __init__(self, broker, url):
        self.broker, self.url = broker, url

    def count(self, queue):
        found = self.broker.vhosts["/"].queues[queue]
        return found.message_count + found.unacked

    def results(self):
        with self.broker.connect() as connection:
            fetched = iter(partial(connection.channel().get, "results", True), None)
            return sorted(int(each.entry.message.body) for each in fetched)


@contextmanager
def open_full(data, kind):
    prepare(data, BACKLOG, SIZE)
    with Broker(data=data, fsync="never") as broker:
        channel = broker.connect().channel()
        for name in ("ballast", "results"):
            channel.declare_queue(name, durable=True)
        channel.publish("", "ballast", bytes(BALLAST), Properties(**PERSISTENT))
    url = f"{file_url(str(data))}?disk_limit=1MB&fsync=never"
    with ExitStack() as stack:
        if kind == "file":
            stack.enter_context(Connection(url)).connect()
            broker, release = directories.acquire(os.path.realpath(data), None)
            release()
        else:
            broker = stack.enter_context(Broker(data=data, disk_limit="1MB", fsync="never"))
        if kind == "shared":
            broker.share()
            url += "&shared=true"
        elif kind != "file":
            url = broker if kind == "Broker" else getattr(broker.listen(), kind)
        assert "disk_limit" in broker.blocked
        yield Full(broker, url)


@pytest.fixture(
    params=[
        pytest.param(kind, marks=() if kind == "file" else pytest.mark.integration) for kind in URLS
    ]
)
def full(request, data, monkeypatch):
    for shell in (socket_connection, sockets):  # a server does not read a blocked client's close
        monkeypatch.setattr(shell, "CLOSE_TIMEOUT", 4 * SHORT)
    with open_full(data, request.param) as full:
        yield full


@contextmanager
def running(url, handler, **options):
    worker = Worker(url, stop_timeout=0, **options)
    worker.handler("jobs")(handler)
    with worker:
        yield


def confirming(connection):
    channel = connection.channel()
    channel.confirm_select()
    return channel


def put_result(url, body):
    with Connection(url) as connection:
        connection.SimpleQueue("results", channel=confirming(connection)).put(body)


def worker_with_rpc_client(full, delay=None):
    def handle(body):
        client.send("results", body, delay=delay)

    with JobClient(full.url) as client, running(full.url, handle):
        wait_until(lambda: full.count("results") == BACKLOG and not full.count("jobs"))


def worker_with_delay(full):
    worker_with_rpc_client(full, 0.001)


def worker_with_connection(full):
    with running(full.url, partial(put_result, full.url)):
        wait_until(lambda: not full.count("jobs"))


def worker_with_coroutine(full):
    async def handle(body):
        async with aio.JobClient(full.url) as client:
            await client.send("results", body)

    with running(full.url, handle):
        wait_until(lambda: not full.count("jobs"))


def bridge(full):
    link = BridgeLink(
        source=full.url, queue="jobs", target=full.url, exchange="", routing_key="results",
        confirm_window=2,
    )  # fmt: skip
    with Bridge(link):
        wait_until(lambda: not full.count("jobs"))


def callback(full):
    def handle(body, message):
        results.put(body)
        message.ack()

    with Connection(full.url) as source, Connection(full.url) as target:
        results = target.SimpleQueue("results", channel=confirming(target))
        with source.Consumer(Queue("jobs"), callbacks=[handle]):
            for _ in range(BACKLOG):
                source.drain_events(TIMEOUT)


def get_loop(full):
    with Connection(full.url) as source, Connection(full.url) as target:
        jobs, results = source.SimpleQueue("jobs"), confirming(target)
        for number in range(BACKLOG):
            message = jobs.get(timeout=TIMEOUT) if number else jobs.get_nowait()
            results.publish("", "results", message.body, PERSISTENT)
            message.ack()


def asyncio_consumers(full):
    async def run():
        async with aio.connect(full.url) as source, aio.connect(full.url) as target:
            channel, results = await source.channel(), await target.channel()

            async def handle(message):
                await results.publish("", "results", message.body, PERSISTENT)
                await message.ack()

            await handle(await channel.get("jobs"))
            jobs = await channel.declare_queue("jobs", passive=True)
            async with jobs.iterator() as messages:
                await handle(await anext(messages))
            await jobs.consume(handle, limit=1)
            await async_wait_until(lambda: not full.count("jobs"))

    asyncio.run(asyncio.wait_for(run(), TIMEOUT))


@pytest.mark.parametrize(
    "consume",
    [
        worker_with_rpc_client, worker_with_delay, worker_with_connection, worker_with_coroutine,
        bridge, callback, get_loop, asyncio_consumers,
    ],
)  # fmt: skip
def test_job_can_publish_to_its_full_directory(full, consume):
    consume(full)
    assert full.results() == list(range(BACKLOG))


@pytest.mark.integration
def test_job_in_a_child_process_can_publish_to_its_full_directory(data):
    with open_full(data, "shared") as full:
        with running(full.url, partial(put_result, full.url), processes=1):
            wait_until(lambda: not full.count("jobs"))
        assert full.results() == list(range(BACKLOG))


@pytest.mark.integration
def test_other_client_can_publish_to_an_idle_consumer_on_a_separate_connection(data):
    pika = pytest.importorskip("pika")
    with open_full(data, "url") as full:
        connect = partial(pika.BlockingConnection, pika.URLParameters(full.url))
        with connect() as consuming, connect() as publishing:
            jobs, results = consuming.channel(), publishing.channel()
            results.confirm_delivery()
            received = jobs.consume("results", inactivity_timeout=0)
            next(received)
            for _ in range(BACKLOG):
                method, _, body = jobs.basic_get("jobs")
                results.basic_publish("", "results", body, pika.BasicProperties(delivery_mode=2))
                jobs.basic_ack(method.delivery_tag)
                jobs.basic_ack(next(each for each, _, _ in received if each).delivery_tag)
        assert full.count("jobs") == full.count("results") == 0


def test_jobs_larger_than_the_allowance_can_replace_themselves(data):
    prepare(data, 7, 100_000)
    with Connection(f"{file_url(str(data))}?disk_limit=1MB&fsync=never") as connection:
        channel, results = connection.channel(), connection.SimpleQueue("results")
        while job := channel.get("jobs"):
            results.put(job.body, timeout=TIMEOUT)
            job.ack()
        assert results.qsize() == 7


def test_opening_a_url_allocates_no_more_than_its_limit_allows(data, monkeypatch):
    allocated, allocate = [], DiskReserve.allocate
    monkeypatch.setattr(
        DiskReserve, "allocate", lambda self: (allocated.append(self.size), allocate(self))[1]
    )
    with Connection(f"{file_url(str(data))}?disk_limit=1MB") as connection:
        connection.connect()
    assert 0 < max(allocated) < 1_000_000


@pytest.mark.integration
def test_other_client_can_publish_on_a_connection_that_holds_a_job(data):
    pika = pytest.importorskip("pika")
    with open_full(data, "url") as full:
        with pika.BlockingConnection(pika.URLParameters(full.url)) as connection:
            jobs, results = connection.channel(), connection.channel()
            results.confirm_delivery()
            for _ in range(BACKLOG):
                method, _, body = jobs.basic_get("jobs")
                results.basic_publish("", "results", body, pika.BasicProperties(delivery_mode=2))
                jobs.basic_ack(method.delivery_tag)
        assert full.results() == list(range(BACKLOG))


def test_producer_is_blocked_although_its_connection_holds_a_job(full):
    with Connection(full.url) as connection, ThreadPoolExecutor(1) as producer:
        channel = confirming(connection)
        message = channel.get("jobs")
        publish = partial(channel.publish, "", "results", b"1", PERSISTENT, confirm_timeout=SHORT)
        assert producer.submit(publish, timeout=SHORT).exception()
        assert (full.results(), message.acknowledged) == ([], False)


def test_settled_job_and_job_of_another_directory_are_no_exception(data, tmp_path):
    prepare(tmp_path, 1)
    with open_full(data, "file") as full, Connection(full.url) as own:
        with Connection(file_url(str(tmp_path))) as other:
            message = other.channel().get("jobs")
            with pytest.raises(exceptions.PublisherBlocked):
                own.SimpleQueue("results").put(message.body, timeout=0)
        (message := own.channel().get("jobs")).ack()
        with pytest.raises(exceptions.PublisherBlocked):
            own.SimpleQueue("results").put(message.body, timeout=0)


def test_jobs_that_grow_the_directory_are_blocked_even_after_reopening_it(data):
    prepare(data, 26, SIZE)
    for _ in range(5):
        with Connection(f"{file_url(str(data))}?disk_limit=1MB&fsync=never") as connection:
            job, results = connection.channel().get("jobs"), connection.SimpleQueue("results")
            with pytest.raises(exceptions.PublisherBlocked, match="disk_limit.* jobs have also"):
                [results.put(job.body, timeout=0) for _ in range(100)]
        assert sum(sizes(data).values()) < 1_000_000


def test_output_that_can_never_fit_is_rejected_without_waiting(full):
    with Connection(full.url) as connection:
        job = connection.channel().get("jobs")
        with pytest.raises(exceptions.MiniBrokerClientError, match="disk_limit .* at most"):
            put_result(full.url, job.body * 40)


@pytest.mark.parametrize(
    ("concurrency", "parts", "in_bulk"), [(1, 2, False), (3, 4, False), (3, 4, True)]
)
def test_pipeline_with_larger_intermediate_messages_drains(full, concurrency, parts, in_bulk):
    worker, client, finished = Worker(full.url, concurrency=concurrency), JobClient(full.url), []

    @worker.handler("jobs")
    def split(body):
        if in_bulk:
            client.send_many("parts", [body] * parts)
            return
        for _ in range(parts):  # four of them exceed the space for jobs
            client.send("parts", body)

    worker.handler("parts")(lambda body: client.send("results", body[:10]))
    worker.handler("results")(lambda body: finished.append(int(body)))
    with client, worker:
        wait_until(lambda: len(finished) == parts * BACKLOG)
    assert sorted(finished) == sorted([*range(BACKLOG)] * parts)


def test_blocked_job_gets_an_error_that_names_the_limit(full):
    def error():
        with pytest.raises(TimeoutError) as raised:
            [client.send("results", job.body, timeout=4 * SHORT) for _ in range(100)]
        return str(raised.value)

    with Connection(full.url) as connection, JobClient(full.url) as client:
        job = connection.channel().get("jobs")
        wait_until(lambda: "disk_limit of 1000000" in error())


def put(url):
    with Connection(url, transport_options={"confirm_publish": True}) as connection:
        connection.SimpleQueue("results").put(1, timeout=SHORT)


def publish_with_confirm_timeout(url):
    with Connection(url) as connection:
        channel = confirming(connection)
        channel.publish("", "results", b"", PERSISTENT, timeout=SHORT, confirm_timeout=SHORT)


def publish_without_confirms(url):
    with Connection(url) as connection:
        channel = connection.channel()
        for _ in range(1000):  # until the client of a server has received `connection.blocked`
            channel.publish("", "results", bytes(SIZE), PERSISTENT, timeout=SHORT)


def publish_with_confirm_window(url):
    with Connection(url, transport_options={"confirm_window": 10}) as connection:
        channel = confirming(connection)
        channel.publish("", "results", b"", PERSISTENT, timeout=SHORT)
        channel.wait_for_confirms(timeout=SHORT)


def publish_in_transaction(url):
    with Connection(url) as connection:
        channel = connection.channel()
        channel.tx_select()
        for _ in range(1000):
            channel.publish("", "results", bytes(SIZE), PERSISTENT, timeout=SHORT)


def flush_outbox(url):
    with Connection(url, transport_options={"buffer": True}) as connection:
        connection.channel().publish("", "results", b"", PERSISTENT)
        try:
            connection.buffer.flush(SHORT)
        finally:
            connection.collect()


def send(url, delay=None):
    with JobClient(url) as client:
        client.send("results", b"", delay=delay, timeout=4 * SHORT)


def send_with_delay(url):
    send(url, 3600)


def call(url):
    with JobClient(url) as client:
        client.call("results", b"", timeout=4 * SHORT)


def publish_with_asyncio(url):
    async def run():
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.publish("", "results", b"", PERSISTENT, timeout=SHORT)

    asyncio.run(run())


@pytest.mark.parametrize(
    "blocked_call",
    [
        put, publish_with_confirm_timeout, publish_without_confirms, publish_with_confirm_window,
        publish_in_transaction, flush_outbox, send, send_with_delay, call, publish_with_asyncio,
    ],
)  # fmt: skip
def test_blocked_call_names_the_limit_and_the_largest_queue(full, blocked_call):
    def error():
        with pytest.raises((exceptions.PublisherBlocked, TimeoutError)) as raised:
            blocked_call(full.url)
        return str(raised.value)

    # On a busy machine, the timeout can expire before the broker has answered at all.
    wait_until(lambda: re.search("disk_limit of 1000000.*'ballast' holds.*to drop_oldest", error()))


@pytest.mark.integration
def test_blocked_kombu_publish_names_the_limit(data):
    kombu = pytest.importorskip("kombu")
    with open_full(data, "shared") as full:
        options = {"blocked_timeout": 4 * SHORT}
        connection = kombu.Connection(f"minibroker+{full.url}", transport_options=options)
        with pytest.raises(kombu.exceptions.OperationalError, match="disk_limit of 1000000"):
            connection.Producer().publish(1, routing_key="results", delivery_mode=2)
        connection.collect()
