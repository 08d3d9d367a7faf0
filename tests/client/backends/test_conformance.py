"""Rules that hold on every backend, so that changing the URL loses nothing.

`make conformance` runs these tests in a user's own SQS or Service Bus account. They must use only
the `backend` fixture's prefix, and its `get` and `wait_for_propagation`.
"""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from minibroker_client import Exchange, Queue
from minibroker_client.backends.core.expiry import sweep
from minibroker_client.exceptions import PreconditionFailed, ResourceLocked
from minibroker_client.remote.driver import Refused

from .conformance import (
    RECOVER,
    Backend,
    backend_of,
    consume,
    declared,
    die,
    drain_until,
    lose,
    queue_names,
)
from .namespaces import KINDS

pytestmark = pytest.mark.integration
DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


@pytest.fixture(scope="module")
def hosted():
    """Collect the namespaces in a user's account, and delete their queues at the end."""
    backends = []
    yield backends
    with ExitStack() as stack:  # one failure must not prevent the other deletions
        for each in backends:
            stack.callback(each.admin.erase, each.address)
        if backends:
            backends[-1].wait_for_propagation()


@pytest.fixture(params=KINDS)
def backend(request, hosted):
    with ExitStack() as stack:
        backend = Backend(request.param, stack)
        if backend.is_hosted:
            hosted.append(backend)
        yield backend


def test_a_declaration_recreates_a_queue_that_an_operator_deleted(backend):
    declared(backend.connect(), "jobs")
    backend.admin.delete_queue(backend.address, "jobs")
    backend.wait_for_propagation()
    connection = backend.connect()
    jobs = declared(connection, "jobs")
    connection.Producer().publish("job", routing_key="jobs")
    assert backend.get(jobs).payload == "job"


def test_a_consumer_recovers_after_the_backend_has_lost_everything(backend):
    worker = backend.connect(**RECOVER)
    _, bodies = consume(worker, Queue("jobs"))
    lost = backend_of(worker)
    backend.wait_for_propagation()
    backend.admin.erase(backend.address)
    backend.wait_for_propagation()
    lost.topology._refreshed_at = 0.0
    drain_until(worker, lambda: lost.closed and worker.connected)
    backend.connect().Producer().publish("job", routing_key="jobs")
    drain_until(worker, lambda: bodies)
    assert bodies == ["job"]


def test_a_named_exclusive_queue_and_its_messages_survive_a_reconnect(backend):
    caller, server = backend.connect(**RECOVER), backend.connect()
    _, bodies = consume(caller, Queue("replies", exclusive=True, auto_delete=True, durable=False))
    lose(caller)
    server.Producer().publish("reply", routing_key="replies")
    drain_until(caller, lambda: bodies)
    assert bodies == ["reply"]
    with pytest.raises(ResourceLocked):
        declared(server, "replies", exclusive=True, auto_delete=True, durable=False)
    caller.close()
    assert queue_names(backend) == set()


def test_a_server_named_queue_is_replaced_after_a_reconnect(backend):
    caller = backend.connect(**RECOVER)
    _, bodies = consume(caller, Queue("", exclusive=True, durable=False))
    [old] = queue_names(backend)
    lose(caller)
    drain_until(caller, lambda: caller.connected)
    [new] = queue_names(backend)
    assert new != old
    backend.connect().Producer().publish("reply", routing_key=new)
    drain_until(caller, lambda: bodies)


def test_only_the_exclusive_queues_of_a_dead_client_are_deleted(backend):
    dead, alive = backend.connect(), backend.connect()
    declared(dead, "abandoned", exclusive=True, durable=False)
    declared(alive, "owned", exclusive=True, durable=False)
    die(dead)
    backend.connect().Producer().publish("reply", routing_key="owned")
    assert queue_names(backend) == {"owned"}


def test_the_name_of_a_dead_clients_exclusive_queue_is_free(backend):
    dead = backend.connect()
    declared(dead, "replies", exclusive=True, durable=False)
    dead.Producer().publish("stale", routing_key="replies")
    die(dead)
    assert declared(backend.connect(), "replies", exclusive=True, durable=False).get() is None


def test_if_unused_counts_the_consumers_of_other_connections(backend):
    consumer, _ = consume(backend.connect(), Queue("jobs"))
    with pytest.raises(PreconditionFailed, match="in use"):
        Queue("jobs")(backend.connect().default_channel).delete(if_unused=True)
    consumer.cancel()
    Queue("jobs")(backend.connect().default_channel).delete(if_unused=True)
    assert queue_names(backend) == set()


def test_if_empty_counts_messages_that_another_connection_requeued(backend):
    connection = backend.connect()
    jobs = declared(connection, "jobs")
    connection.Producer().publish("job", routing_key="jobs")
    backend.get(jobs).requeue()
    with pytest.raises(PreconditionFailed, match="not empty"):
        Queue("jobs")(backend.connect().default_channel).delete(if_empty=True)


def test_the_expiry_sweep_does_not_count_as_a_delivery(backend):
    connection = backend.connect()
    declared(connection, "dead")
    arguments = {"x-queue-type": "quorum", "x-message-ttl": 3_600_000, **DEAD}
    jobs = declared(connection, "jobs", queue_arguments=arguments)
    connection.Producer().publish("job", routing_key="jobs")
    for _ in range(2):
        sweep(backend_of(backend.connect()).vhost.expiring)
    message = backend.get(jobs)
    assert not message.delivery_info["redelivered"]
    assert "x-delivery-count" not in message.headers


@pytest.mark.parametrize("reason", ["rejected", "expired"])
def test_a_dead_letter_keeps_its_cc_keys(backend, reason):
    connection = backend.connect()
    audit = declared(connection, "audit", Exchange("dead"), routing_key="copy")
    jobs = declared(connection, "jobs", dead_letter_exchange="dead", message_ttl=3600)
    options = {"headers": {"CC": ["copy"]}, "expiration": 0 if reason == "expired" else None}
    connection.Producer().publish("job", routing_key="jobs", **options)
    if reason == "rejected":
        backend.get(jobs).reject()
    else:
        assert backend.get(jobs) is None
    (death,) = backend.get(audit).headers["x-death"]
    assert (death["reason"], death["routing-keys"]) == (reason, ["jobs", "copy"])


def test_a_dead_letter_routing_key_replaces_the_cc_keys_for_good(backend):
    connection = backend.connect()
    audit = declared(connection, "audit", Exchange("last"), routing_key="copy")
    parked = declared(connection, "parked", Exchange("last"), routing_key="dead")
    dead = declared(connection, "dead", dead_letter_exchange="last")
    jobs = declared(connection, "jobs", queue_arguments=DEAD)
    connection.Producer().publish("job", routing_key="jobs", headers={"CC": ["copy"]})
    backend.get(jobs).reject()
    backend.get(dead).reject()
    assert backend.get(parked).headers["CC"] == ["copy"]
    assert audit.get() is None


@pytest.mark.parametrize(("refusals", "found_in"), [(1, "dead"), (2, "jobs")])
def test_a_rejected_dead_letter_is_not_deleted(backend, monkeypatch, refusals, found_in):
    connection = backend.connect()
    queues = {"dead": declared(connection, "dead")}
    queues["jobs"] = declared(connection, "jobs", queue_arguments=DEAD)
    connection.Producer().publish("job", routing_key="jobs")
    driver = backend_of(connection).driver
    put, too_large = driver.put, [Refused(0, "too large")] * refusals

    def refusing_put(batch):
        answer = put([] if too_large else batch)
        answer.refused += [too_large.pop()] if too_large else []
        return answer

    monkeypatch.setattr(driver, "put", refusing_put)
    backend.get(queues["jobs"]).reject()
    assert {name for name, queue in queues.items() if backend.get(queue) is not None} == {found_in}


def test_a_lease_lasts_as_long_as_its_holder_asked(backend):
    holder, other = backend.connect(lease=30), backend.connect(lease=1)
    jobs = declared(holder, "jobs")
    holder.Producer().publish("job", routing_key="jobs")
    held = backend.get(jobs)
    with other.Consumer(Queue("jobs"), callbacks=[print]), pytest.raises(TimeoutError):
        other.drain_events(timeout=1.5)
    held.ack()
