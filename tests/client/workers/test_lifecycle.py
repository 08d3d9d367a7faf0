"""Concurrency, starting, stopping and reconnecting."""

import asyncio
import itertools
import signal
import sys
import threading
from inspect import signature

import pytest

from minibroker import Properties
from minibroker_client import Exchange, Queue, Worker, aio, binding
from minibroker_client.exceptions import AccessRefused, PreconditionFailed
from minibroker_client.workers.sessions.destination import ConnectionOptions
from minibroker_client.workers.worker.blocking import WorkerThread

from ...support.servers.kinds import create_server
from ...support.waiting import TIMEOUT, async_wait_until, wait_until
from .flavours import fail, publish


def test_prefetch_follows_the_concurrency(broker, serve, gate):
    serve(gate, concurrency=3)
    publish(broker, *range(10))
    gate.wait_for(3)
    broker.assert_queue("jobs", ready=7, unacked=3)
    gate.open()
    broker.settle()
    assert sorted(gate.received) == list(range(10))


def test_stop_finishes_running_handlers_and_requeues_the_rest(broker, flavour, gate, pool, channel):
    worker = flavour.worker(broker.url, concurrency=2)
    worker.handler("jobs")(worker.handler("mail")(gate))
    worker.start()
    publish(broker, 1, 2, 3)
    gate.wait_for(2)
    publish(broker, 4, 5, 6, routing_key="mail")
    stopping = pool.submit(worker.stop)
    wait_until(lambda: not channel.declare_queue("mail", passive=True).consumer_count)
    assert worker.running
    gate.open()
    stopping.result(TIMEOUT)
    assert not worker.running
    assert sorted(gate.received) == [1, 2]
    broker.assert_queue("jobs", bodies=[b"3"], unacked=0)
    broker.assert_queue("mail", bodies=[b"4", b"5", b"6"], unacked=0)


def test_stop_timeout_requeues_the_message_of_a_stuck_handler(broker, serve, gate):
    worker = serve(gate)
    publish(broker, 1)
    gate.wait_for(1)
    worker.stop(timeout=0.01)
    broker.assert_queue("jobs", ready=1, unacked=0)
    broker.assert_queue("jobs.dead", ready=0)


def test_stop_timeout_cancels_a_coroutine_without_counting_a_failure(broker, serve):
    steps = []

    async def stuck(_):
        steps.append("started")
        try:
            await asyncio.Future()
        finally:
            fail(steps.append("cancelled"))

    worker = serve(stuck)
    publish(broker, 1)
    wait_until(lambda: steps)
    worker.stop(timeout=0)
    assert steps == ["started", "cancelled"]
    broker.assert_queue("jobs", ready=1, unacked=0)


def test_handler_can_stop_its_worker_which_can_run_again(broker, flavour, channel):
    channel.declare_queue("jobs", durable=True)
    publish(broker, 1, 2, 3)
    worker = flavour.worker(broker)
    worker.handler("jobs")(lambda _: worker.stop())
    worker.stop()
    worker.run()
    worker.run()
    broker.assert_queue("jobs", bodies=[b"3"], unacked=0)


def test_stopped_worker_leaves_no_thread_or_connection(broker, serve):
    assert broker.url
    before = set(threading.enumerate())
    worker = serve(str, concurrency=4)
    publish(broker, *range(8))
    broker.settle()
    worker.stop()
    wait_until(lambda: set(threading.enumerate()) <= before and not broker.connections())


@pytest.mark.parametrize("kind", [Worker, aio.Worker])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_stops_run_and_its_old_handler_is_restored(broker, channel, kind, number):
    channel.declare_queue("jobs", durable=True)
    publish(broker, 1)
    before, worker = signal.getsignal(number), kind(broker)
    worker.handler("jobs")(lambda _: signal.raise_signal(number))
    worker.run() if kind is Worker else asyncio.run(worker.run())
    broker.assert_queue("jobs", ready=0, unacked=0)
    assert signal.getsignal(number) == before


def test_cancelling_run_lets_the_handler_finish(broker, channel):
    channel.declare_queue("jobs", durable=True)
    publish(broker, 1, 2)
    worker = aio.Worker(broker)

    async def main():
        @worker.handler("jobs")
        async def cancel(_):
            task.cancel()
            await async_wait_until(
                lambda: not channel.declare_queue("jobs", passive=True).consumer_count
            )

        task = asyncio.create_task(worker.run())
        await asyncio.wait([task])
        assert task.cancelled()

    asyncio.run(main())
    broker.assert_queue("jobs", bodies=[b"2"], unacked=0)


@pytest.mark.integration
def test_start_raises_if_the_broker_is_down_but_run_waits(broker, flavour, pool, caplog):
    worker = flavour.worker(broker.url)
    worker.handler("jobs")(str)
    broker.kill()
    with pytest.raises(OSError, match="cannot connect"):
        worker.start()
    run = pool.submit(worker.run)
    wait_until(lambda: "cannot consume from queue 'jobs'" in caplog.text)
    broker.restart()
    broker.settle(consumed=["jobs"])
    caplog.clear()
    broker.kill()
    wait_until(lambda: "cannot consume" in caplog.text)
    worker.stop()
    run.result(TIMEOUT)


@pytest.mark.integration
def test_run_raises_after_max_retries(broker, flavour, pool):
    worker = flavour.worker(broker.url, transport_options={"max_retries": "1"})
    worker.handler("jobs")(str)
    run = pool.submit(worker.run)
    broker.settle(consumed=["jobs"])
    broker.kill()
    assert isinstance(run.exception(TIMEOUT), OSError)
    assert not worker.running


def test_run_raises_for_a_wrong_password(broker, flavour):
    worker = flavour.worker(f"amqp://guest:wrong@{broker.host}:{broker.port}/")
    worker.handler("jobs")(str)
    with pytest.raises(AccessRefused):
        worker.run()


@pytest.mark.parametrize("loss", ["connection", "channel", "queue", "everything"])
def test_worker_restores_its_consumer(broker, serve, loss):
    received = []
    serve(received.append)
    if loss == "queue":
        with broker.connect() as connection:
            connection.channel().delete_queue("jobs")
    elif loss == "channel":
        broker.faults.after(ack=1).close_channel(406)
        publish(broker, 0)
    else:
        broker.kill(keep=loss == "connection")
        broker.restart()
    broker.settle(consumed=["jobs"])
    received.clear()
    publish(broker, 1)
    broker.settle()
    assert received == [1]


@pytest.mark.integration
def test_failure_during_an_outage_does_not_duplicate_the_message(broker, serve, gate):
    serve(lambda body: fail(gate(body)), retries=1, concurrency=2)
    publish(broker, 1)
    gate.wait_for(1)
    broker.kill()
    broker.restart()
    gate.wait_for(2)
    gate.open()
    broker.settle()
    broker.assert_queue("jobs.retry.1s", ready=1)


def test_name_accepts_any_existing_queue_but_a_definition_must_match(broker, serve, channel):
    channel.declare_queue("jobs", durable=True, arguments={"x-max-priority": 5})
    with pytest.raises(PreconditionFailed, match="x-max-priority"):
        serve(str, Queue("jobs", max_priority=3))
    assert serve(str).running


def test_handler_receives_undecoded_messages_through_each_binding(broker, serve):
    received = []
    queue = Queue("jobs", [binding(Exchange("e"), "a"), binding(Exchange("amq.topic"), "#")])
    serve(lambda each: received.append((each.routing_key, each.body)), queue, pass_message=True)
    publish(broker, b"{", exchange="e", routing_key="a", content_type="application/json")
    publish(broker, b"\xff", exchange="amq.topic", routing_key="b")
    broker.settle()
    assert received == [("a", b"{"), ("b", b"\xff")]


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("content_type", "body", "expected"),
    [
        (None, b'{"id": 7}', {"id": 7}),
        (None, b"\xef\xbb\xbf [7]\r\n", [7]),
        (None, b"[not JSON]", "[not JSON]"),
        (None, b"7", "7"),
        (None, b"", ""),
        (None, b"\x89PNG", b"\x89PNG"),
        ("image/png", b"\x89PNG", b"\x89PNG"),
        ("application/octet-stream", b"[7]", b"[7]"),
        ("text", b"[7]", "[7]"),
        ("application/cloudevents+json", b"{}", {}),
        ("text/plain", b"[7]", "[7]"),
    ],
)
def test_bodies_from_other_libraries_are_decoded(broker, serve, content_type, body, expected):
    received = []
    serve(received.append)
    with broker.connect() as connection:
        connection.channel().publish("", "jobs", body, Properties(content_type=content_type))
    broker.settle()
    assert received == [expected]


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        (lambda _: Worker("memory://", concurrency=0), "concurrency must be"),
        (lambda _: Worker("memory://", concurrency="8"), "concurrency must be"),
        (lambda _: Worker("memory://", stop_timeout=-1), "stop_timeout must be"),
        (lambda worker: worker.start(), "no handlers"),
        (lambda worker: worker.handler(fail), "requires a queue name"),
        (lambda worker: worker.handler("q", retries=-1), "retries must be"),
        (lambda worker: worker.handler("q", retries=float("inf")), "or None for no limit"),
        (lambda worker: worker.handler("q", retries=1, backoff=()), "backoff must"),
        (lambda worker: worker.handler("q", retries=None, backoff=()), "backoff must"),
        (lambda worker: worker.handler("q", retries=1, backoff=-1), "backoff must"),
        (lambda worker: worker.handler("q", retries=1, backoff="10s"), "got '10s'"),
        (lambda worker: worker.handler("q", retries=10**9, backoff=itertools.count()), "1 to 100"),
        (lambda worker: worker.handler("q")(lambda _body, _message: None), "one argument"),
        (lambda worker: worker.handler("q")(worker.handler("q")(fail)), "already has a handler"),
    ],
)
def test_mistake_is_explained(mistake, text):
    with pytest.raises((ValueError, TypeError, RuntimeError), match=text):
        mistake(Worker("memory://"))


def test_running_worker_rejects_a_second_start_and_new_handlers(serve):
    worker = serve(str)
    with pytest.raises(RuntimeError, match="already running"):
        worker.start()
    with pytest.raises(RuntimeError, match="before you start"):
        worker.handler("mail")(str)


@pytest.mark.integration
def test_worker_is_healthy_only_while_it_is_connected(broker, flavour):
    worker = flavour.worker(broker.url)
    worker.handler("jobs")(str)
    assert not worker.healthy
    worker.start()
    assert worker.healthy
    broker.kill()
    wait_until(lambda: not worker.healthy)
    assert worker.running
    broker.restart()
    wait_until(lambda: worker.healthy)
    worker.stop()
    assert not worker.healthy


@pytest.mark.parametrize(
    ("kind", "typo", "meant"),
    [("worker", "concurency", "concurrency"), ("rpc", "hearbeat", "heartbeat")],
)
def test_misspelled_option_gets_a_suggestion(flavour, kind, typo, meant):
    with pytest.raises(TypeError, match=f"{typo!r}; did you mean {meant!r}"):
        getattr(flavour, kind)("memory://", **{typo: 8})


def test_typed_options_are_those_of_connect():
    assert [*ConnectionOptions.__annotations__] == [*signature(aio.connect).parameters][1:]


@pytest.mark.integration
@pytest.mark.sample(1)
def test_outage_is_logged_once_per_attempt_and_once_when_it_is_over(broker, flavour, caplog):
    attempts = []
    options = {"errback": lambda *_: attempts.append(1), "interval_max": 0.01}
    worker = flavour.worker(broker.url, transport_options=options)
    for name in ("a", "b", "c"):
        worker.handler(name)(str)
    worker.start()
    broker.kill()
    wait_until(lambda: len(attempts) > 1)
    broker.restart()
    wait_until(lambda: "connected, and" in caplog.text)
    lines = [each.getMessage() for each in caplog.records if each.name.endswith(".workers")]
    starts = [each.split()[0] for each in lines]
    assert starts == ["lost", *["cannot"] * len(attempts), "connected,"]


@pytest.mark.parametrize("broker", ["rabbitmq-4.2", "rabbitmq-4.3"], indirect=True)
def test_log_names_the_consumer_timeout(broker, serve, gate, caplog):
    serve(gate, Queue("jobs", queue_arguments={"x-queue-type": "quorum"}))
    publish(broker, 7)
    gate.wait_for(1)
    broker.clock.advance("32m")
    wait_until(lambda: "a job exceeded the consumer timeout" in caplog.text)


@pytest.mark.integration
@pytest.mark.skipif(sys.platform == "win32", reason="suspends a process")
@pytest.mark.full
def test_worker_waits_for_the_suspended_broker_of_a_shared_directory(tmp_path, pool):
    attempts = []
    options = {"errback": lambda *_: attempts.append(1), "interval_max": 0}
    url = f"{(tmp_path / 'data').as_uri()}?shared=true"
    with create_server("minibroker", tmp_path, version="4.3") as server:
        worker = Worker(url, connect_timeout=0.05, transport_options=options)
        worker.handler("jobs")(str)
        server.pause()
        run = pool.submit(worker.run)
        try:
            wait_until(lambda: len(attempts) > 7 or run.done())
        finally:
            server.resume()
        wait_until(lambda: worker.healthy or run.done())
        worker.stop()
        run.result(TIMEOUT)


def test_run_does_not_poll_before_a_stop(broker, channel, monkeypatch):
    channel.declare_queue("jobs", durable=True)
    publish(broker, 1)
    worker, polls, wait = Worker(broker), [], WorkerThread._wait
    worker.handler("jobs")(lambda _: worker.stop())
    monkeypatch.setattr(
        WorkerThread, "_wait", lambda *a: (polls.append(worker._run.is_stopping), wait(*a))[1]
    )
    worker.run()
    assert polls == [True]
