"""Listing and changing jobs in the `messages` table. `workers/` has the tests for every URL."""

import pytest

from minibroker_client import JobClient, Queue, Worker
from minibroker_client.backends.postgresql import job_statements, jobs
from minibroker_client.exceptions import PreconditionFailed
from minibroker_client.settings.sqs_arguments import DELAY_HEADER
from minibroker_client.workers.client.control import operations

from ....support.waiting import wait_until
from .admin import run

RETRY = {"x-original-queue": "jobs", "x-retry-count": 1}


@pytest.fixture
def client(url):
    with JobClient(url) as client:
        yield client


@pytest.fixture
def channel(connect):
    return connect().default_channel


def states(client):
    listed = [(job.body, job.state) for job in client.jobs("jobs")]
    counts = client.job_counts("jobs")
    assert counts == {state: sum(each == state for _, each in listed) for state in counts}
    return listed


def put_retry(channel, body, message_id="a"):
    headers = RETRY | {DELAY_HEADER: 4096}
    channel.connection.Producer().publish(body, "jobs", message_id=message_id, headers=headers)


@pytest.mark.parametrize("attempt", ["continues", "fails", "fails and is acked", "is requeued"])
def test_job_that_is_leased_during_cancel_is_not_reported_as_cancelled(
    client, channel, monkeypatch, attempt
):
    delete = jobs.Request._delete

    def lease_first(*arguments):
        monkeypatch.undo()
        message = channel.get("jobs")
        if attempt.startswith("fails"):
            put_retry(channel, "retry")
        if attempt == "is requeued":
            message.requeue()
        elif attempt.endswith("acked"):
            message.ack()
        return delete(*arguments)

    client.send("jobs", "job", message_id="a")
    monkeypatch.setattr(jobs.Request, "_delete", lease_first)
    assert not client.cancel("jobs", "a")
    expected = {
        "continues": [("job", "running")],
        "fails": [("job", "running"), ("retry", "retrying")],
        "fails and is acked": [("retry", "retrying")],
        "is requeued": [("job", "ready")],
    }[attempt]
    assert states(client) == expected
    is_running = ("job", "running") in expected
    assert client.cancel("jobs", "a") != is_running
    assert states(client) == (expected if is_running else [])


@pytest.mark.integration
def test_cancel_is_true_to_its_answer_in_a_race_with_a_worker(client, url):
    ran, worker = [], Worker(url, concurrency=2)
    worker.handler("jobs")(ran.append)
    with worker:
        cancelled = [
            each for each in range(150) if client.cancel("jobs", client.send("jobs", each))
        ]
        wait_until(lambda: not any(client.job_counts("jobs").values()))
    assert sorted(ran + cancelled) == list(range(150))


def test_other_job_with_the_id_of_a_running_one_is_still_removed(client, channel):
    for delay in (0, 0, 4096):
        client.send("jobs", 0, delay=delay, message_id="a")
    channel.get("jobs")
    assert not client.cancel("jobs", "a")
    assert states(client) == [(0, "running")]


def test_jobs_whose_delay_or_lease_has_ended_are_ready_unless_they_have_expired(
    client, channel, address
):
    client.send_many("jobs", ["leased", "expired"], message_id=str)
    client.send("jobs", "due", delay=4096)
    channel.get("jobs")
    run(address, "UPDATE {schema}.messages SET due = '2000-01-01' WHERE due IS NOT NULL")
    run(address, "UPDATE {schema}.messages SET expires = 1 WHERE body = 'expired'")
    assert states(client) == [("leased", "ready"), ("due", "ready")]
    assert (client.cancel("jobs", "leased"), client.job("jobs", "expired")) == (True, None)


@pytest.mark.parametrize("limit", ["count", "bytes"])
@pytest.mark.parametrize("size", [1, 4])
def test_pages_list_each_job_once(client, channel, address, monkeypatch, limit, size):
    if limit == "count":
        monkeypatch.setattr(operations, "FIRST_PAGE_SIZE", size)
        monkeypatch.setattr(operations, "MAX_PAGE_SIZE", size)
    else:
        monkeypatch.setattr(job_statements, "MAX_PAGE_BYTES", 150 * size)
    queue = Queue("jobs", max_priority=2)
    for number in range(9):
        client.send(queue, number, priority=number % 3)
        client.send(queue, number + 10, delay=8192 - number // 3 * 1024)
        client.send("jobs.dead", number + 30)
    for number in range(3):
        put_retry(channel, number + 20)
        channel.get("jobs")
    run(address, "UPDATE {schema}.messages SET due = '2000-01-01' WHERE body = '3'")
    assert [body for body, _ in states(client)] == [
        16, 17, 18, 13, 14, 15, 10, 11, 12, 1, 4, 7, 0, 3, 6, 2, 5, 8, 20, 21, 22, *range(30, 39),
    ]  # fmt: skip
    assert [job.body for job in client.jobs("jobs", ["failed", "running"])][:4] == [2, 5, 8, 30]


def test_loop_over_failed_jobs_retries_each_once(client, channel, monkeypatch):
    monkeypatch.setattr(operations, "FIRST_PAGE_SIZE", 2)
    client.send("jobs", "first")
    client.send_many("jobs.dead", list("aabc"), message_id=str)
    for job in client.jobs("jobs", "failed"):
        assert client.retry("jobs", job.message_id)
        client.send("jobs.dead", job.body, message_id=job.message_id)  # it fails again
    assert [job.body for job in client.jobs("jobs", "ready")] == ["first", *"aabc"]


def test_retried_job_gets_the_priority_and_ttl_of_its_queue(client, address):
    client.send(Queue("jobs", max_priority=3, message_ttl=60), "first")
    client.send(Queue("jobs.dead", max_priority=9), "failed", priority=9, message_id="a")
    assert client.retry("jobs", "a")
    assert run(address, "SELECT priority, expires > 0 FROM {schema}.messages ORDER BY id") == [
        (0, True), (3, True),
    ]  # fmt: skip


def test_job_stays_failed_if_its_queue_is_missing(client):
    client.send("jobs.dead", 0, message_id="a")
    with pytest.raises(PreconditionFailed, match="no longer exists"):
        client.retry("jobs", "a")
    assert states(client) == [(0, "failed")]


def test_purge_deletes_more_than_a_batch_and_spares_running_jobs(client, channel, monkeypatch):
    monkeypatch.setattr(job_statements, "BATCH_SIZE", 2)
    monkeypatch.setattr("minibroker_client.backends.postgresql.statements.BATCH_SIZE", 2)
    for queue, delay in ("jobs", 0), ("jobs", 4096), ("jobs.dead", 0), ("other", 0):
        client.send_many(queue, range(3), delay=delay)
    channel.get("jobs")
    assert (client.purge("jobs", []), client.purge("jobs"), client.purge("jobs", "failed")) == (
        0,
        5,
        3,
    )
    assert (states(client), client.job_counts("other")["ready"]) == ([(0, "running")], 3)


@pytest.mark.parametrize(
    ("fields", "message_id"),
    [
        ('{"message_id":"a"}', "a"),
        ('{"message_id": 7}', "7"),
        ('{"message_id": "é"}', "é"),
        ('{"message_id": null}', ""),
        ("not JSON", ""),
        (None, ""),
    ],
)
def test_rows_of_other_programs_are_listed_and_found(client, address, fields, message_id):
    client.send("jobs", 0)
    insert = "INSERT INTO {schema}.messages (queue, fields, body) VALUES ('jobs.dead', %s, 'x')"
    run(address, insert, fields)
    assert [job.message_id for job in client.jobs("jobs", "failed")] == [message_id]
    assert not client.retry("jobs", "other")
    assert client.retry("jobs", message_id)
