"""A worker's retries use the backend's own delay, and earlier releases' delay queues drain."""

from __future__ import annotations

import time
from contextlib import ExitStack
from dataclasses import replace

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete
from minibroker_client import Worker
from minibroker_client.backends.core.expiry import sweep
from minibroker_client.remote.driver import QueueForbidden, QueueMissing

from ...support.waiting import wait_until
from .conformance import Backend, declared, queue_names
from .fake import FEATURES
from .namespaces import KINDS

DELAY = 0.2
DELAY_QUEUE = "jobs.retry.200ms"
ARGUMENTS = {
    "x-message-ttl": 200, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs",
}  # fmt: skip


@pytest.fixture(params=[each for each in KINDS if each not in {"valkey", "ministack"}])
def backend(request):
    with ExitStack() as stack:
        yield Backend(request.param, stack)


def worker_for(backend, handler, **options):
    worker = Worker(backend.url, transport_options=backend.options | options)
    worker.handler("jobs", retries=1, backoff=DELAY)(handler)
    return worker


@pytest.mark.integration
@pytest.mark.sample("redis")
def test_a_retry_waits_without_a_delay_queue(backend):
    attempts = []

    def fail_once(_body):
        attempts.append(time.time())
        assert len(attempts) > 1

    with worker_for(backend, fail_once):
        backend.connect().Producer().publish("job", routing_key="jobs")
        wait_until(lambda: len(attempts) == 2)
    assert attempts[1] - attempts[0] >= DELAY - 0.002  # times are rounded to milliseconds
    assert queue_names(backend) == {"jobs", "jobs.dead"}  # a redelivery would add `jobs.crashes`


@pytest.mark.integration
@pytest.mark.sample("moto-False")
@pytest.mark.parametrize("create", [True, False])
def test_a_retry_in_an_earlier_releases_delay_queue_arrives(backend, create):
    if not (create or backend.url.startswith(("sqs", "azure"))):
        pytest.skip("this backend has no option `create`")
    connection, received = backend.connect(), []
    declared(connection, "jobs")
    declared(connection, DELAY_QUEUE, queue_arguments=ARGUMENTS)
    connection.Producer().publish("retry", routing_key=DELAY_QUEUE)
    with worker_for(backend, received.append, **({} if create else {"create": False})):
        wait_until(lambda: received)
    assert received == ["retry"]


def sweeps_in_an_hour(client, clock):
    client.backend.topology.refresh(True)
    client.driver.calls.clear()
    end = clock.seconds + 3600
    while clock.seconds < end:
        clock.sleep(sweep(client.backend.vhost.expiring))
    return len(client.driver.pop_calls("lease_expired"))


@pytest.fixture
def draining(open_client):
    """Return a client of a backend in which another client has marked a delay queue."""
    worker = open_client()
    worker.channel.call(QueueDeclare(DELAY_QUEUE, arguments=ARGUMENTS))
    worker.connection.mark_draining(DELAY_QUEUE)
    return open_client(replace(FEATURES, refresh=5))


def test_every_client_checks_an_empty_draining_queue_once_a_minute(draining, clock):
    assert 60 <= sweeps_in_an_hour(draining, clock) <= 72


@pytest.mark.parametrize("error", [QueueMissing("missing"), QueueForbidden("forbidden")])
def test_a_draining_queue_need_not_be_provisioned(draining, clock, error, caplog):
    def fail(*_):
        draining.driver.calls.append(("lease_expired",))
        raise error

    draining.driver.lease_expired = fail
    assert sweeps_in_an_hour(draining, clock) == 1
    assert not caplog.records


def test_deleting_a_draining_queue_removes_its_marker(draining):
    draining.channel.call(QueueDelete(DELAY_QUEUE))
    assert draining.driver.backend.topology_entries == {}
