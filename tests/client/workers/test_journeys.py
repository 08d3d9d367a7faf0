"""A worker's attempts and its dead letter form one journey, in the history and in the test kit."""

import json
from collections import Counter
from contextlib import closing

import pytest

from minibroker import Broker, ManualClock
from minibroker.__main__ import main
from minibroker.management import serve as serve_api
from minibroker.testing.control import Target, serve_control
from minibroker.testing.real import RealBroker, RealServer
from minibroker_client import JobClient, Queue, Worker

from ...management.api_client import ApiClient
from ...support.waiting import TIMEOUT, wait_until
from ...testing.control.http_client import ControlClient
from .flavours import fail, publish

BODIES = ["bad", "flaky", "good", "bad"]
EXCEPTION = "ValueError: cannot process bad"


def start(worker, queue_type="classic", backoff=10):
    attempts = Counter()
    queue = Queue("jobs", queue_arguments={"x-queue-type": queue_type})

    @worker.handler(queue, retries=2, backoff=[backoff, 0])
    def handle(body):
        attempts[body] += 1
        if body == "bad" or (body == "flaky" and attempts[body] == 1):
            fail(body)

    worker.start()


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize("message_id", [None, "repeated"])
@pytest.mark.parametrize("transport", ["in process", "amqp", "minibroker"])
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_each_message_has_one_journey(flavour, queue_type, transport, message_id, capsys):
    clock = ManualClock()
    url = broker = flavour.enter_context(Broker(clock=clock, history=100))
    if transport != "in process":
        url = broker.listen(port=0).url.replace("amqp", transport)
    api = ApiClient(serve_api(broker, port=0).url)

    def rows():
        return api.get("/history")["messages"][::-1]

    start(flavour.worker(url, concurrency=4), queue_type)
    publish(url, *BODIES, message_id=message_id)
    expected = ["delayed", "delayed", "acked", "delayed"]
    wait_until(lambda: [row["outcome"] for row in rows()] == expected)
    clock.advance(10)
    dead = ["retried", "failed", "dead-lettered"]
    expected = [dead, ["retried", "acked"], ["acked"], dead]
    wait_until(lambda: [row["outcomes"] for row in rows()] == expected)
    assert ["failure" in row for row in rows()] == [True, False, False, True]

    assert main(["tail", "--url", api.url, "--outcome=dead-lettered", "--no-follow", "--json"]) == 0
    first, second = map(json.loads, capsys.readouterr().out.splitlines())
    for row in (first, second):
        found = api.get(f"/history/%2F/{row['id']}")
        failures = [step["text"] for step in found["steps"] if step["text"].startswith("failed")]
        assert failures == [f"failed in attempt {number}: {EXCEPTION}" for number in (1, 2, 3)]
        assert found["failure"]["traceback"].endswith(f"\n{EXCEPTION}\n")
        assert (found["outcome"], found["resend_target"]["queue"]) == ("dead-lettered", "jobs")


@pytest.mark.integration
@pytest.mark.parametrize("priority", [0, 5])
def test_a_delayed_job_is_not_a_dead_letter(priority):
    clock = ManualClock()
    with Broker(clock=clock, history=100) as broker:
        api = ApiClient(serve_api(broker, port=0).url)
        channel = broker.connect().channel()
        channel.declare_queue("jobs", durable=True, arguments={"x-max-priority": 5})
        with JobClient(broker) as client:
            client.send("jobs", "good", delay=10, priority=priority)
        for seconds, outcome in (0, "delayed"), (2, "delayed"), (9, "ready"):
            clock.advance(seconds)
            (row,) = api.get("/history")["messages"]
            assert row["outcomes"] == [outcome]
        api("POST", f"/history/%2F/{row['id']}/resend", {})
        clock.advance(11)
        assert api.get("/queues/%2F/jobs")["messages"] == 2


@pytest.mark.integration
@pytest.mark.parametrize("path", ["/queues/%2F/dead/requeue", "/history/%2F/1/resend"])
def test_a_rejected_delayed_job_returns_to_its_work_queue(path):
    clock = ManualClock()
    with Broker(clock=clock, history=100) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("dead", durable=True)
        target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        with JobClient(broker) as client:
            client.send(Queue("jobs", queue_arguments=target), "bad", delay=10)
        clock.advance(11)
        channel.get("jobs")
        channel.reject(1, requeue=False)
        assert ApiClient(serve_api(broker, port=0).url)("POST", path, {}).status == 200
        assert channel.get("jobs") is not None


def assert_two_dead_letters(broker):
    dead = broker.assert_dead_lettered("jobs", "rejected", "bad", "jobs.dead", 2, within=TIMEOUT)
    assert (dead.exception, dead.routing_key) == (EXCEPTION, "jobs")
    assert "in handle" in dead.traceback
    assert [each.body for each in broker.dead_letters()] == ["bad", "bad"]
    assert broker.dead_letters(reason="expired", body="flaky")
    with pytest.raises(AssertionError, match=EXCEPTION):
        broker.assert_dead_lettered(body="flaky")


@pytest.mark.integration
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
@pytest.mark.parametrize("over_tcp", [False, True])
def test_the_test_kit_reports_the_dead_letters(flavour, broker, queue_type, over_tcp):
    url = broker.server.url if over_tcp else broker.url
    start(flavour.worker(url), queue_type)
    for body in BODIES:
        publish(url, body, message_id=body)
    broker.settle()
    broker.clock.advance(10)
    broker.settle()
    assert_two_dead_letters(broker)
    steps = Counter(broker.journey("bad").what)
    assert (steps["retried"], steps["failed"], steps["dead-lettered"]) == (4, 2, 2)
    assert "dead-lettered" not in broker.journey("flaky").what
    assert not broker.lint(ignore=["leaked-connection"])  # the worker is still running


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize(
    ("flavour", "queue_type"),
    [("blocking", "classic"), ("asyncio", "quorum")],
    indirect=["flavour"],
)
def test_the_dead_letters_are_reported_on_a_real_broker(flavour, queue_type):
    upstream = flavour.enter_context(Broker()).listen(port=0)
    server = flavour.enter_context(closing(RealServer(upstream.url)))
    broker = flavour.enter_context(RealBroker(server))
    start(flavour.worker(broker.url), queue_type, backoff=0.001)
    publish(broker.url, *BODIES)
    assert_two_dead_letters(broker)


def test_the_control_api_reports_the_exception(broker):
    worker = Worker(broker.url)
    worker.handler("jobs")(fail)
    endpoint = serve_control(Target(broker, broker.server))
    with worker, closing(endpoint), ControlClient(endpoint.url) as api:
        publish(broker.url, "bad", message_id="7")
        dead = api.post("/assert/dead_lettered", queue="jobs", within=TIMEOUT)["dead_lettered"]
        assert (dead["exception"], dead["to"]) == (EXCEPTION, ["jobs.dead"])
        assert EXCEPTION in api.get("/journey", message_id="7")["text"]
