"""One program runs unchanged on every URL, also while its server is killed and restarted."""

import asyncio
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from minibroker_client import Connection, DoNotRetry, JobClient, Queue, RemoteError
from minibroker_client.backends.core.channel import BackendChannel
from minibroker_client.exceptions import LeaseLost

from ...support.servers.kinds import create_server
from ...support.servers.process import ServerProcess
from ...support.servers.serve import environment
from ...support.servers.shared import rabbitmq_vhost
from ...support.waiting import TIMEOUT, wait_until
from ..backends.namespaces import KINDS, url_of
from .flavours import Flavour, Gate, publish, take_all

EXAMPLES = Path(__file__).parents[3] / "examples"
IMAGE = bytes(range(256)) * 200
CONCURRENCY, LEASE = 4, 10
OPTIONS = {"lease": LEASE, "interval_step": 0.1, "interval_max": 0.5}
SERVER_KINDS = [
    pytest.param(kind, marks=pytest.mark.integration)
    for kind in ("shared", "profile-4.3", "rabbitmq", *KINDS)
    if kind not in {"valkey", "ministack"}  # they use the drivers of Redis and moto
]


class Target(NamedTuple):
    url: str
    restart: object = None
    """Kills the server and starts it again. `None` if that is impossible or loses its messages."""


@pytest.fixture
def url(request, kind):
    """Yield the URL of an empty broker or backend. RabbitMQ is shared, as it is slow to start."""
    if kind == "rabbitmq":
        with rabbitmq_vhost() as url:
            yield url
    else:
        yield request.getfixturevalue("target").url


@pytest.fixture
def lease():
    return LEASE


@pytest.fixture
def target(kind, tmp_path, lease):
    """Yield a dedicated broker or backend."""
    data = tmp_path / "data"
    with ExitStack() as stack:
        if kind in {"memory", "file"}:
            url = f"memory://{tmp_path.name}" if kind == "memory" else data.as_uri()
            stack.enter_context(Connection(url)).connect()
            yield Target(url)
        elif kind in KINDS:
            # The stand-in's default of ten deliveries could dead-letter a job before the worker.
            options = {"lock": lease, "max_deliveries": 2000} if kind == "azureservicebus" else {}
            server = create_server(kind, tmp_path, **options)
            if server.service:
                pytest.skip("a real service is not killed")
            stack.enter_context(server)
            yield Target(url_of(server), server.restart if server.durable else None)
        else:
            if kind == "rabbitmq":
                server = create_server(kind, tmp_path)
            else:
                server = create_server("minibroker", tmp_path, version="4.3")
            stack.enter_context(server)
            if kind == "shared":  # the clients start the replacement
                yield Target(f"{data.as_uri()}?shared=true", server.kill)
            else:
                yield Target(server.url, server.restart)


class Service:
    """A worker and a caller. The body of each order says how it is to be handled."""

    def __init__(self, stack, url, flavour_name):
        flavour = stack.enter_context(Flavour(flavour_name))
        self.url, self.queue = url, f"orders-{flavour_name}"
        self.attempts, self.gate = [], Gate()
        stack.callback(self.gate.open)
        self.worker = flavour.worker(url, concurrency=CONCURRENCY, transport_options=OPTIONS)
        self.worker.handler(self.queue, retries=2, backoff=(0.05, 0.2))(self.handle)
        self.worker.start()
        rpc = flavour.rpc(url, transport_options=OPTIONS)
        self.call = partial(rpc.call, self.queue, timeout=TIMEOUT)
        self.publish = partial(publish, url, routing_key=self.queue)

    def handle(self, order):
        if isinstance(order, bytes):
            return order[::-1]
        self.attempts.append(order)
        if order == "declined":
            raise DoNotRetry("no funds")
        if order == "broken" or (order.startswith("flaky") and self.attempts.count(order) < 3):
            raise OSError("the bank is down")
        return self.gate(order) if order.startswith("slow") else order


def check_outcomes(service, pool):
    if not service.url.startswith("sqs"):  # SQS reserves a deleted queue's name for a minute
        with Connection(service.url) as connection:
            connection.default_channel.queue_delete(f"{service.queue}.dead")
    service.publish(b"{", content_type="application/json")
    orders = ["flaky", *(f"good-{number}" for number in range(8))]
    assert list(pool.map(service.call, orders)) == orders
    assert service.call(IMAGE) == IMAGE[::-1]
    with pytest.raises(RemoteError, match="DoNotRetry: no funds"):
        service.call("declined")
    with pytest.raises(RemoteError, match="OSError: the bank is down"):
        service.call("broken")
    service.worker.stop()
    expected = dict.fromkeys(orders, 1) | {"flaky": 3, "broken": 3, "declined": 1}
    assert Counter(service.attempts) == expected
    dead = take_all(service.url, f"{service.queue}.dead")
    found = [(m.body, m.headers["x-attempts"], m.headers["x-exception-type"]) for m in dead]
    assert sorted(found) == [
        (b"broken", 3, "OSError"), (b"declined", 1, "DoNotRetry"), (b"{", 1, "DecodeError"),
    ]  # fmt: skip
    assert {each.headers["x-death"][0]["queue"] for each in dead} == {service.queue}
    has_delay_queues = service.url.startswith(("memory", "file", "amqp"))
    for suffix in ("", ".retry.50ms", ".retry.200ms") if has_delay_queues else ("",):
        assert take_all(service.url, service.queue + suffix) == []


def check_restart(services, restart, pool):
    """Kill the server while calls are being handled and more messages are queued."""
    slow = [f"slow-{number}" for number in range(CONCURRENCY)]
    queued = Counter({"flaky-queued": 3, **{f"queued-{number}": 1 for number in range(10)}})
    results = []
    for service in services:
        service.attempts.clear()
        service.worker.start()
        results.append(pool.map(service.call, slow))
        service.gate.wait_for(CONCURRENCY)
        service.publish(*queued)
    restart()
    for service in services:
        service.gate.open()
    assert [list(each) for each in results] == [slow] * len(services)
    wait_until(lambda: all(Counter(each.attempts) >= queued for each in services))
    for service in services:
        service.worker.stop()
        # A running call can be redelivered, and also resent if its confirm or reply queue was lost.
        assert len(service.attempts) <= queued.total() + 3 * CONCURRENCY
        # A killed RabbitMQ can restore the dead letters that `check_outcomes` has just removed.
        dead = {each.body for each in take_all(service.url, f"{service.queue}.dead")}
        assert dead <= {b"broken", b"declined", b"{"}


@pytest.mark.integration
@pytest.mark.sample("redis", "shared")
@pytest.mark.parametrize("kind", ["memory", "file", *SERVER_KINDS])
def test_every_message_is_answered_or_dead_lettered(target, pool):
    with ExitStack() as stack:
        services = [Service(stack, target.url, name) for name in ("blocking", "asyncio")]
        for service in services:
            check_outcomes(service, pool)
        if target.restart:
            check_restart(services, target.restart, pool)


@pytest.mark.integration
@pytest.mark.sample("redis", "shared")
@pytest.mark.parametrize("kind", ["memory", "file", *SERVER_KINDS])
def test_send_many_keeps_the_order(url):
    with JobClient(url) as client:
        ids = client.send_many("jobs", range(60))
        ids += client.send_many("jobs", range(60, 70), delay=0.01)
    received = []
    wait_until(lambda: received.extend(take_all(url, "jobs")) or len(received) >= len(ids))
    found = [(each.payload, each.properties["message_id"]) for each in received]
    # A backend does not order the delayed messages that are due at the same time.
    assert found[:60] + sorted(found[60:]) == list(enumerate(ids))


@pytest.mark.integration
@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["memory", *SERVER_KINDS])
def test_idle_worker_gets_the_calls(url):
    with Flavour("blocking") as flavour:
        gate = Gate()
        flavour.callback(gate.open)
        for _ in range(2):
            worker = flavour.worker(url, transport_options=OPTIONS)
            worker.handler("train")(gate)
            worker.handler("predict")(str)
            worker.start()
        call = partial(flavour.rpc(url).call, timeout=TIMEOUT)
        publish(url, "model", routing_key="train")
        gate.wait_for(1)
        assert [call("predict", number) for number in range(3)] == ["0", "1", "2"]
        assert gate.received == ["model"]


@pytest.mark.integration
@pytest.mark.sample("file", "redis")
@pytest.mark.parametrize(
    "kind", ["memory", "file", *(each for each in SERVER_KINDS if each.values != ("rabbitmq",))]
)
def test_jobs_stay_in_their_queues_and_take_turns(url):
    url = url.replace("amqp://", "minibroker://")
    with Flavour("blocking") as flavour:
        gate, worker, held = Gate(), flavour.worker(url, transport_options=OPTIONS), []
        flavour.callback(gate.open)

        async def handle(body):
            await asyncio.to_thread(gate, body)
            held.extend(worker._run._scheduler._waiting)

        for queue in "abc":
            worker.handler(queue)(handle)
        worker.start()
        publish(url, "first", routing_key="a")
        gate.wait_for(1)
        for queue in "abc":
            publish(url, *queue * 3, routing_key=queue)
        gate.open()
        gate.wait_for(10)
    assert not held
    # An idle queue of a backend is polled at intervals, so its first turn can be late.
    assert set(gate.received[1:4]) == set("abc") or not url.startswith(("memory", "file", "mini"))


UNCLOSED = """
import sys, threading
from minibroker_client import JobClient, Worker
client, worker = JobClient(sys.argv[1]), Worker(sys.argv[1], concurrency=2)
started = threading.Event()
worker.handler("jobs")(lambda _: (started.set(), threading.Event().wait()))
worker.handler("echo")(str)
worker.start()
client.send("mail", client.call("echo", 7))
started.wait()
"""


@pytest.mark.integration
@pytest.mark.sample("file", "redis")
@pytest.mark.parametrize("kind", ["file", *SERVER_KINDS])
def test_exit_without_closing_is_quiet_and_no_crash(request, kind, tmp_path):
    url = (tmp_path / "data").as_uri() if kind == "file" else request.getfixturevalue("url")
    publish_and_requeue(url)
    command = [sys.executable, "-c", UNCLOSED, url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    wait_until(lambda: take_all(url, "jobs"))
    assert take_all(url, "jobs.crashes") == []


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["shared"])
def test_killed_broker_is_no_crash_of_the_running_job(target, caplog):
    with Flavour("blocking") as flavour:
        gate, worker = Gate(), flavour.worker(target.url, concurrency=4)
        flavour.callback(gate.open)
        publish_and_requeue(target.url)
        worker.handler("jobs")(gate)
        worker.start()
        gate.wait_for(1)
        target.restart()
        gate.wait_for(2)
    assert "may have crashed" not in caplog.text


def publish_and_requeue(url):
    with Connection(url) as connection, connection.SimpleQueue("jobs") as queue:
        queue.put(7)
        queue.get(timeout=TIMEOUT).requeue()


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["redis"])
def test_late_ack_is_logged_as_a_lost_lease(target, caplog, monkeypatch):
    def ack_too_late(_channel, tag, _multiple=False):
        raise LeaseLost.of(tag)

    monkeypatch.setattr(BackendChannel, "ack", ack_too_late)
    with Flavour("blocking") as flavour:
        worker = flavour.worker(target.url)
        worker.handler("jobs")(str)
        worker.start()
        publish(target.url, 7)
        wait_until(lambda: "a lease expired" in caplog.text)
    assert "Traceback" not in caplog.text


CRASHING = """
import logging, os, pathlib, sys, time
from minibroker_client import Queue, Worker
url, queue_type, lease = sys.argv[1:]
logging.basicConfig()
worker = Worker(url, concurrency=4, transport_options={"lease": int(lease)})

@worker.handler(Queue("jobs", queue_arguments={"x-queue-type": queue_type}), retries=3)
def handle(name):
    if name == "poison":
        os._exit(9)
    time.sleep(0.3)  # so that the crash interrupts healthy jobs
    pathlib.Path(f"{name}.done").touch()

worker.handler("jobs.dead")(lambda name: pathlib.Path(f"{name}.dead").touch())
with worker:
    while len({each.stem for each in pathlib.Path().glob("*.d???")}) < 5:
        time.sleep(0.05)
"""


@pytest.mark.sample("profile-4.3-classic-3", "redis-classic-3")
@pytest.mark.integration
@pytest.mark.parametrize("lease", [3])
@pytest.mark.parametrize(
    ("kind", "queue_type"),
    [
        *((each.values[0], "classic") for each in SERVER_KINDS),
        ("file", "classic"), ("rabbitmq", "quorum"), ("profile-4.3", "quorum"),
    ],
)  # fmt: skip
def test_only_the_message_that_kills_the_process_is_dead_lettered(
    request, kind, queue_type, lease, tmp_path
):
    url = (tmp_path / "data").as_uri() if kind == "file" else request.getfixturevalue("url")
    with Connection(url, transport_options={"lease": lease}) as connection:
        Queue("jobs", queue_arguments={"x-queue-type": queue_type})(connection).declare()
    publish(url, "a", "poison", "b", "c", "d")
    command = [sys.executable, "-c", CRASHING, url, queue_type, str(lease)]
    run = partial(subprocess.call, command, cwd=tmp_path, env=environment(), timeout=2 * TIMEOUT)
    crashes = next((number for number in range(30) if run() != 9), None)
    results = sorted(each.name for each in tmp_path.glob("*.d???"))
    assert results == ["a.done", "b.done", "c.done", "d.done", "poison.dead"]
    # A record's lease can end later than its message's, and that crash is then not counted.
    assert crashes == 4 or (kind in KINDS and crashes > 4)


def start_example(stack, directory, name, url):
    command = ["sh", "-c", 'exec "$@" 2>&1', "sh", sys.executable, EXAMPLES / name, url]
    process = ServerProcess(command, directory / f"{name}.log", environment())
    stack.callback(process.kill)
    return process


@pytest.mark.sample("shared")
@pytest.mark.parametrize("kind", SERVER_KINDS)
def test_examples_answer_calls_and_exit_on_sigterm(url, tmp_path):
    with ExitStack() as stack:
        names = "order_service.py", "rpc.py"
        servers = [start_example(stack, tmp_path, name, url) for name in names]
        for server in servers:
            server.wait_for("consuming from", TIMEOUT)
        with JobClient(url) as rpc:
            assert rpc.call("orders", {"id": 7, "amount": 5}, timeout=TIMEOUT) == {"charged": 5}
        command = [sys.executable, EXAMPLES / "rpc.py", url, "10"]
        output = subprocess.check_output(command, text=True, timeout=TIMEOUT, env=environment())
        assert "fibonacci(10) = 55\n" in output
        for server in servers:
            server.process.terminate()
        assert [each.process.wait(TIMEOUT) for each in servers] == [0, 0]


def test_worker_guide_shows_the_order_service():
    source = (EXAMPLES / "order_service.py").read_text()
    assert len(source.splitlines()) <= 25
    guide = (EXAMPLES.parent / "docs/jobs/workers.md").read_text(encoding="utf-8")
    assert f"python\n{source}" in guide.split("```")


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("kind", ["profile-4.3", "redis"])
def test_handler_may_outlast_the_heartbeat_timeout_and_the_lease(target):
    attempts = []
    with Flavour("blocking") as flavour:
        worker = flavour.worker(
            target.url, concurrency=2, heartbeat=3, transport_options={"lease": 5}
        )
        worker.handler("jobs")(lambda seconds: attempts.append(seconds) or time.sleep(seconds))
        worker.start()
        flavour.rpc(target.url).call("jobs", 10)  # both limits are in the server's real time
    assert attempts == [10]


STUCK = """
import logging, sys, threading
from minibroker_client import Worker
logging.basicConfig(stream=sys.stdout, level="INFO")
worker = Worker(sys.argv[1], stop_timeout=1000)
worker.handler("jobs")(lambda _: logging.info("handling") or threading.Event().wait())
worker.run()
"""


@pytest.mark.integration
def test_second_signal_ends_a_process_with_a_stuck_handler(broker, channel, tmp_path, request):
    channel.declare_queue("jobs", durable=True)
    publish(broker, 1)
    worker = ServerProcess(
        [sys.executable, "-c", STUCK, broker.url], tmp_path / "log", environment()
    )
    request.addfinalizer(worker.kill)
    for line in ("handling", "stopping after"):
        worker.wait_for(line, TIMEOUT)
        worker.process.send_signal(signal.SIGINT)
    assert worker.process.wait(TIMEOUT) == 0
    broker.assert_queue("jobs", ready=1, unacked=0)


FORKING = """
import os, sys
from minibroker_client import JobClient
with JobClient(sys.argv[1]) as rpc:
    assert rpc.call("jobs", 1) == "1"
    if not os.fork():
        sys.exit(rpc.call("jobs", 2) != "2")
    assert os.wait()[1] == 0
    assert rpc.call("jobs", 3) == "3"
"""


@pytest.mark.sample(1)
@pytest.mark.integration
def test_forked_child_and_its_parent_both_use_a_connected_client(broker, serve):
    serve(str)
    command = [sys.executable, "-Wignore", "-c", FORKING, broker.url]
    done = subprocess.run(command, capture_output=True, timeout=TIMEOUT, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
