"""Failed work and Celery's control traffic in the message history."""

import json

import pytest

from minibroker import Broker, Properties
from minibroker.__main__ import main
from minibroker.history.observers import HistoryObserver
from minibroker.jobs.names import WORKER_TAG_PREFIX

from .celery_messages import TRACEBACK, CeleryMessages


@pytest.fixture
def broker(clock):
    with Broker(clock=clock, history=30) as broker:
        broker._materialize_guest()
        yield broker


@pytest.fixture
def channel(broker):
    return broker.connect().channel()


@pytest.fixture
def celery(channel):
    return CeleryMessages(channel)


def results(api, query="queue=celery"):
    rows = api.get(f"/history?{query}")["messages"][::-1]
    return [(row["outcome"], row.get("failure", {}).get("exception")) for row in rows]


# -- Celery


def test_results_and_unconsumed_events_set_the_outcome(api, celery):
    for task_id in "abcde":
        celery.run(task_id)
    celery.result("a", "FAILURE")
    celery.event("b", "failed")
    celery.result("c", "SUCCESS")
    celery.event("d", "revoked")
    failed = [("failed", "KeyError: card"), ("failed", "KeyError('card')")]
    assert results(api) == [*failed, ("acked", None), ("revoked", None), ("acked", None)]
    assert results(api, "outcome=failed") == failed
    assert results(api, "queue=celery&search=keyerror") == failed
    assert results(api, "outcome=succeeded") == [("acked", None)]
    assert api.get("/history/%2F/2")["failure"]["traceback"] == TRACEBACK


def test_late_reports_are_assigned_to_their_attempts(api, celery):
    for retries in range(3):
        celery.run("a", retries)
    assert results(api) == [("retried", None), ("retried", None), ("acked", None)]
    states = list(enumerate(["retried", "retried", "failed"]))
    for number, state in states:
        celery.event("a", state, number)
    assert results(api) == [(state, f"KeyError({number})") for number, state in states]


def test_a_resent_task_has_its_own_result(api, celery):
    for status in ("FAILURE", "SUCCESS"):
        celery.run("a")
        celery.result("a", status)
    assert results(api) == [("failed", "KeyError: card"), ("acked", None)]


def test_a_later_success_does_not_hide_a_failure(api, celery):
    for task_id in "abb":
        celery.run(task_id)
    for task_id, status in ("a", "SUCCESS"), ("a", "FAILURE"), ("b", "FAILURE"), ("b", "SUCCESS"):
        celery.result(task_id, status)
    celery.event("a", "succeeded")
    assert [outcome for outcome, _ in results(api)] == ["failed", "acked", "failed"]


def test_a_wrapped_exception_is_named_by_its_traceback(api, celery):
    celery.run("a")
    event = {"exception": "ExceptionWithTraceback()", "traceback": f'{TRACEBACK}"""\n'}
    celery.publish("celeryev", "task.failed", {"type": "task-failed", "uuid": "a", **event})
    assert results(api) == [("failed", "KeyError: <b>")]


def test_the_heartbeats_of_an_idle_worker_evict_no_task(api, celery, channel, monkeypatch):
    monkeypatch.setattr(HistoryObserver, "max_heartbeats", 0)
    channel.bind_queue("results", "celeryev", "worker.#")
    celery.run("a")
    for _ in range(40):
        celery.publish("celeryev", "worker.heartbeat", {})
    assert results(api) == [("acked", None)]


def test_a_report_counts_as_a_change_of_its_task(api, celery):
    celery.run("a")
    revision = api.get("/history")["revision"]
    celery.event("a", "failed")
    assert results(api, f"queue=celery&since={revision}") == [("failed", "KeyError('card')")]


@pytest.mark.parametrize(
    "body",
    [
        None,
        [[], {"type": [], "uuid": "a"}, {"type": "task-failed", "uuid": {}}],
        {"status": "PROGRESS", "task_id": "a", "result": 1, "traceback": None},
        {"status": [], "task_id": "a"},
    ],
)
def test_other_bodies_are_not_reports(api, celery, body):
    celery.run("a")
    celery.publish("celeryev", "task.multi", body)
    celery.publish("", "results", body)
    assert results(api) == [("acked", None)]


def test_a_report_requires_permission_to_read_its_message(broker, as_user, celery):
    ann = as_user("ann")
    broker.set_permissions("ann", "/", read="^celery$")
    celery.run("a")
    celery.result("a", "FAILURE")
    celery.event("a", "failed")
    assert "KeyError" not in str(ann.get("/history/%2F/1"))


def test_evicted_tasks_leave_the_index(api, broker, celery):
    for number in range(100):
        celery.run(str(number))
        if number % 20 == 19:
            results(api)
    history = broker._message_history
    assert set().union(*history.index._groups.values()) == set(history.trails.values())


def test_control_traffic_is_hidden_only_on_request(api, celery):
    celery.event("a", "started")
    celery.publish("", "typo", 1)
    assert api.get("/history?outcome=unroutable")["matched"] == 2
    page = api.get("/history?outcome=unroutable&control=hide")
    assert (page["matched"], page["hidden"]) == (1, 1)
    assert api("GET", "/history?control=no").status == 400
    overview = api.get("/overview?control=count")
    assert (overview["message_stats"]["drop_unroutable"], overview["control_dropped"]) == (2, 1)


def test_tail_prints_the_exception_or_that_the_result_is_unknown(url, celery, capsys):
    celery.run("a")
    celery.run("b")
    celery.event("a", "failed")
    main(["tail", "--url", url, "--no-follow", "--hide-control"])
    failed, unknown = capsys.readouterr().out.splitlines()
    assert "[KeyError('card')]" in failed
    assert "[result unknown]" in unknown


@pytest.mark.parametrize("early", [0, 1])
def test_a_retry_event_may_overtake_the_next_attempt(api, celery, early):
    celery.run("a")
    for attempt in range(3):
        if attempt == early:
            celery.event("a", "retried", str(attempt))
        celery.run("a", retries=attempt + 1)
        if attempt != early:
            celery.event("a", "retried", str(attempt))
    expected = [("retried", f"KeyError('{attempt}')") for attempt in range(3)]
    assert results(api, "queue=celery") == [*expected, ("acked", None)]


# -- Dramatiq


@pytest.mark.parametrize("exception", ["KeyError: 7", "ValidationError: 1 error\nid\n  missing"])
def test_a_dramatiq_retry_reports_the_exception_of_the_previous_attempt(api, channel, exception):
    trace = f'Traceback (most recent call last):\n  File "a.py", line 1\n    f()\n{exception}\n'
    retry = {"retries": 1, "traceback": trace}
    for queue, options in ("default", {}), ("default.DQ", retry), ("default", retry):
        task = {"actor_name": "f", "args": ["x" * 2000], "options": options, "message_id": "a"}
        channel.declare_queue(queue, durable=True)
        channel.publish("", queue, json.dumps(task).encode())
        channel.get(queue, no_ack=True)
    assert results(api, "queue=default") == [("retried", exception), ("acked", None)]
    assert api.get("/history/%2F/1")["failure"]["traceback"] == trace


# -- Unusual copies of a Worker; tests/client/workers/test_journeys.py has the usual ones

ORIGIN = {"x-original-queue": "jobs", "x-original-exchange": "", "x-original-routing-key": "jobs"}
DEAD = ORIGIN | {"x-attempts": 1, "x-exception-type": "KeyError"}


@pytest.fixture
def send(channel):
    for queue in ("jobs", "jobs.dead"):
        channel.declare_queue(queue, durable=True)
    channel.consume("jobs", tag=f"{WORKER_TAG_PREFIX}1")
    return lambda key, headers=None: channel.publish("", key, b"x", Properties(headers=headers))


@pytest.mark.parametrize("acks_first", [False, True])
def test_headers_distinguish_equal_bodies(api, channel, send, acks_first):
    for tenant in "abc":
        send("jobs", {"x-tenant": tenant})
    if acks_first:
        channel.ack(2)
    send("jobs.dead", DEAD | {"x-tenant": "b"})
    assert results(api, "") == [("unacked", None), ("dead-lettered", "KeyError"), ("unacked", None)]


def test_a_message_that_a_busy_worker_fetched_is_linked(api, channel, send):
    channel.cancel(f"{WORKER_TAG_PREFIX}1")
    send("jobs")
    channel.get("jobs")
    send("jobs.dead", DEAD)
    assert results(api, "") == [("dead-lettered", "KeyError")]


def test_identical_messages_may_fail_in_any_order(api, channel, send):
    for _ in range(3):
        send("jobs")
    for tag in (2, 3, 1):
        send("jobs.dead", DEAD)
        channel.ack(tag)
    assert results(api, "") == [("dead-lettered", "KeyError")] * 3
    assert results(api, "outcome=acked") == []


def test_a_crash_record_is_not_a_failure(api, channel, send):
    channel.declare_queue("jobs.crashes", durable=True)
    send("jobs.crashes", {"x-crash-count": 1, "x-exception-type": "WorkerCrashed"})
    assert results(api, "") == [("ready", None)]


def test_a_dead_letter_without_headers_is_linked(api, send):
    send("jobs")
    send("jobs.dead")
    send("jobs.dead")
    assert results(api, "") == [("dead-lettered", None), ("ready", None)]


def test_a_dead_letter_whose_original_is_not_stored_is_recognized(api, channel, send):
    send("jobs.dead", DEAD)
    channel.get("jobs.dead", no_ack=True)
    assert results(api, "") == [("dead-lettered", "KeyError")]


def test_a_copy_that_resets_the_delivery_count_is_not_a_failure(api, channel, send):
    send("jobs")
    send("jobs", ORIGIN | {"x-earlier-deliveries": 10})
    channel.ack(1)
    assert [row["outcomes"] for row in api.get("/history")["messages"]] == [["unacked"]]


def test_a_moved_dead_letter_can_succeed(api, url, channel, send):
    send("jobs")
    send("jobs.dead", DEAD)
    main(["move", "jobs.dead", "jobs", "--url", url])
    channel.ack(2, multiple=True)
    assert results(api, "") == [("acked", None)]


def test_the_exception_requires_permission_to_read_the_dead_letter(broker, as_user, channel, send):
    ann = as_user("ann")
    broker.set_permissions("ann", "/", read="^jobs$")
    send("jobs")
    send("jobs.dead", DEAD)
    channel.ack(1)
    assert results(ann, "") == [("failed", None)]
    assert "KeyError" not in str(ann.get("/history/%2F/1"))


def test_an_application_queue_named_like_a_delay_stage_has_dead_letters(api, channel, send):
    target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs.dead"}
    channel.declare_queue("jobs.delay.2s", durable=True, arguments={"x-message-ttl": 0, **target})
    send("jobs.delay.2s")
    assert results(api, "") == [("dead-lettered", None)]
