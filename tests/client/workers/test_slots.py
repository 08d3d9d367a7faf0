"""A busy worker holds the messages that it cannot start, and hands them back as a last resort."""

import time
from contextvars import ContextVar

import pytest

from minibroker import Broker, ManualClock
from minibroker_client import Queue, Worker
from minibroker_client.workers.worker import sources

from ...support.waiting import wait_until
from .flavours import Gate, publish

SHORT = 0.02
QUORUM_MAIL = Queue("mail", queue_arguments={"x-queue-type": "quorum"})


@pytest.fixture
def busy(broker, flavour, gate):
    """Return a function that starts a worker for "mail", and occupies it with a job."""

    def start(queue="mail", max_wait=SHORT, url=broker.url):
        worker = flavour.worker(url, max_wait=max_wait)
        worker.handler("jobs")(gate)

        @worker.handler(queue, pass_message=True)
        def deliver(message):
            start.redelivered.append(message.redelivered)
            gate(message.payload)

        worker.start()
        publish(url, "long")
        gate.wait_for(1)
        return worker

    start.redelivered = []
    return start


@pytest.fixture
def waits_checked(monkeypatch):
    """Return a function that waits until a worker has twice decided about a held message."""
    calls, check = [], sources.Source._check_wait
    monkeypatch.setattr(
        sources.Source, "_check_wait", lambda *args: calls.append(1) or check(*args)
    )
    return lambda: wait_until(lambda: len(calls) > 2)


@pytest.mark.parametrize(
    "properties", [{"reply_to": "nobody"}, {"expiration": 600}], ids=["request", "expiring"]
)
def test_message_is_held_if_no_other_worker_could_take_it(
    broker, channel, busy, gate, waits_checked, monkeypatch, properties
):
    monkeypatch.setattr(sources.Source, "_deadline", lambda _, job: job.received + 0.001)
    busy(max_wait=600)
    publish(broker, 1, routing_key="mail", **properties)
    waits_checked()
    assert channel.declare_queue("mail", passive=True).consumer_count == 1
    gate.open()
    broker.settle()
    assert busy.redelivered == [False]


def test_backlog_of_a_busy_worker_runs_in_order_without_redeliveries(broker, busy, gate):
    busy(Queue("mail", queue_arguments={"x-queue-type": "quorum", "x-delivery-limit": 0}), 600)
    publish(broker, *range(5), routing_key="mail")
    gate.open()
    broker.settle()
    assert gate.received == ["long", *range(5)]
    assert busy.redelivered == [False] * 5


@pytest.mark.parametrize(
    ("max_wait", "properties"),
    [(SHORT, {}), (600, {"reply_to": "nobody"}), (600, {"expiration": 2 * SHORT})],
    ids=["max_wait", "request", "expiring"],
)
def test_idle_worker_gets_an_overdue_message(
    broker, busy, serve, monkeypatch, max_wait, properties
):
    monkeypatch.setattr(sources, "REQUEST_WAIT", SHORT)
    monkeypatch.setattr(
        "minibroker_client.workers.worker.runner.JobRunner._has_expired", lambda *_: False
    )
    busy(max_wait=max_wait)
    serve((received := []).append, "mail")
    publish(broker, 1, 2, routing_key="mail", **properties)
    wait_until(lambda: sorted(received) == [1, 2])


def test_only_the_queue_with_an_overdue_message_is_paused(broker, channel, flavour, gate):
    worker = flavour.worker(broker.url, max_wait=SHORT)
    for name in ("jobs", "mail", "idle"):
        worker.handler(name)(gate)
    worker.start()
    publish(broker, "long")
    gate.wait_for(1)
    publish(broker, 1, routing_key="mail")
    wait_for_pause(channel, 1)
    assert channel.declare_queue("idle", passive=True).consumer_count == 1


@pytest.mark.integration
@pytest.mark.parametrize("is_shared", [False, True])
def test_jobs_in_a_data_directory_have_no_time_limit(tmp_path, waits_checked, is_shared):
    clock, gate = ManualClock(), Gate()
    with Broker(data=tmp_path, clock=clock, fsync="never") as broker:
        if is_shared:
            broker.share()
        url = f"{tmp_path.as_uri()}?shared=true" if is_shared else broker
        worker = Worker(url, prefetch=1, max_wait=0.001)
        worker.handler("jobs")(worker.handler("mail", pass_message=True)(gate))
        with worker:
            publish(broker, "long")
            gate.wait_for(1)
            publish(broker, 1, routing_key="mail")
            waits_checked()
            for _ in range(120):
                clock.advance(60)
            gate.open()
            gate.wait_for(2)
    first, held = gate.received
    assert (first, held.redelivered) == ("long", False)


def wait_for_pause(channel, ready):
    def is_paused():
        queue = channel.declare_queue("mail", passive=True)
        return (queue.consumer_count, queue.message_count) == (0, ready)

    wait_until(is_paused)


@pytest.mark.integration
@pytest.mark.parametrize(
    "arguments",
    [{}, {"x-max-priority": 3, "x-dead-letter-exchange": "7"}, {"x-queue-type": "quorum"}],
)
def test_messages_wait_in_their_queue_and_keep_their_order(broker, channel, busy, gate, arguments):
    channel.declare_queue("mail", durable=True, arguments=arguments)
    worker = busy()
    publish(broker, *range(50), routing_key="mail")
    wait_for_pause(channel, 50)
    assert worker.healthy
    gate.open()
    broker.settle()
    assert gate.received == ["long", *range(50)]
    wait_until(lambda: channel.declare_queue("mail", passive=True).consumer_count)


def test_message_that_expires_while_the_worker_is_busy_never_starts(broker, channel, busy, gate):
    busy()
    publish(broker, "late", routing_key="mail", expiration=5)
    publish(broker, "last", routing_key="mail")
    wait_for_pause(channel, 2)
    broker.clock.advance(6)
    gate.open()
    gate.wait_for(2)
    assert gate.received == ["long", "last"]


@pytest.mark.integration
@pytest.mark.parametrize("loss", ["connection", "queue"])
def test_paused_consumer_is_restored(broker, channel, busy, gate, loss):
    busy()
    publish(broker, "first", routing_key="mail")
    wait_for_pause(channel, 1)
    if loss == "queue":
        channel.delete_queue("mail")
    else:
        broker.kill()
        broker.restart()
    gate.open()
    broker.settle(consumed=["mail"])
    publish(broker, "next", routing_key="mail")
    wait_until(lambda: "next" in gate.received)


@pytest.mark.parametrize("given", [None, "mail", Queue("mail", no_declare=True)], ids=repr)
@pytest.mark.parametrize(
    "options",
    [
        {"auto_delete": True},
        {"expires": 60},
        {"queue_arguments": {"x-single-active-consumer": True}},
    ],
)
def test_queue_that_needs_its_consumer_keeps_it(broker, channel, busy, caplog, options, given):
    queue = Queue("mail", **options)
    queue(channel).declare()
    busy(given or queue)
    publish(broker, 1, routing_key="mail")
    wait_until(lambda: "cannot be paused, because it is declared with" in caplog.text)
    assert channel.declare_queue("mail", passive=True).consumer_count == 1


@pytest.mark.integration
@pytest.mark.parametrize("broker", ["rabbitmq-4.2"], indirect=True)
@pytest.mark.parametrize("limit", [1, 2, 3])
def test_keeping_a_paused_queue_alive_respects_its_policy(broker, busy, gate, monkeypatch, limit):
    monkeypatch.setattr(sources, "KEEPALIVE_INTERVAL", 0.001)
    monkeypatch.setattr(sources, "KEEPALIVE_WAIT", 0)
    broker.set_policy("low", "^mail$", {"delivery-limit": limit})
    busy(QUORUM_MAIL)
    sent = int(time.time()) - 100
    publish(broker, 7, routing_key="mail", reply_to="rpc-reply-1", timestamp=sent, expiration=500)
    wait_until(lambda: len(broker.published(routing_key="mail")) > 2)
    gate.open()
    gate.wait_for(2)
    assert 0 < int(broker.published(routing_key="mail")[-1].properties.expiration) <= 400_000


def wait_for_last_consumer(broker):
    """Wait until a paused quorum queue has the consumer that keeps it alive."""
    mail = broker.vhosts["/"].queues["mail"]
    wait_until(lambda: mail.requeued and mail.unacked == len(mail.consumers.all) == 1)
    return mail


@pytest.fixture
def expiring(flavour, monkeypatch):
    """Return a broker that deletes unused queues. Its clock does not wait for a quiet worker."""
    monkeypatch.setattr(sources, "KEEPALIVE_INTERVAL", 0.001)
    broker = flavour.enter_context(Broker(clock=(clock := ManualClock())))
    broker.set_policy("short", "^mail$", {"expires": 2000})
    return broker, clock


def test_paused_quorum_queue_does_not_expire_and_keeps_its_order(expiring, busy, gate):
    broker, clock = expiring
    busy(QUORUM_MAIL, url=broker.listen(port=0).url)
    publish(broker, *range(5), routing_key="mail")
    mail = wait_for_last_consumer(broker)
    clock.advance(60)
    assert (mail.deleted, mail.message_count, mail.requeued) == (False, 4, 1)
    gate.open()
    gate.wait_for(6)
    assert gate.received == ["long", *range(5)]


def test_paused_quorum_queue_leaves_its_last_job_to_another_worker(
    broker, busy, serve, monkeypatch
):
    monkeypatch.setattr(sources, "KEEPALIVE_INTERVAL", 0.001)
    busy(QUORUM_MAIL)
    publish(broker, 1, routing_key="mail")
    wait_for_last_consumer(broker)
    serve((received := []).append, QUORUM_MAIL)
    wait_until(lambda: received == [1])


def test_paused_classic_queue_does_not_expire(expiring, busy):
    broker, clock = expiring
    busy(url=broker.listen(port=0).url)
    publish(broker, 1, routing_key="mail")
    mail = broker.vhosts["/"].queues["mail"]
    wait_until(lambda: mail.requeued)
    for _ in range(3):
        clock.advance(1.5)
        wait_until(lambda: mail.expiry_timer.when == mail.vhost.now() + 2000)


def test_handler_limit_leaves_slots_for_other_queues(broker, flavour, gate, rpc):
    worker = flavour.worker(broker.url, concurrency=3)
    worker.handler("jobs", concurrency=2)(gate)
    worker.handler("mail")(str)
    worker.start()
    publish(broker, *range(5))
    gate.wait_for(2)
    assert rpc.call("mail", 7) == "7"
    assert sorted(gate.received) == [0, 1]


def test_job_does_not_inherit_context_variables_from_the_previous_one(broker, flavour, channel):
    tenant, seen, worker = ContextVar("tenant", default=None), [], flavour.worker(broker)

    async def handle(body):
        seen.append(tenant.get())
        tenant.set(body)

    for name in ("jobs", "mail"):
        channel.declare_queue(name, durable=True)
        publish(broker, 1, 2, 3, routing_key=name)
        worker.handler(name)(handle)
    worker.start()
    wait_until(lambda: len(seen) == 6)
    assert seen == [None] * 6
