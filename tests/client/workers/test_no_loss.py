"""A message ends handled or dead-lettered, whatever the limits of its queue and its broker."""

import logging

import pytest

from minibroker import PROFILES
from minibroker.testing import TestBroker
from minibroker_client import Exchange, JobClient, Queue, RemoteError, Worker
from minibroker_client.common import Broadcast
from minibroker_client.local.memory import brokers
from minibroker_client.workers.jobs import policy

from ...support.waiting import TIMEOUT, wait_until
from .flavours import fail, publish, take_all

QUORUM = {"x-queue-type": "quorum"}
BOUNDED = {"x-max-length": 2, "x-overflow": "reject-publish"}
RELEASED_DELAY_QUEUE = {
    "x-message-ttl": 1000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs",
}  # fmt: skip


@pytest.mark.integration
@pytest.mark.parametrize("released", [False, True], ids=["new", "released"])
@pytest.mark.parametrize("limit", ["argument", "policy"])
def test_retry_waits_while_its_queue_is_full(broker, serve, channel, limit, released):
    if released:
        channel.declare_queue("jobs.retry.1s", durable=True, arguments=RELEASED_DELAY_QUEUE)
    if limit == "policy":
        broker.set_policy("full", "^jobs$", {"max-length": 2, "overflow": "reject-publish"})
    queue, seen = Queue("jobs", queue_arguments=BOUNDED if limit == "argument" else {}), []
    worker = serve(lambda body: seen.append(body) or 1 / (len(seen) - 1), queue, retries=1)
    publish(broker, 0)
    broker.settle()
    worker.stop()
    publish(broker, 1, 2)
    broker.clock.advance(10)
    worker.start()
    broker.clock.advance(10)
    assert seen == [0, 1, 2, 0]


@pytest.mark.integration
def test_immediate_retry_waits_while_its_queue_is_full(broker, serve, gate):
    queue = Queue("jobs", queue_arguments=BOUNDED)
    serve(lambda body: 1 / gate(body), queue, retries=1, backoff=0)
    publish(broker, 0)
    gate.wait_for(1)
    publish(broker, 1, 2)
    gate.open()
    broker.settle()
    broker.clock.advance(10)
    assert gate.received == [0, 1, 2, 0]


@pytest.mark.integration
def test_retry_is_not_held_up_by_a_later_one_with_a_higher_priority(broker, serve):
    serve(fail, retries=1, backoff=10)
    for priority in (0, 9):
        publish(broker, priority, priority=priority)
        broker.clock.advance(5)
    broker.assert_queue("jobs.dead", bodies=[b"0"])


def test_messages_in_a_released_delay_queue_still_return(broker, serve, channel):
    channel.declare_queue("jobs.retry.1s", durable=True, arguments=RELEASED_DELAY_QUEUE)
    publish(broker, 7, routing_key="jobs.retry.1s")
    seen = []
    serve(seen.append, retries=1)
    broker.clock.advance(1)
    assert seen == [7]


@pytest.mark.parametrize("delay", [0, 0.064])
def test_memory_broker_keeps_a_sent_message_until_a_worker_has_handled_it(gate, delay):
    worker = Worker("memory://kept")
    worker.handler("jobs")(gate)
    with JobClient(worker.url) as client:
        client.send("jobs", 7, delay=delay)
    with worker:
        gate.open()
        gate.wait_for(1)
    assert "kept" not in brokers.names()


def quorum_queue(broker, channel, how):
    if how == "definition":
        return Queue("jobs", queue_arguments=QUORUM)
    if how == "existing":
        channel.declare_queue("jobs", durable=True, arguments=QUORUM | {"x-delivery-limit": 3})
    else:
        broker.describe_vhost("/", default_queue_type="quorum")
    return "jobs"


every_quorum_queue = pytest.mark.parametrize("how", ["definition", "existing", "default type"])


@pytest.mark.sample(3)
@every_quorum_queue
@pytest.mark.parametrize("broker", PROFILES, indirect=True)
def test_dead_letter_survives_any_number_of_inspections(broker, serve, channel, how):
    serve(fail, quorum_queue(broker, channel, how))
    publish(broker, 7)
    broker.settle()
    for _ in range(30):
        channel.get("jobs.dead").requeue()
    broker.assert_queue("jobs.dead", bodies=[b"7"])


def test_released_dead_letter_queue_is_used_with_a_warning(broker, serve, channel, caplog):
    channel.declare_queue("jobs.dead", durable=True, arguments=QUORUM)
    serve(fail, Queue("jobs", queue_arguments=QUORUM))
    publish(broker, 7)
    broker.settle()
    broker.assert_queue("jobs.dead", bodies=[b"7"])
    assert "inspected more than 20 times" in caplog.text


def test_quorum_dead_letter_queue_can_have_a_handler(broker, serve):
    seen = []
    serve(fail, Queue("jobs", queue_arguments=QUORUM))
    serve(seen.append, Queue("jobs.dead", queue_arguments=QUORUM))
    publish(broker, 7)
    broker.settle()
    assert seen == [7]


@pytest.mark.integration
@every_quorum_queue
def test_delivery_limit_never_deletes_a_message(broker, serve, channel, how, monkeypatch):
    monkeypatch.setattr(policy, "MAX_DELIVERIES", 50)
    serve(lambda message: message.requeue(), quorum_queue(broker, channel, how), pass_message=True)
    publish(broker, 7)
    wait_until(lambda: broker.messages("jobs.dead"))
    assert "was delivered 5" in broker.messages("jobs.dead")[0].headers["x-exception-message"]


@pytest.mark.integration
def test_delivery_limit_with_a_dead_letter_exchange_still_applies(broker, serve, channel):
    channel.declare_queue("poison", durable=True)
    own = {
        "x-delivery-limit": 4,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "poison",
    }
    serve(
        lambda each: each.requeue(), Queue("jobs", queue_arguments=QUORUM | own), pass_message=True
    )
    publish(broker, 7)
    broker.settle()
    broker.assert_queue("poison", bodies=[b"7"])


@pytest.mark.integration
def test_message_near_its_limit_runs_if_it_cannot_be_copied(broker, flavour, channel):
    quorum_queue(broker, channel, "existing")
    publish(broker, 7)
    channel.get("jobs").requeue()
    broker.add_user("reader", password="secret")
    broker.set_permissions("reader", configure=".*", write="^$", read=".*")
    worker, seen = flavour.worker(f"amqp://reader:secret@{broker.host}:{broker.port}/"), []
    worker.handler("jobs")(seen.append)
    worker.start()
    broker.settle()
    assert seen == [7]


@pytest.mark.integration
@pytest.mark.sample(2)
@pytest.mark.parametrize("over_tcp", [False, True])
@pytest.mark.parametrize("outcome", ["retry", "dead letter", "reply"])
def test_single_slot_drains_the_backlog_behind_a_blocked_publish(pool, outcome, over_tcp):
    with TestBroker(memory_limit=200_000) as broker, broker.connect() as connection:
        for name in ("jobs", "replies"):
            connection.channel().declare_queue(name, durable=True)
        publish(broker, "first", reply_to="replies")
        producer = pool.submit(publish, broker, *(f"{n:10000}" for n in range(40)))
        wait_until(lambda: broker.blocked)
        worker, seen = Worker(broker.url if over_tcp else broker), []

        @worker.handler("jobs", retries=int(outcome == "retry"))
        def handle(body):
            seen.append(body)
            assert body != "first" or outcome == "reply"

        with worker:
            producer.result(TIMEOUT)
            wait_until(lambda: len(seen) == 41)
        target = {"retry": "jobs.retry.1s", "dead letter": "jobs.dead", "reply": "replies"}
        broker.assert_queue(target[outcome], ready=1)
        broker.assert_queue("jobs", ready=0, unacked=0)


@pytest.mark.parametrize("then", [str, fail])
def test_requeued_request_gets_only_the_later_result(broker, serve, rpc, then):
    def handle(message):
        return "later" if message.redelivered else then(message.requeue())

    serve(handle, pass_message=True)
    assert rpc.call("jobs", 7) == "later"
    broker.assert_queue("jobs.dead", ready=0)


def test_rejected_request_gets_an_error(serve, rpc):
    serve(lambda message: message.reject(), pass_message=True)
    with pytest.raises(RemoteError, match="rejected the request"):
        rpc.call("jobs", 7)


def test_handler_cannot_alter_its_retry_and_sees_the_original_key(broker, serve, caplog):
    seen = []

    def tamper(message):
        seen.append((message.original_routing_key, message.body, message.headers["path"].pop()))
        message.headers.clear()
        message.properties["message_id"] = message.body = "changed"
        raise ValueError

    serve(tamper, Queue("jobs", Exchange("e", "topic"), "a.*"), retries=2, pass_message=True)
    publish(broker, 7, exchange="e", routing_key="a.b", headers={"path": [1]}, message_id="m-1")
    broker.clock.advance("1m")
    assert seen == [("a.b", b"7", 1)] * 3
    assert take_all(broker, "jobs.dead")[0].headers["x-attempts"] == 3
    failures = [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]
    assert ["'m-1'" in each for each in failures] == [True] * 3


def test_broadcast_handler_creates_other_queues_only_after_a_failure(broker, serve):
    queue = Broadcast("news")
    serve(fail, queue, retries=1)
    assert list(broker.vhosts["/"].queues) == [queue.name]
    publish(broker, 7, exchange="news")
    broker.clock.advance(1)
    assert broker.messages(f"{queue.name}.dead")[0].headers["x-attempts"] == 2
