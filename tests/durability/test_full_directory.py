"""Workers, tools and network publishers on a full data directory."""

import asyncio
import subprocess
import sys
from contextlib import closing

import pytest

from minibroker import Broker, shared
from minibroker.cli import main
from minibroker.common.file_urls import file_url
from minibroker_client import Connection, Worker, aio

from ..shared import processes
from ..support.platforms import skip_under_wine
from ..support.waiting import TIMEOUT, async_wait_until, wait_until
from .applications import EmbeddedBroker, SharedClient
from .directories import prepare, stored

ALWAYS_FULL = "1000000TB"
BLOCKED_WORKER = """
import sys
from minibroker_client import Connection
channel = Connection(sys.argv[1], heartbeat=0).channel()
taken = [channel.basic_get("jobs") for _ in range(3)]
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
