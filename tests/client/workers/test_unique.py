"""A unique job is not sent while another one with its ID is waiting, or is unfinished."""

import pytest

from minibroker import Broker
from minibroker_client import Connection, JobClient, Queue
from minibroker_client.exceptions import MessageNacked, PreconditionFailed

from ...support.waiting import TIMEOUT, wait_until
from .flavours import fail, listed, publish, state_of, take_all
from .test_job_tables import committed_session
from .urls import job_url, on_listing_urls  # noqa: F401 -- a fixture

SCOPES = "waiting", "unfinished"


def bodies(url):
    return [job.result if job.state == "done" else job.body for job in listed(url)]


@pytest.mark.sample(8)
@on_listing_urls
@pytest.mark.parametrize("keep", [None, 60])
def test_only_a_job_in_the_scope_makes_a_duplicate(url, flavour, gate, keep):
    client, worker = flavour.rpc(url), flavour.worker(url)

    def send_duplicates(message_id, scopes=SCOPES):
        before = bodies(url)
        for unique in scopes:
            for delay in 0, 4096:
                sent = client.send("jobs", "no", message_id=message_id, unique=unique, delay=delay)
                assert sent == message_id
        assert bodies(url) == before

    client.send("jobs", "delayed", message_id="d", delay=4096)  # it need not be unique itself
    send_duplicates("d")
    client.send("jobs", "first", message_id="a", unique="unfinished")
    send_duplicates("a")
    worker.handler("jobs", keep=keep, retries=1, backoff=4096)(lambda body: fail(gate(body)))
    worker.start()
    gate.wait_for(1)
    send_duplicates("a", ["unfinished"])
    client.send("jobs", "second", message_id="a", unique="waiting")
    send_duplicates("a")
    gate.open()
    wait_until(lambda: [job.state for job in listed(url)] == ["delayed", "retrying", "retrying"])
    send_duplicates("a")
    assert client.cancel("jobs", "a")
    client.send("jobs", "third", message_id="a", unique="unfinished")
    gate.wait_for(3)
    assert gate.received == ["first", "second", "third"]


@pytest.mark.sample(4)
@on_listing_urls
def test_unique_job_replaces_the_done_and_failed_ones(url, flavour):
    client, worker = flavour.rpc(url), flavour.worker(url)
    worker.handler("jobs", keep=60)(lambda number: 1 // number)
    worker.start()
    client.send_many("jobs", [0, 1, -1], message_id=str)
    wait_until(lambda: [job.state for job in listed(url)] == ["done", "done", "failed"])
    worker.stop()
    assert client.send_many("jobs", [0, 1, 0], message_id=str, unique="waiting") == ["0", "1", "0"]
    jobs = [(job.message_id, job.state) for job in listed(url)]
    assert jobs == [("0", "ready"), ("1", "ready"), ("-1", "done")]


@pytest.mark.sample(4)
@on_listing_urls
@pytest.mark.parametrize("unique", SCOPES)
def test_racing_senders_leave_one_job_for_each_id(url, pool, unique):
    def send(number):
        with JobClient(url) as client:
            order = sorted(range(40), reverse=number % 2)
            for each in order[:20]:
                client.send("jobs", each, message_id=each, unique=unique, delay=4096 * (number > 1))
            client.send_many("jobs", order[20:], message_id=str, unique=unique)

    with Connection(url):  # keeps a data directory open
        list(pool.map(send, range(4), timeout=TIMEOUT))
        assert sorted(bodies(url)) == list(range(40))


@pytest.mark.integration
@pytest.mark.parametrize("url", ["memory", "kit", "postgresql"], indirect=True)
@pytest.mark.parametrize("unique", SCOPES)
def test_unique_job_in_a_transaction(url, unique):
    with JobClient(url) as client:
        client.send("jobs", "first", message_id="a")
        with committed_session(url) as session:
            for body, message_id in ("no", "a"), ("second", "b"), ("no", "b"):
                client.send("jobs", body, message_id=message_id, unique=unique, transaction=session)
            assert bodies(url) == ["first"]
        assert bodies(url) == ["first", "second"]


@pytest.mark.integration
def test_job_from_before_a_restart_makes_a_duplicate(tmp_path):
    for _ in range(2):
        with Broker(data=tmp_path, fsync="never") as broker, JobClient(broker) as client:
            for delay in 0, 4096:
                ids = [f"{delay} {each}" for each in range(1500)]  # most of them are paged out
                client.send_many("jobs", ids, message_id=str, unique="waiting", delay=delay)
            counts = client.job_counts("jobs")
            assert (counts["delayed"], counts["ready"]) == (1500, 1500)


def test_rejected_unique_job_replaces_nothing(broker, rpc):
    queue = Queue("jobs", queue_arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    rpc.send(queue, 0)
    rpc.send("jobs.dead", 0, message_id="a")
    with pytest.raises(MessageNacked):
        rpc.send(queue, 0, message_id="a", unique="waiting")
    assert state_of(rpc, "jobs", "a") == "failed"


def test_only_send_makes_a_publish_conditional(broker, rpc):
    rpc.send("jobs", 0, message_id="a", unique="waiting")
    rpc.send("jobs", 1, message_id="a", headers={"x-if": "waiting 0  jobs"})
    publish(broker.url, 2, message_id="a", headers={"x-if": "the application's own"})
    headers = [each.headers for each in take_all(broker, "jobs")]
    assert headers == [{}, {}, {"x-if": "the application's own"}]


def test_stream_has_no_unique_jobs(rpc):
    stream = Queue("jobs", queue_arguments={"x-queue-type": "stream"})
    with pytest.raises(PreconditionFailed, match="stream 'jobs' has no unique jobs"):
        rpc.send(stream, 0, message_id="a", unique="waiting")


def test_unique_requires_a_scope_and_an_id(rpc):
    with pytest.raises(ValueError, match='unique must be "waiting"'):
        rpc.send("jobs", 0, message_id="a", unique=True)
    for send in rpc.send, rpc.send_many:
        with pytest.raises(ValueError, match="requires message_id="):
            send("jobs", [0], unique="waiting")
