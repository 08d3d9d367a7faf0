"""With `keep`, a job has a result and progress, and can be cancelled while it runs."""

import asyncio
import secrets
import threading
import time
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from pathlib import Path
from uuid import uuid4

import pytest

from minibroker import Broker
from minibroker_client import Connection, JobCancelled, JobClient, Queue, Worker, progress
from minibroker_client.exceptions import AccessRefused, NotSupported, PreconditionFailed
from minibroker_client.workers.jobs import reports

from ...support.waiting import TIMEOUT, wait_until
from .flavours import fail, listed, publish, state_of
from .test_slots import wait_for_pause
from .urls import BACKEND_URLS, job_url, on_listing_urls  # noqa: F401 -- a fixture

pytestmark = pytest.mark.usefixtures("quick_reports")


@dataclass
class Order:
    number: int


RESULTS = {"none": None, "text": "é", "bytes": b"\xff", "dict": {"a": [1]}, "model": Order(7)}


@pytest.mark.sample(6)
@on_listing_urls
def test_result_is_kept_and_replaced(url, flavour, caplog):
    worker, client, bodies = flavour.worker(url), flavour.rpc(url), dict(RESULTS)
    worker.handler("jobs", keep=timedelta(days=100))(bodies.get)
    assert client.job_counts("jobs")["done"] == 0
    worker.start()
    client.send_many("jobs", list(RESULTS), message_id=str)
    assert client.call("jobs", "dict") == {"a": [1]}
    wait_until(lambda: client.job_counts("jobs")["done"] == len(RESULTS))
    found = {name: client.job("jobs", name).result for name in RESULTS}
    assert found == RESULTS | {"model": {"number": 7}}

    bodies["text"] = "new"
    client.send("jobs", "text", message_id="text")
    wait_until(lambda: client.job("jobs", "text").result == "new")
    worker.stop()
    assert not client.cancel("jobs", "text")
    assert (client.purge("jobs"), client.purge("jobs", "done")) == (0, len(RESULTS))
    assert not caplog.records


@pytest.mark.sample(4)
@on_listing_urls
def test_cancelled_run_leaves_no_result_retry_or_dead_letter(url, flavour, gate, monkeypatch):
    monkeypatch.setattr(reports, "REPORT_INTERVAL", TIMEOUT)  # only the broker knows
    monkeypatch.setattr(reports, "RECENT", TIMEOUT)
    worker, client = flavour.worker(url, concurrency=3), flavour.rpc(url)
    worker.handler("succeeds", keep=60)(gate)
    worker.handler("retries", keep=60, retries=1, backoff=60)(lambda body: fail(gate(body)))
    worker.handler("fails", keep=60)(lambda body: fail(gate(body)))
    worker.start()
    sent = {queue: client.send(queue, 0) for queue in ("succeeds", "retries", "fails")}
    gate.wait_for(3)
    assert [client.cancel(*each) for each in sent.items()] == [True] * 3
    assert [client.job(*each) for each in sent.items()] == [None] * 3
    gate.open()
    assert client.call("succeeds", 7) == 7
    worker.stop()
    assert [sum(client.job_counts(queue).values()) for queue in sent] == [0] * 3


def report_until_cancelled(path):
    try:
        while True:
            progress({"percent": 40})
            time.sleep(0.001)
    except JobCancelled:
        Path(path).write_text("cleaned up")
        raise


async def report_in_a_coroutine(path):
    await asyncio.to_thread(report_until_cancelled, path)


@pytest.mark.sample(6)
@on_listing_urls
@pytest.mark.parametrize("place", ["thread", "coroutine", "child"])
def test_progress_is_listed_and_raises_after_a_cancel(url, flavour, place, tmp_path, caplog):
    worker = flavour.worker(url, processes=1 if place == "child" else None)
    function = report_in_a_coroutine if place == "coroutine" else report_until_cancelled
    worker.handler("jobs", keep=60, retries=3)(function)
    worker.handler("sizes", keep=60)(len)
    worker.start()
    client, path = flavour.rpc(url), tmp_path / "output"
    sent = client.send("jobs", str(path))
    wait_until(lambda: client.job("jobs", sent).progress == {"percent": 40})
    assert client.cancel("jobs", sent)
    following = client.send("sizes", "abc")
    wait_until(lambda: client.job("sizes", following).result == 3)
    assert path.read_text() == "cleaned up"
    assert client.job("jobs", sent) is None
    assert not caplog.records


def never_report(_):
    time.sleep(TIMEOUT)


async def never_report_in_a_coroutine(_):
    await asyncio.Event().wait()


@pytest.mark.integration
@pytest.mark.parametrize("processes", [None, 1])
def test_cancelled_coroutine_or_child_that_never_reports_is_interrupted(
    broker, flavour, rpc, processes, monkeypatch
):
    monkeypatch.setattr(reports, "CANCEL_GRACE", 0)
    worker = flavour.worker(broker.url, processes=processes)
    worker.handler("jobs", keep=60)(never_report if processes else never_report_in_a_coroutine)
    worker.handler("sizes")(len)
    worker.start()
    sent = rpc.send("jobs", 0)
    wait_until(lambda: state_of(rpc, "jobs", sent) == "running")
    assert rpc.cancel("jobs", sent)
    assert rpc.call("sizes", "abc") == 3


@pytest.mark.sample(3)
@on_listing_urls
def test_running_job_without_keep_is_not_cancelled(url, flavour, gate):
    client, earlier, worker = flavour.rpc(url), flavour.worker(url), flavour.worker(url)
    earlier.handler("jobs", keep=60)(str)
    earlier.start()
    earlier.stop()
    worker.handler("jobs")(gate)
    worker.start()
    sent = client.send("jobs", 0)
    gate.wait_for(1)
    assert not client.cancel("jobs", sent)


@pytest.mark.sample(3)
@on_listing_urls
def test_prefetched_job_that_is_cancelled_does_not_start(url, flavour, gate, monkeypatch):
    monkeypatch.setattr(reports, "RECENT", 0)
    worker, client = flavour.worker(url, prefetch=2), flavour.rpc(url)
    worker.handler("jobs", keep=60)(gate)
    worker.start()
    client.send_many("jobs", [*"abc"], message_id=str)
    wait_until(lambda: client.job_counts("jobs")["running"] == 3)
    assert client.cancel("jobs", "b")
    gate.open()
    wait_until(lambda: client.job_counts("jobs")["done"] == 2)
    assert gate.received == ["a", "c"]


def test_job_that_a_paused_consumer_has_fetched_can_be_cancelled(
    broker, channel, flavour, gate, rpc, tmp_path
):
    worker = flavour.worker(broker.url, max_wait=0.02)
    worker.handler("jobs")(gate)
    worker.handler("mail", keep=60)(report_until_cancelled)
    worker.start()
    rpc.send("jobs", 0)
    gate.wait_for(1)
    sent = rpc.send("mail", str(tmp_path / "output"))
    wait_for_pause(channel, 1)
    gate.open()
    wait_until(lambda: rpc.job("mail", sent).progress)
    assert rpc.cancel("mail", sent)
    wait_until((tmp_path / "output").exists)


def test_job_is_cancelled_while_its_worker_is_stopping(broker, serve, rpc, pool, tmp_path):
    worker = serve(report_until_cancelled, keep=60)
    sent = rpc.send("jobs", str(tmp_path / "output"))
    wait_until(lambda: rpc.job("jobs", sent).progress)
    stopping = pool.submit(worker.stop, TIMEOUT)
    wait_until(lambda: not broker.vhosts["/"].queues["jobs"].consumers.all)
    assert rpc.cancel("jobs", sent)
    stopping.result(TIMEOUT)
    assert (tmp_path / "output").exists()


@pytest.mark.sample(2)
@on_listing_urls
def test_next_run_does_not_inherit_the_progress(url, flavour, gate):
    client, first, second = flavour.rpc(url), flavour.worker(url), flavour.worker(url)
    first.handler("jobs", keep=60)(lambda body: progress(40) or gate(body))
    second.handler("jobs", keep=60)(gate)
    first.start()
    sent = client.send("jobs", 0)
    wait_until(lambda: client.job("jobs", sent).progress == 40)
    first.stop(0)
    assert client.job("jobs", sent).progress is None
    second.start()
    gate.wait_for(2)
    assert client.job("jobs", sent).progress is None


def test_result_expires_even_behind_one_that_is_kept_for_longer(broker, serve, rpc):
    for keep in 3600, 60:
        worker = serve(str, keep=keep)
        rpc.send("jobs", 0, message_id=keep)
        broker.settle()
        worker.stop()
    broker.clock.advance(60)
    assert (state_of(rpc, "jobs", 3600), state_of(rpc, "jobs", 60)) == ("done", None)
    assert [job.message_id for job in listed(broker)] == ["3600"]
    broker.clock.advance(3600)
    assert rpc.job_counts("jobs")["done"] == 0


@pytest.mark.parametrize("limit", [{"max-length": 1}, {"message-ttl": 1000}, {"expires": 1000}])
@pytest.mark.parametrize(("pattern", "is_limited"), [("^jobs", False), ("job-results$", True)])
def test_policy_of_the_work_queue_deletes_no_results(
    broker, serve, rpc, limit, pattern, is_limited
):
    broker.set_policy("limit", pattern, limit)
    serve(str, keep=60)
    for number in range(2):
        rpc.send("jobs", number)
        broker.settle()
    broker.clock.advance(2)
    assert (rpc.job_counts("jobs")["done"] < 2) == is_limited


def test_expired_result_is_no_dead_letter_under_a_policy(broker, channel, serve, rpc):
    channel.declare_queue("errors", durable=True)
    target = {"dead-letter-exchange": "", "dead-letter-routing-key": "errors"}
    broker.set_policy("errors", r"^jobs\.", target)
    serve(str, keep=60)
    rpc.send("jobs", 0)
    broker.clock.advance(61)
    broker.assert_queue("errors", ready=0)


@pytest.mark.sample(3)
@on_listing_urls
def test_result_is_stored_although_its_queue_was_deleted(url, flavour, gate):
    worker, client = flavour.worker(url, concurrency=4), flavour.rpc(url)
    worker.handler("jobs", keep=60)(gate)
    worker.start()
    client.send_many("jobs", ["same"] * 4)
    gate.wait_for(4)
    with Connection(url) as connection:
        connection.default_channel.queue_delete("jobs.job-results")
    gate.open()
    wait_until(lambda: client.job_counts("jobs")["done"] == 4)
    assert len(gate.received) == 4


def test_nacked_result_is_sent_again_without_another_run(broker, serve, rpc):
    calls = []
    serve(lambda body: calls.append(body) or body, keep=60)
    broker.faults.after(publish=2).nack()
    sent = rpc.send("jobs", 7)
    broker.settle()
    assert (rpc.job("jobs", sent).result, calls) == (7, [7])


def test_result_that_cannot_be_encoded_fails_its_job(broker, serve, rpc):
    serve(lambda _: threading.Lock(), keep=60, retries=3)
    sent = rpc.send("jobs", {})
    broker.settle()
    assert rpc.job("jobs", sent).error.startswith("EncodeError")


def test_jobs_with_an_early_ack_or_without_an_id_have_results(broker, serve, rpc):
    serve(lambda message: message.ack() and message.payload, keep=60, pass_message=True)
    publish(broker, 1, 2)
    wait_until(lambda: len(listed(broker, state="done")) == 2)  # `settle` waits only for acks
    assert [job.result for job in listed(broker)] == [1, 2]


def test_faults_of_a_test_broker_still_repeat_a_kept_job(broker, serve, rpc):
    calls = []
    serve(lambda body: calls.append(body) or len(calls), keep=60)
    broker.faults.after(delivery=1).deliver_twice()
    sent = rpc.send("jobs", 0)
    broker.settle()
    assert (rpc.job("jobs", sent).result, rpc.job_counts("jobs")["done"]) == (2, 1)


def test_memory_broker_keeps_a_result_after_its_last_connection():
    worker = Worker(f"memory://{secrets.token_hex(6)}")
    worker.handler("jobs", keep=60)(str)
    with worker, JobClient(worker.url) as client:
        sent = client.send("jobs", 7)
        wait_until(lambda: state_of(client, "jobs", sent) == "done")
    with client:
        assert client.job("jobs", sent).result == "7"
        client.purge("jobs", "done")


@pytest.mark.integration
def test_full_directory_is_emptied_by_a_worker_with_keep_and_a_schedule(tmp_path):
    with Broker(data=tmp_path, disk_limit="4MB", fsync="never") as broker, JobClient(broker) as rpc:
        sent = []
        with pytest.raises(TimeoutError):  # noqa: PT012 -- until it is full
            while True:
                sent.append(rpc.send("jobs", secrets.token_bytes(20_000), timeout=0.2))
        worker, ticks = Worker(broker, concurrency=2), []
        worker.handler("jobs", keep=3600, concurrency=1)(
            lambda body: wait_until(lambda: ticks[1:]) and len(body)
        )
        worker.handler("ticks", schedule=0.01)(ticks.append)
        with worker:
            wait_until(lambda: state_of(rpc, "jobs", sent[-1]) == "done")
        assert {rpc.job("jobs", each).result for each in sent} == {20_000}


def test_results_require_the_permission_for_their_queue(broker, serve):
    serve(str, keep=60)
    broker.add_user("app", password="secret")
    broker.set_permissions("app", "/", configure="", write="", read=r"^jobs(\.dead)?$")
    with JobClient(broker.url.replace("guest:guest", "app:secret")) as client:
        assert list(client.jobs("jobs", "failed")) == []
        with pytest.raises(AccessRefused, match="job-results"):
            client.job("jobs", "a")


def report_once(value):
    progress(value)


@pytest.mark.parametrize(
    "options", [{}, {"batch": 2, "keep": 60}, pytest.param(None, marks=pytest.mark.integration)]
)
def test_progress_that_nobody_could_see_is_an_error(broker, flavour, rpc, options):
    worker = flavour.worker(broker.url, processes=None if options is not None else 1)
    worker.handler("jobs", **options or {})(report_once)
    worker.start()
    sent = rpc.send("jobs", 1)
    wait_until(lambda: state_of(rpc, "jobs", sent) == "failed")
    assert "requires a handler with keep=" in rpc.job("jobs", sent).error


def test_progress_outside_a_worker_only_checks_its_value():
    assert progress(40) is None
    for value, error in ("x" * 3000, ValueError), (float("nan"), ValueError), ({1}, TypeError):
        with pytest.raises(error):
            progress(value)


@pytest.mark.integration
@pytest.mark.sample(2)
@pytest.mark.parametrize(
    "url", ["rabbitmq", *(each for each in BACKEND_URLS if each != "postgresql")], indirect=True
)
@pytest.mark.parametrize("option", ["keep", "schedule"])
def test_worker_does_not_start_on_a_url_without_job_calls(url, option):
    worker = Worker(url)
    worker.handler("jobs", **{option: 60})(str)
    with pytest.raises(NotSupported, match=f"does not support {option}="):
        worker.run()


def test_stream_has_no_results(broker, flavour):
    worker = flavour.worker(broker.url)
    worker.handler(Queue("jobs", queue_arguments={"x-queue-type": "stream"}), keep=60)(str)
    with pytest.raises(PreconditionFailed, match="stream 'jobs' has no"):
        worker.start()


class Kind(StrEnum):
    DAILY = "daily"


@pytest.mark.sample(3)
@on_listing_urls
def test_job_calls_accept_every_id_that_send_accepts(url, flavour):
    client = flavour.rpc(url)
    for given in uuid4(), 0, Path("a/é.txt"), Kind.DAILY, 'a "b" \\ \0 é\n', "x" * 255:
        sent = client.send("jobs", 0, message_id=given)
        assert (type(sent), sent) == (str, f"{given}")
        assert client.send_many("jobs", [given], message_id=lambda it: it, serializer="pickle") == [
            sent
        ]
        assert client.job("jobs", given).message_id == sent
        assert client.cancel("jobs", sent)
    for invalid in b"id", 1.5, True, ("a", 1):
        with pytest.raises(TypeError, match="message_id must be a string"):
            client.send("jobs", 0, message_id=invalid)


@pytest.mark.parametrize("keep", [0, -1, True, "1h", float("inf"), timedelta(days=4000)])
def test_invalid_keep_is_rejected(keep):
    with pytest.raises(ValueError, match="keep must be"):
        Worker("memory://").handler("jobs", keep=keep)
