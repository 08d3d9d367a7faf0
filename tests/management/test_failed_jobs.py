"""The history's `failed_jobs` field, from which the overview groups a `Worker`'s failures."""

import pytest

from minibroker import Broker, Properties
from minibroker_client import JobClient, Worker

from ..support.waiting import wait_until


@pytest.fixture
def broker(clock):
    with Broker(clock=clock, history=50) as broker:
        broker._materialize_guest()
        yield broker


@pytest.fixture
def errors():
    """Return the exceptions that the next attempts in each queue raise."""
    return {"mail": [], "sms": []}


@pytest.fixture
def publish(broker, errors):
    """Run a worker with one retry, and return a function that publishes a job."""

    def handler_for(queue):
        def handle(body):
            if errors[queue]:
                raise errors[queue].pop(0)

        return handle

    worker, channel = Worker(broker), broker.connect().channel()
    for queue in errors:
        worker.handler(queue, retries=1, backoff=0)(handler_for(queue))
    with worker:
        for queue in errors:
            channel.bind_queue(queue, "amq.topic", f"#.{queue}.#")
        yield lambda key: channel.publish("amq.topic", key, b"x", Properties(message_id="7"))


def row_after(api, outcome, queue="mail"):
    wait_until(lambda: api.get(f"/history?queue={queue}")["messages"][0]["outcome"] == outcome)
    [row] = api.get("/history")["messages"]
    return row


def test_a_failed_job_has_the_exception_of_its_last_attempt(api, broker, errors, publish):
    errors["mail"] += [OSError("down"), ValueError("no address")]
    publish("mail")
    assert row_after(api, "dead-lettered")["failed_jobs"] == [
        {
            "queue": "mail",
            "time": broker.started_at,
            "exception_type": "ValueError",
            "exception": "ValueError: no address",
        }
    ]


def test_a_job_that_succeeds_in_a_retry_has_not_failed(api, errors, publish):
    errors["mail"] += [OSError()]
    publish("mail")
    assert "failed_jobs" not in row_after(api, "acked")


def test_a_dead_letter_that_is_retried_no_longer_counts(api, broker, errors, publish):
    errors["mail"] += [OSError(), OSError()]
    publish("mail")
    row_after(api, "dead-lettered")
    with JobClient(broker) as client:
        assert client.retry("mail", "7")
    assert "failed_jobs" not in row_after(api, "acked")


def test_each_readable_queue_of_a_fanout_has_its_own_failure(api, broker, as_user, errors, publish):
    ann = as_user("ann")
    broker.set_permissions("ann", "/", read="^(mail.*|sms)$")
    errors["mail"] += [OSError(), OSError()]
    errors["sms"] += [KeyError(), KeyError()]
    publish("mail.sms")
    row_after(api, "dead-lettered")
    row_after(api, "dead-lettered", "sms")

    def failures(client, query=""):
        [row] = client.get(f"/history?outcome=failed&{query}")["messages"]
        return {job["queue"]: job["exception_type"] for job in row["failed_jobs"]}

    assert failures(api) == {"mail": "OSError", "sms": "KeyError"}
    assert failures(api, "queue=mail") == failures(ann) == {"mail": "OSError"}
