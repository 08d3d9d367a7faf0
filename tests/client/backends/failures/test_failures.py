"""One table of failures, and the promises that every backend keeps in each of them."""

import asyncio
import json
import re
import subprocess
import sys
import time
import traceback
from contextlib import ExitStack, closing, contextmanager, suppress

import pytest

from minibroker import Broker
from minibroker_client import Connection, JobClient, Queue, Worker, aio
from minibroker_client.bridge import Bridge, BridgeLink
from minibroker_client.bridge.unsettled import LOSSES_BEFORE_SUSPECT
from minibroker_client.exceptions import MiniBrokerClientError, NotFound

from ....support.servers.serve import environment
from ....support.waiting import TIMEOUT, wait_until
from .base import FAILURES, HOST

pytestmark = pytest.mark.integration
ERRORS = (MiniBrokerClientError, OSError)
DELAY = 1
DELAYS = [0.001, 0.002, 0.003]
CONSUMER = """
import json, sys
from minibroker_client import Connection

with Connection(sys.argv[1], transport_options=json.loads(sys.argv[2])) as connection:
    connection.SimpleQueue(sys.argv[3]).get(timeout=100)
    print("consuming", flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def queue(options):
    """Return a queue name that no other test uses."""
    return options["prefix"]


def connect(server, options):
    """Return a connection that confirms its publishes and makes one attempt to connect."""
    once = {**options, "confirm_publish": True, "max_retries": 0}
    return closing(Connection(server.url, transport_options=once))


def publish(connection, queue, *bodies):
    producer = connection.Producer(connection.channel())
    for body in bodies:
        producer.publish(body, routing_key=queue, declare=[Queue(queue)], delivery_mode=2)


def drain(server, options, queue, count):
    """Consume and ack `count` messages, and return their bodies in sorted order."""
    bodies = []

    def receive(body, message):
        message.ack()
        bodies.append(body)

    with (
        connect(server, options) as connection,
        connection.Consumer(Queue(queue), callbacks=[receive]),
    ):
        while len(bodies) < count:
            connection.drain_events(timeout=TIMEOUT)
    return sorted(bodies)


def worker_for(server, options, queue, done):
    worker = Worker(server.url, transport_options=options)
    worker.handler(queue)(done.append)
    return worker


def drain_with_worker(server, options, queue, count):
    done = []
    with worker_for(server, options, queue, done):
        wait_until(lambda: len(done) >= count)
    return sorted(done)


def count_messages(server, options, queue):
    with connect(server, options) as connection, suppress(NotFound):
        return connection.channel().queue_declare(queue, passive=True).message_count
    return 0


@pytest.mark.parametrize("failure", FAILURES)
def test_a_publish_is_stored_or_raises_an_error_that_names_the_cause(
    server, options, queue, failure
):
    confirmed = ["before"]
    with connect(server, options) as established:
        publish(established, queue, "before")
        with server.failing(failure):
            # A server may continue to serve a client that it has already accepted.
            with suppress(*ERRORS):
                publish(established, queue, "established")
                confirmed.append("established")
            with pytest.raises(ERRORS) as raised, connect(server, options) as new:
                publish(new, queue, "new")
    assert re.search(server.causes[failure], str(raised.value)), raised.value
    assert drain(server, options, queue, len(confirmed)) == confirmed


def test_an_oversized_message_is_rejected_and_the_next_one_is_stored(server, options, queue):
    with connect(server, options) as connection:
        with pytest.raises(ERRORS, match=server.causes["oversized"]) as raised:
            publish(connection, queue, "x" * server.oversized)
        assert not re.search(
            "profile .* accepts", "".join(traceback.format_exception(raised.value))
        )
        publish(connection, queue, "small")
    assert drain(server, options, queue, 1) == ["small"]


@pytest.mark.parametrize("failure", FAILURES)
def test_work_continues_after_a_failure_including_jobs_that_fell_due(
    server, options, queue, failure
):
    done = []
    with (
        worker_for(server, options, queue, done),
        JobClient(server.url, transport_options=options) as client,
    ):
        client.send(queue, "delayed", delay=DELAY)
        overdue = time.monotonic() + DELAY * 1.5
        with server.failing(failure):
            wait_until(lambda: time.monotonic() > overdue)  # by the server's clock
        client.send(queue, "after", timeout=TIMEOUT)
        wait_until(lambda: set(done) == {"delayed", "after"}, lambda: f"both jobs, not {done}")


@contextmanager
def bridging(server, options, queue, *bodies):
    """Run a link that drops unfit messages, and yield a function that returns its health."""
    options = {name: value for name, value in options.items() if not name.startswith("interval")}
    with Broker(profile="rabbitmq-3.13") as source, Connection(source) as connection:
        publish(connection, queue, *bodies)
        link = BridgeLink(
            name="up", source=source, queue=queue, target=server.url, exchange="", unfit="drop",
            target_options=options, interval_start=0.01, interval_step=0,
        )  # fmt: skip
        with Bridge(link) as bridge:
            yield lambda: bridge.health()["up"]


@pytest.mark.parametrize("failure", FAILURES)
def test_a_bridge_reports_the_cause_and_keeps_its_backlog(server, options, queue, failure):
    with connect(server, options) as connection:
        publish(connection, queue, "0")
    with ExitStack() as outage:
        outage.enter_context(server.failing(failure))
        with bridging(server, options, queue, "1", "2") as health:
            # After that many connection losses, a link may blame a message.
            attempts = 1 if failure == "dns_failure" else 3 * LOSSES_BEFORE_SUSPECT
            wait_until(lambda: health().errors >= attempts, health)
            wait_until(lambda: re.search(server.causes[failure], health().last_error), health)
            assert health().forwarded == 0
            outage.close()
            wait_until(lambda: health().forwarded + health().dropped == 2, health)
            assert health().dropped == 0
    assert drain(server, options, queue, 3) == ["0", "1", "2"]


def test_an_oversized_message_does_not_block_a_bridge(server, options, queue):
    with connect(server, options) as connection:
        publish(connection, queue, "0")
    with bridging(server, options, queue, "x" * server.oversized, "small") as health:
        wait_until(lambda: health().forwarded == health().dropped == 1, health)
    assert drain(server, options, queue, 2) == ["0", "small"]


def test_a_failed_dns_lookup_is_retried(server, options, queue):
    with ExitStack() as outage:
        outage.enter_context(server.failing("dns_failure"))
        with closing(Connection(server.url, transport_options=options)) as connection:
            connection.ensure_connection(errback=lambda *_: outage.close(), max_retries=3)
            assert not server.resolver.is_failing
            publish(connection, queue, "after")
    assert drain(server, options, queue, 1) == ["after"]


def run_worker(server, options, queue, done, failed):
    worker = worker_for(server, options, queue, done)
    with worker:
        wait_until(lambda: worker.healthy)
        assert len(failed) == len(DELAYS), "the worker was healthy during the failure"
        wait_until(lambda: done)


def run_blocking(server, options, queue, done, failed):
    with (
        closing(Connection(server.url, transport_options=options | {"recover": True})) as client,
        client.Consumer(Queue(queue), on_message=lambda each: done.append(each.payload)),
    ):
        client.drain_events(timeout=TIMEOUT)


def run_asyncio(server, options, queue, done, failed):
    async def consume():
        async with aio.connect(server.url, transport_options=options, recover=True) as connection:
            channel = await connection.channel()
            await channel.consume(queue, lambda each: done.append(each.payload))
            await asyncio.to_thread(wait_until, lambda: done)

    asyncio.run(consume())


@pytest.mark.parametrize("run", [run_worker, run_blocking, run_asyncio])
def test_a_consumer_that_may_not_fetch_reconnects_with_growing_delays(
    server, options, queue, run, monkeypatch
):
    monkeypatch.setattr("minibroker_client.workers.dialects.backends.RETRY_INTERVAL", 0)
    with worker_for(server, options, queue, []):
        pass  # declares the worker's queues
    with connect(server, options) as connection:
        publish(connection, queue, "job")
    done, delays = [], []
    with ExitStack() as outage:
        outage.enter_context(server.forbidden_consuming(options))

        def errback(error, delay):
            delays.append(delay)
            if len(delays) == len(DELAYS):
                outage.close()

        retry = {"interval_start": DELAYS[0], "interval_step": DELAYS[0], "errback": errback}
        run(server, options | retry, queue, done, delays)
    assert (delays, done) == (pytest.approx(DELAYS), ["job"])


@pytest.mark.parametrize("consume", [drain, drain_with_worker])
def test_a_new_consumer_drains_a_full_server(server, options, queue, consume):
    if reason := server.impossible.get("draining"):
        pytest.skip(reason)
    with connect(server, options) as connection:
        publish(connection, queue, "1", "2", "3")
        # A worker records the start of a redelivered job, in a queue that does not exist yet.
        connection.SimpleQueue(queue).get(timeout=TIMEOUT).requeue()
    with server.failing("full"):
        assert consume(server, options, queue, 3) == ["1", "2", "3"]
    wait_until(lambda: count_messages(server, options, queue) == 0)


def test_a_failing_job_does_not_stop_a_worker_from_draining_a_full_server(
    server, options, queue, monkeypatch
):
    if reason := server.impossible.get("draining"):
        pytest.skip(reason)
    monkeypatch.setattr("minibroker_client.workers.worker.runner.RETRY_INTERVAL", 0.5)
    others, done, is_full = {"4", "5", "6"}, [], True
    worker = Worker(server.url, transport_options=options, concurrency=1)

    @worker.handler(queue, retries=1000, backoff=0)
    def handle(body):
        if is_full and body not in others:
            raise OSError("the database is down")
        done.append(body)

    with connect(server, options) as connection:
        publish(connection, queue, "1", "2", "3", *sorted(others))
    with ExitStack() as full:
        full.enter_context(server.failing("full"))
        with worker:
            wait_until(lambda: others <= set(done), lambda: f"the other jobs, not {done}")
            full.close()
            is_full = False
            wait_until(
                lambda: len(set(done)) + count_messages(server, options, f"{queue}.dead") == 6
            )


def consume_and_close(server, options, queue):
    for _ in range(5):
        with connect(server, options) as connection:
            publish(connection, queue, "job")
            connection.SimpleQueue(queue).get(timeout=TIMEOUT).ack()


def consume_and_die(server, options, queue):
    with connect(server, options) as connection:
        publish(connection, queue, "job")
    url = server.url.replace(HOST, "127.0.0.1")
    command = [sys.executable, "-c", CONSUMER, url, json.dumps(options), queue]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=environment(), **pipes) as process:
        line = process.stdout.readline()
        process.kill()
    assert line == b"consuming\n"
    assert drain(server, options, queue, 1) == ["job"]


@pytest.mark.parametrize("use", [consume_and_close, consume_and_die])
def test_clients_that_have_gone_use_up_no_limit(server, options, queue, use):
    with connect(server, options) as connection:
        Queue(queue)(connection.default_channel).declare()
    before = server.usage(options)
    use(server, options, queue)

    def excess():
        usage = server.usage(options)
        return {name: count for name, count in usage.items() if count > before[name]}

    wait_until(lambda: not excess(), lambda: f"the release of {excess()}")
