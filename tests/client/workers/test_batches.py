"""A batch handler gets lists of bodies, and each job keeps its own outcome."""

import secrets
from array import array

import pytest

from minibroker_client import Connection, RemoteError, Worker

from ...support.waiting import TIMEOUT, wait_until
from .flavours import listed, publish
from .test_slots import wait_for_pause
from .urls import BACKEND_URLS, BROKER_URLS, job_url  # noqa: F401 -- a fixture


def outcomes(broker):
    return {job.message_id: job.error or job.result for job in listed(broker)}


@pytest.mark.integration
@pytest.mark.sample(6)
@pytest.mark.parametrize("url", [*BROKER_URLS, "rabbitmq", *BACKEND_URLS], indirect=True)
def test_batches_fill_and_only_the_guilty_job_is_retried(url, flavour, request):
    kind, calls = request.node.callspec.params["url"], []
    needs_prefix = kind in BACKEND_URLS and kind != "postgresql"
    options = {"prefix": f"t{secrets.token_hex(6)}"} if needs_prefix else {}
    worker = flavour.worker(url, transport_options=options)

    @worker.handler("jobs", batch=32, batch_wait=2, retries=1, backoff=0)
    def handle(numbers):
        calls.append(numbers)
        return [KeyError(each) if each == 7 and len(numbers) > 1 else None for each in numbers]

    flavour.rpc(url, transport_options=options).send_many("jobs", range(95))
    worker.start()
    wait_until(lambda: sum(map(len, calls)) >= 96)
    assert [*map(len, calls)][:3] == [32] * 3
    assert sorted(each for call in calls[:3] for each in call) == sorted([*range(95), 7])


@pytest.mark.parametrize("is_async", [False, True])
def test_failed_batch_is_split_until_only_the_guilty_jobs_fail(broker, serve, rpc, is_async):
    def double(rows):
        numbers = [row.pop("n") for row in rows]  # a later call must get the original bodies
        if 3 in numbers:
            raise ValueError("the model rejects 3")
        return [KeyError(n) if n == 5 else 2 * n for n in numbers if n != 6]

    async def double_in_the_loop(rows):
        return double(rows)

    rpc.send_many("jobs", [{"n": n} for n in range(8)], message_id=lambda body: body["n"])
    rpc.send("jobs", {"n": "text"}, message_id="invalid")
    serve(double_in_the_loop if is_async else double, batch=9, keep=60, body_type=dict[str, int])
    broker.settle()
    found = outcomes(broker)
    assert found.pop("invalid").startswith("DecodeError")
    assert found.pop("6").endswith("one result for each of its 1 jobs, got 0 results")
    failed = {"3": "ValueError: the model rejects 3", "5": "KeyError: 5"}
    assert found == {str(n): 2 * n for n in (0, 1, 2, 4, 7)} | failed


@pytest.mark.parametrize(
    ("returned", "expected"),
    [(None, None), ((4,), 4), (array("i", [4]), 4), ({"a": 4}, "dict"), ({4}, "set"), ("4", "str")],
)
def test_results_must_be_a_list(broker, serve, rpc, returned, expected):
    serve(lambda _: returned, batch=4, keep=60)
    rpc.send("jobs", 0, message_id="a")
    broker.settle()
    found = outcomes(broker)["a"]
    assert found.endswith(f"got {expected}") if isinstance(expected, str) else found == expected


def test_result_of_the_wrong_type_does_not_repeat_the_work(broker, serve, rpc):
    calls = []
    serve(lambda rows: calls.append(rows) or len(rows), batch=4, batch_wait=600)
    rpc.send_many("jobs", range(4))
    broker.settle()
    assert (calls, rpc.job_counts("jobs")["failed"]) == ([[0, 1, 2, 3]], 4)


def test_each_caller_gets_its_own_reply(serve, rpc, pool):
    serve(
        lambda rows: [(n, len(rows)) if n else KeyError(n) for n in rows], batch=4, batch_wait=600
    )
    failing, *calls = [pool.submit(rpc.call, "jobs", n) for n in range(4)]
    assert [each.result(TIMEOUT) for each in calls] == [[1, 4], [2, 4], [3, 4]]
    assert isinstance(failing.exception(TIMEOUT), RemoteError)


def test_batch_takes_one_slot_and_runs_alone_by_default(broker, flavour, rpc, gate):
    worker = flavour.worker(broker.url, concurrency=4)
    worker.handler("single", batch=3, batch_wait=600)(gate)
    worker.handler("double", batch=3, batch_wait=600, concurrency=2)(gate)
    worker.handler("plain")(gate)
    worker.start()
    for queue, count in ("single", 1), ("double", 3), ("plain", 4):
        rpc.send_many(queue, [queue] * 9)
        gate.wait_for(count)
    assert gate.received == [["single"] * 3, ["double"] * 3, ["double"] * 3, "plain"]
    gate.open()
    broker.settle()
    assert len(gate.received) == 3 + 3 + 9


def test_incomplete_batch_takes_no_slot_and_returns_at_a_stop(broker, flavour, rpc):
    worker = flavour.worker(broker.url, max_wait=0.001)
    worker.handler("jobs", batch=3, batch_wait=600)(pytest.fail)
    worker.handler("plain")(str)
    worker.start()
    rpc.send_many("jobs", range(2))
    assert rpc.call("plain", 7) == "7"
    assert broker.vhosts["/"].queues["jobs"].requeued == 0
    worker.stop()
    broker.assert_queue("jobs", ready=2)


def test_test_clock_waits_for_an_incomplete_batch(broker, serve, rpc):
    serve((calls := []).append, batch=8, batch_wait=0.3)
    rpc.send_many("jobs", range(3), delay=60)
    broker.clock.advance(60)
    assert calls == [[0, 1, 2]]


def test_paused_consumer_fetches_whole_batches_in_order(broker, channel, flavour, gate):
    worker = flavour.worker(broker.url, max_wait=0.02)
    worker.handler("jobs")(gate)
    worker.handler("mail", batch=3, batch_wait=0.05)(gate)
    worker.start()
    publish(broker, "long")
    gate.wait_for(1)
    publish(broker, *range(6), routing_key="mail")
    wait_for_pause(channel, 6)
    gate.open()
    broker.settle()
    assert gate.received == ["long", [0, 1, 2], [3, 4, 5]]


def test_time_limit_fails_the_whole_batch(broker, serve, rpc, gate):
    rpc.send_many("jobs", range(4))
    serve(gate, batch=4, timeout=0.05)
    wait_until(lambda: rpc.job_counts("jobs")["failed"] == 4)
    assert gate.received == [[0, 1, 2, 3]]


def test_stop_timeout_requeues_the_batch(broker, serve, rpc, gate):
    rpc.send_many("jobs", range(4))
    worker = serve(gate, batch=4)
    gate.wait_for(1)
    worker.stop(0)
    assert rpc.job_counts("jobs")["ready"] == 4


def test_cancelled_job_of_a_batch_has_no_result(broker, serve, rpc, gate):
    rpc.send_many("jobs", [*"abc"], message_id=str)
    serve(gate, batch=3, keep=60)
    gate.wait_for(1)
    assert rpc.cancel("jobs", "b")
    gate.open()
    wait_until(lambda: outcomes(broker) == {"a": "a", "c": "c"})


def test_message_that_a_failed_call_has_settled_is_not_passed_again(broker, serve):
    calls = []

    def handle(messages):
        calls.append([each.payload for each in messages])
        if len(calls) == 1:
            messages[0].ack()
            raise OSError("the disk is gone")

    with Connection(broker) as connection:
        connection.default_channel.queue_declare("jobs", durable=True, auto_delete=False)
    publish(broker, 0, 1)
    serve(handle, batch=2, pass_message=True)
    broker.settle()
    assert (calls, listed(broker)) == ([[0, 1], [1]], [])


@pytest.mark.parametrize(
    ("processes", "options", "text"),
    [
        (None, {"batch": 0}, "batch must be"),
        (None, {"batch": True}, "batch must be"),
        (None, {"batch": 2, "batch_wait": -1}, "batch_wait must be"),
        (2, {"batch": 2}, "child process"),
    ],
)
def test_invalid_batch_is_rejected(processes, options, text):
    with pytest.raises(ValueError, match=text):
        Worker("memory://", processes=processes).handler("jobs", **options)
