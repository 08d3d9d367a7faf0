"""Runs the handlers of the worker guides that their examples define but do not call."""

from __future__ import annotations

import pytest

from minibroker import Broker
from minibroker_client import JobClient, Worker

from ..support.waiting import wait_until
from .manual import example

WORKERS, RETRIES = "docs/jobs/workers.md", "docs/jobs/retries.md"


@pytest.fixture
def url(profile):
    with Broker() as broker, broker.listen(port=0) as server:
        yield server.url


def load(page: str, containing: str, url: str) -> dict:
    namespace: dict = {}
    exec(example(page, containing).replace("amqp://localhost/", url), namespace)
    return namespace


@pytest.mark.parametrize(
    ("page", "queues"),
    [
        (WORKERS, ["thumbnails", "videos"]),
        (WORKERS, ["feeds", "exports"]),
        (RETRIES, ["webhooks", "mail"]),
    ],
    ids=["concurrency", "time limits", "backoff"],
)
def test_the_worker_of_an_example_handles_each_queue(page, queues, url, capsys):
    with load(page, f'handler("{queues[0]}"', url)["worker"], JobClient(url) as client:
        for queue in queues:
            client.call(queue, f"a job of {queue}")
            assert f"a job of {queue}" in capsys.readouterr().out


@pytest.mark.integration
def test_the_lifespan_runs_the_job_of_a_request(url, capsys):
    testclient = pytest.importorskip("fastapi.testclient")
    names = load(WORKERS, "lifespan", url)
    with testclient.TestClient(names["app"]) as http:
        assert http.post("/signups", params={"email": "ann@example.com"}).json()["job"]
        output: list[str] = []
        wait_until(lambda: output.append(capsys.readouterr().out) or "ann@" in "".join(output))
    assert not names["worker"].running


@pytest.mark.usefixtures("profile")
def test_only_connection_errors_are_retried_and_the_other_failed_jobs_are_discarded():
    code = example("docs/jobs/managing.md", "client.discard")
    with Broker() as broker, JobClient(broker) as client:
        worker = Worker(broker)

        @worker.handler("orders")
        def charge(amount):
            raise ConnectionError if amount > 0 else ValueError

        with worker:
            client.send_many("orders", [25, -5])
            wait_until(lambda: client.job_counts("orders")["failed"] == 2)
        exec(code.replace('"file:data"', "broker"), {"broker": broker})
        assert [(job.body, job.state) for job in client.jobs("orders")] == [(25, "ready")]
