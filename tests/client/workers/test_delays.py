"""Messages that are sent with a delay."""

import secrets
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from queue import SimpleQueue

import pytest

from minibroker import Broker, ManualClock
from minibroker_client import Connection, Exchange, JobClient, Queue, Worker

from ...support.servers.shared import rabbitmq_vhost, shared_server
from ...support.waiting import TIMEOUT, wait_until
from ..backends.namespaces import KINDS, url_of
from .flavours import fail, publish, take_all
from .urls import BACKEND_URLS, job_url  # noqa: F401 -- a fixture

PROFILES = ["rabbitmq-3.10", "rabbitmq-3.13", "rabbitmq-4.2", "rabbitmq-4.3"]
MILLISECOND = timedelta(milliseconds=1)


@pytest.fixture
def rpc(broker):
    with JobClient(broker.url) as rpc:
        yield rpc


def bodies(broker, queue="jobs"):
    return [each.payload for each in take_all(broker, queue)]


@pytest.mark.integration
@pytest.mark.parametrize("broker", PROFILES, indirect=True)
def test_each_message_arrives_exactly_when_it_is_due(broker, rpc):
    delays = [1, 511, 999, 1000, 2007, 60_000, 2**24 * 1000 - 1, 365 * 86_400_000]
    for delay in reversed(delays):
        rpc.send("jobs", delay, delay=delay / 1000)
    for before, delay in zip([0, *delays], delays, strict=False):
        broker.clock.advance((delay - before - 1) * MILLISECOND)
        assert bodies(broker) == []
        broker.clock.advance(MILLISECOND)
        assert bodies(broker) == [delay]
    rpc.close()
    assert len(broker.vhosts["/"].queues) == 1 + 36
    assert broker.lint() == broker.errors() == []


def test_broker_in_memory_delays_without_stages():
    with Broker(clock=ManualClock()) as broker, JobClient(broker) as rpc:
        rpc.send("jobs", 1, delay=3.777)
        assert set(broker.vhosts["/"].queues) == {"jobs", "jobs.delay.timer", "jobs.delay.due"}
        broker.clock.advance(3.776)
        assert bodies(broker) == []
        broker.clock.advance(MILLISECOND)
        assert bodies(broker) == [1]


def test_delay_that_is_over_needs_no_delay_queue(broker, rpc):
    rpc.send("jobs", 1, delay=timedelta(seconds=-1))
    assert set(broker.vhosts["/"].queues) == {"jobs"}
    assert bodies(broker) == [1]


@pytest.mark.integration
@pytest.mark.parametrize("broker", PROFILES, indirect=True)
def test_handler_can_send_itself_a_message_with_its_own_headers(broker, rpc):
    worker, queue, seen = Worker(broker.url), "eu.*.#.2s", []

    @worker.handler(queue, pass_message=True)
    def poll(message):
        seen.append((message.routing_key, message.headers["tenant"]))
        rpc.send(queue, 1, delay=timedelta(minutes=1), headers=message.headers)

    with worker, rpc:
        rpc.send(queue, 1, delay=60, headers={"tenant": "a"})
        broker.clock.advance("3m")
    assert seen == [(queue, "a")] * 3
    assert broker.lint() == broker.errors() == []


def test_high_priority_does_not_hold_up_an_earlier_message(broker, rpc):
    rpc.send(Queue("jobs", max_priority=9), "low", delay=8)
    broker.clock.advance(7)
    rpc.send("jobs", "high", delay=8, priority=9)
    broker.clock.advance(1)
    assert bodies(broker) == ["low"]
    broker.clock.advance(7)
    assert [each.properties["priority"] for each in take_all(broker, "jobs")] == [9]


def test_delay_continues_after_a_restart(broker, rpc):
    rpc.send("jobs", 1, delay=7)
    broker.clock.advance(2)
    broker.kill()
    broker.restart()
    broker.clock.advance(4)
    assert bodies(broker) == []
    broker.clock.advance(1)
    assert bodies(broker) == [1]


@pytest.mark.parametrize("profile", PROFILES)
@pytest.mark.parametrize(("days", "closed"), [(3, 1), (3, 4), (365, 30)])
def test_delay_elapses_while_a_data_directory_is_closed(tmp_path, profile, days, closed):
    with Broker(data=tmp_path, profile=profile) as broker, JobClient(broker) as rpc:
        rpc.send("jobs", 1, delay=timedelta(days=days), headers={"tenant": "a"})
    clock = ManualClock(time.time_ns() // 1_000_000)
    clock.advance(timedelta(days=closed))
    with Broker(data=tmp_path, clock=clock, profile=profile) as broker:
        if days > closed:
            clock.advance(timedelta(days=days - closed, hours=-1))
            assert bodies(broker) == []
        clock.advance("61m")
        (job,) = take_all(broker, "jobs")
    assert (job.payload, job.headers["tenant"]) == (1, "a")


@pytest.mark.parametrize("scheme", ["minibroker", "amqp"])
def test_delay_elapses_while_the_server_of_a_data_directory_is_down(tmp_path, scheme):
    with Broker(data=tmp_path) as broker:
        url = broker.listen("127.0.0.1").url.replace("amqp", scheme)
        with JobClient(url) as rpc:
            rpc.send("jobs", 1, delay=timedelta(days=365))
    clock = ManualClock(time.time_ns() // 1_000_000)
    clock.advance(timedelta(days=365, minutes=1))
    with Broker(data=tmp_path, clock=clock) as broker:
        clock.advance(MILLISECOND)
        assert bodies(broker) == [1]


def test_retry_delay_elapses_while_a_data_directory_is_closed(tmp_path):
    with Broker(data=tmp_path) as broker, JobClient(broker) as rpc:
        worker = Worker(broker)
        worker.handler("jobs", retries=1, backoff=3600)(fail)
        with worker:
            rpc.send("jobs", 1)
            wait_until(lambda: broker.contents.peek("jobs.retry.3600s").messages)
    clock = ManualClock(time.time_ns() // 1_000_000)
    clock.advance("61m")
    with Broker(data=tmp_path, clock=clock) as broker:
        clock.advance(MILLISECOND)
        assert bodies(broker) == [1]


def test_user_who_may_use_only_the_stages_can_still_delay(tmp_path, caplog):
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        broker.add_user("ann", password="secret")
        broker.set_permissions(
            "ann", configure=r"^jobs(\.delay\.(start|\d+m?s|due))?$", write=".*", read=".*"
        )
        url = broker.listen("127.0.0.1").url.replace("guest:guest@", "")
        url = url.replace("//", "//ann:secret@")
        with JobClient(url) as rpc:
            rpc.send("jobs", 1, delay=3)
        broker.clock.advance(3)
        assert bodies(url) == [1]
    assert "downtime can add to the delays for queue 'jobs'" in caplog.text


@pytest.mark.parametrize("obstacle", ["queue limit", "name in use"])
def test_delay_does_not_require_the_queue_of_its_timer(tmp_path, obstacle):
    with Broker(data=tmp_path, clock=ManualClock()) as broker, JobClient(broker) as rpc:
        if obstacle == "queue limit":
            broker.set_limits(queues=2)
        else:
            broker.connect().channel().declare_queue("jobs.delay.timer", durable=True)
        rpc.send("jobs", 1, delay=3)
        assert bodies(broker) == []
        broker.clock.advance(3)
        assert bodies(broker) == [1]


@pytest.mark.parametrize("query", ["", pytest.param("?shared=true", marks=pytest.mark.integration)])
def test_file_url_delays_without_stages_and_restores_a_deleted_exchange(tmp_path, query):
    url = tmp_path.as_uri() + query
    with JobClient(url) as rpc, Connection(url) as connection:
        jobs = connection.SimpleQueue("jobs")
        for body in range(2):
            rpc.send("jobs", body, delay=0.003)
            job = jobs.get(timeout=TIMEOUT)
            job.ack()
            assert job.payload == body
            assert [each["queue"] for each in job.headers["x-death"]] == ["jobs.delay.due"]
            connection.default_channel.exchange_delete("jobs.delay.timer")


@pytest.mark.integration
def test_deleted_delay_queues_and_exchanges_are_declared_again(broker, rpc, channel):
    for delete in (channel.delete_queue, channel.delete_exchange):
        for stage in ("start", "1s", "2s", "due"):
            delete(f"jobs.delay.{stage}")
            rpc.send("jobs", stage, delay=3)
            broker.clock.advance(3)
            assert bodies(broker) == [stage]


@pytest.mark.integration
@pytest.mark.parametrize("stage", ["1s", "4s", "due"])
def test_each_deleted_stage_is_noticed_although_the_bindings_share_a_round_trip(
    broker, rpc, channel, stage
):
    rpc.send("jobs", 1, delay=7)
    broker.clock.advance(7)
    channel.delete_queue(f"jobs.delay.{stage}")
    rpc.send("jobs", 2, delay=7)
    broker.clock.advance(7)
    assert bodies(broker) == [1, 2]


def test_due_message_waits_for_its_full_queue_without_holding_up_others(broker, rpc):
    full = Queue("jobs", max_length=1, queue_arguments={"x-overflow": "reject-publish"})
    rpc.send(full, 1)
    rpc.send(full, 2, delay=1)
    rpc.send("mail", 3, delay=1)
    broker.clock.advance(1)
    assert bodies(broker, "mail") == [3]
    received = bodies(broker)
    broker.clock.advance("10m")
    assert received + bodies(broker) == [1, 2]


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("kind", ["rabbitmq", *sorted(set(KINDS) - {"valkey", "ministack"})])
def test_real_server_delivers_by_due_time_after_the_queue_was_deleted(kind):
    arrivals = SimpleQueue()
    with ExitStack() as stack:
        if kind == "rabbitmq":
            url, options = stack.enter_context(rabbitmq_vhost()), {}
        else:
            url, options = url_of(shared_server(kind)), {"prefix": f"t{secrets.token_hex(6)}"}
        rpc = stack.enter_context(JobClient(url, transport_options=options))
        rpc.send("jobs", "deleted")
        with Connection(url, transport_options=options) as connection:
            connection.default_channel.delete_queue("jobs")
        rpc.send("jobs", "first")
        rpc.send("jobs", "long", delay=4096)
        due = time.monotonic() + 0.384
        rpc.send("jobs", "short", delay=0.384)
        worker = Worker(url, transport_options=options)
        worker.handler("jobs", pass_message=True)(arrivals.put)
        with worker:
            assert arrivals.get(timeout=TIMEOUT).payload == "first"
            message = arrivals.get(timeout=TIMEOUT)
            assert time.monotonic() >= due
    assert (message.payload, message.routing_key) == ("short", "jobs")
    assert arrivals.empty()


# -- Celery's countdown


def celery_task(seconds):
    return {"task": "add", "eta": (datetime.now(UTC) + timedelta(seconds=seconds)).isoformat()}


@pytest.mark.parametrize("keep", [None, 60])
def test_celery_task_waits_for_its_eta_without_a_slot(broker, serve, keep):
    tasks, seen = Exchange("tasks"), []
    queue = Queue("jobs", tasks, "mail")
    serve(lambda it: seen.append((it.payload, it.routing_key)), queue, pass_message=True, keep=keep)
    for body, headers in enumerate(
        [celery_task(3600), celery_task(-1), {"task": "add", "eta": None}, {"eta": "its own"}]
    ):
        publish(broker, body, exchange=tasks, routing_key="mail", headers=headers)
    broker.clock.advance(3500)
    assert seen == [(1, "mail"), (2, "mail"), (3, "mail")]
    broker.clock.advance(100)
    assert seen[3:] == [(0, "mail")]


def test_celery_task_with_an_invalid_eta_fails(broker, serve):
    serve(pytest.fail)
    publish(broker, 7, headers={"task": "add", "eta": "tomorrow"})
    failed = broker.assert_dead_lettered("jobs", within=TIMEOUT)
    assert "cannot delay the Celery task" in failed.exception


@pytest.mark.integration
@pytest.mark.sample(2)
@pytest.mark.parametrize("url", ["file", "rabbitmq", *BACKEND_URLS], indirect=True)
def test_celery_task_runs_at_its_eta_on_every_url(url, request):
    kind, started = request.node.callspec.params["url"], []
    needs_prefix = kind in BACKEND_URLS and kind != "postgresql"
    options = {"prefix": f"t{secrets.token_hex(6)}"} if needs_prefix else {}
    worker = Worker(url, transport_options=options)
    worker.handler("jobs")(lambda _: started.append(datetime.now(UTC)))
    with worker, JobClient(url, transport_options=options) as client:
        client.send("jobs", 7, headers=(headers := celery_task(1)))
        wait_until(lambda: started)
    assert started[0] >= datetime.fromisoformat(headers["eta"]) - timedelta(milliseconds=20)
