"""Workers, tools and network publishers on a full data directory."""

import subprocess
import sys
from contextlib import closing

import pytest

from minibroker import Broker, shared
from minibroker.cli import main
from minibroker.common.file_urls import file_url
from minibroker_client import Connection

from ..shared import processes
from ..support.platforms import skip_under_wine
from ..support.waiting import TIMEOUT, wait_until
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
@app.task
def work(number):
    open(f"{{number}}.done", "w").close()
"""


def has_blocked_client(broker):
    return any(
        each.server_connection and each.server_connection.is_blocked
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
