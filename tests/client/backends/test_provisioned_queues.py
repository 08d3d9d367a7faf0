"""With `create=False`, an undeclared or missing queue causes no silent loss or stall."""

from __future__ import annotations

import secrets
from contextlib import ExitStack

import pytest

from minibroker_client import Connection, Exchange, JobClient, Queue, Worker
from minibroker_client.exceptions import NotSupported, PreconditionFailed

from ...support.servers.kinds import create_server
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT, wait_until
from .namespaces import KINDS, url_of

pytestmark = pytest.mark.integration
QUEUES = "jobs", "replies"


@pytest.fixture(scope="module", params=[k for k in ("moto", "azureservicebus") if k in KINDS])
def account(request, tmp_path_factory):
    """Yield the URL and the options for an account that has only the `QUEUES`."""
    prefix = f"t{secrets.token_hex(6)}"
    with ExitStack() as stack:
        if request.param == "moto":
            url = url_of(shared_server("moto"))
            with Connection(url, transport_options={"prefix": prefix}) as owner:
                for name in QUEUES:
                    owner.default_channel.declare_queue(name)
        else:
            names = [f"{prefix}-{name}" for name in QUEUES]
            server = create_server(request.param, tmp_path_factory.mktemp("bus"), queues=names)
            url = url_of(stack.enter_context(server))
        yield url, {"prefix": prefix, "create": False}


def test_a_worker_replies_to_a_queue_that_its_process_has_not_declared(account, caplog):
    url, options = account
    worker = Worker(url, transport_options=options)
    worker.handler("jobs", retries=3)(str.upper)
    with Connection(url, transport_options=options | {"confirm_publish": True}) as connection:
        for reply_to in ("replies", "missing"):
            connection.Producer().publish("job", routing_key="jobs", reply_to=reply_to)
        with worker:
            wait_until(lambda: "a reply to a message from 'jobs' was dropped" in caplog.text)
            assert worker.healthy
        assert connection.SimpleQueue("replies").get(timeout=TIMEOUT).payload == "JOB"
    assert "jobs.retry" not in caplog.text


@pytest.mark.parametrize("exchange", ["", "amq.direct"])
def test_an_unroutable_publish_without_confirms_logs_a_warning(account, caplog, exchange):
    url, options = account
    with Connection(url, transport_options={**options, "confirm_publish": False}) as connection:
        Queue("jobs", Exchange("amq.direct"), "known")(connection.default_channel).declare()
        connection.Producer().publish("job", exchange=exchange, routing_key="unknown")
    assert "with routing key 'unknown': no queue matches" in caplog.text


def test_a_publish_fails_if_its_process_has_bound_nothing_to_the_exchange(account):
    url, options = account
    with Connection(url, transport_options=options) as connection:
        producer = connection.Producer(exchange=Exchange("events", type="topic"))
        with pytest.raises(PreconditionFailed, match="exchange 'events' has no bindings.*declare"):
            producer.publish("job", routing_key="order.paid")


def test_a_worker_whose_queue_is_missing_is_not_healthy(account, caplog):
    url, options = account
    worker = Worker(url, transport_options=options)
    worker.handler("misspelt")(str)
    with worker:
        wait_until(lambda: "cannot receive messages from queue 'misspelt'" in caplog.text)
        assert not worker.healthy


def test_a_call_fails_at_once_because_it_cannot_create_its_reply_queue(account):
    url, options = account
    with (
        JobClient(url, transport_options=options) as client,
        pytest.raises(NotSupported, match="must create a queue for its replies"),
    ):
        client.call("jobs", "job", timeout=TIMEOUT)
