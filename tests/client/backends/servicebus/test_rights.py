"""Queues that were provisioned elsewhere, used with exactly the rights that the manual lists."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection, Queue, Worker
from minibroker_client.exceptions import AccessRefused, ConnectionForced
from minibroker_client.remote.driver import DriverError, Outgoing, QueueForbidden

from ....support.waiting import wait_until
from .conftest import bodies_of, message, put, raiser

if TYPE_CHECKING:
    from .conftest import Sandbox

WAIT = 5.0
PUBLISHER = {"q": ["Send"]}
CONSUMER = {"q": ["Listen"]}
WORKER = {"q": ["Send", "Listen"], "q.dead": ["Send"], "q.crashes": ["Send", "Listen"]}


def settings(sandbox: Sandbox, rights: dict[str, list[str]], **options: Any) -> dict[str, Any]:
    """Return the connection arguments for a new key that has only the given rights."""
    key, server = secrets.token_hex(4), sandbox.server
    server.add_key(key, {sandbox.name(queue): each for queue, each in rights.items()})
    return {
        "url": f"azureservicebus://{key}:key@{server.host}:{server.port}?UseDevelopmentEmulator=true",
        "transport_options": {"prefix": sandbox.prefix, "create": False, **options},
    }


def connect(sandbox: Sandbox, rights: dict[str, list[str]], **options: Any) -> Connection:
    url, options = settings(sandbox, rights, **options).values()
    sandbox.clients.append(connection := Connection(url, transport_options=options))
    return connection


def test_a_publisher_only_sends_and_a_consumer_only_listens(sandbox: Sandbox) -> None:
    publisher, consumer = connect(sandbox, PUBLISHER), connect(sandbox, CONSUMER)
    for number in range(3):
        publisher.Producer().publish(number, routing_key="q", declare=[Queue("q")])
    queue = Queue("q")(consumer.default_channel)
    queue.declare()
    first = queue.get()
    assert first.delivery_info["message_count"] == 0  # counting would download the backlog
    first.requeue()
    queue.get().reject()
    queue.get().ack()
    received: list[Any] = []
    with consumer.Consumer(queue, on_message=received.append):
        consumer.drain_events(timeout=WAIT)
        received[0].ack()
    assert (received[0].payload, queue.get()) == (2, None)


def test_a_worker_retries_and_dead_letters_with_the_listed_rights(
    sandbox: Sandbox, caplog: pytest.LogCaptureFixture
) -> None:
    operator = sandbox.driver(create=False)
    url, options = settings(sandbox, WORKER).values()
    worker, attempts = Worker(url, transport_options=options), []

    @worker.handler("q", retries=1, backoff=0.01)
    def fail(body: Any) -> None:
        attempts.append(body)
        raise RuntimeError("failed")

    put(operator, b"job")
    operator.nack(operator.lease([("q", 1)], WAIT))  # for a redelivery, it reads `q.crashes`
    with worker:
        assert bodies_of(wait_until(lambda: operator.lease([("q.dead", 1)], WAIT))) == [b"job"]
    assert len(attempts) == 2
    assert "lack the" not in caplog.text


def test_a_worker_runs_a_redelivery_without_rights_to_its_crash_queue(
    sandbox: Sandbox, caplog: pytest.LogCaptureFixture
) -> None:
    operator, received = sandbox.driver(create=False), []
    url, options = settings(sandbox, {"q": WORKER["q"], "q.dead": ["Send"]}).values()
    worker = Worker(url, transport_options=options)
    worker.handler("q")(received.append)
    put(operator, b"job")
    operator.nack(operator.lease([("q", 1)], WAIT))
    with worker:
        wait_until(lambda: received)
    assert len(received) == 1
    assert "max_crashes has no effect" in caplog.text


@pytest.mark.parametrize("declare", [[Queue("q")], []], ids=["declared", "undeclared"])
@pytest.mark.parametrize("rights", [CONSUMER, {"other": ["Send"]}], ids=["right", "queue"])
def test_a_forbidden_publish_names_the_queue_and_the_right(
    sandbox: Sandbox, rights: dict[str, list[str]], declare: list[Queue]
) -> None:
    connection = connect(sandbox, rights)
    with pytest.raises(ConnectionForced, match=f"Send right for the queue '{sandbox.name('q')}'"):
        connection.Producer().publish(1, routing_key="q", declare=declare)


@pytest.mark.parametrize(("state", "cause"), [("wrong", "Signature"), ("expired", "ExpiredToken")])
def test_a_rejected_token_does_not_mean_that_a_queue_is_missing(
    sandbox: Sandbox, state: str, cause: str
) -> None:
    connection = connect(sandbox, PUBLISHER, confirm_publish=True)
    sandbox.server.set_credentials(str(connection.userid), state)
    with pytest.raises(ConnectionForced, match=cause):
        connection.Producer().publish(1, routing_key="q")


def test_an_exceeded_quota_does_not_mean_that_a_queue_is_missing(sandbox: Sandbox) -> None:
    driver = sandbox.driver(create=False)
    sender = driver.namespace.sender("q")
    errors = sender.azure.errors
    sender._make = raiser(errors.MessagingEntityDisabledError(message="disabled"))
    assert driver.find_queue("q") is True
    sender._make = raiser(errors.ServiceBusQuotaExceededError(message="too many connections"))
    with pytest.raises(DriverError, match="too many connections"):
        driver.find_queue("q")


@pytest.mark.parametrize(("method", "error"), [("get", ConnectionForced), ("purge", AccessRefused)])
def test_a_forbidden_read_names_the_queue_and_the_right(
    sandbox: Sandbox, method: str, error: type[Exception]
) -> None:
    connection = connect(sandbox, PUBLISHER)
    queue = Queue("q")(connection.channel())
    queue.declare()
    with pytest.raises(error, match=f"Listen right for the queue '{sandbox.name('q')}'"):
        getattr(queue, method)()


def test_a_listener_finds_a_kombu_queue(sandbox: Sandbox) -> None:
    put(sandbox.driver(create=False), b"1")
    assert connect(sandbox, CONSUMER, envelope="kombu").channel().basic_get("q").body == b"1"


def test_a_forbidden_queue_leaves_no_lock_on_the_other_queues(sandbox: Sandbox) -> None:
    sandbox.server.add_key(sandbox.prefix, {sandbox.name("q"): ["Send", "Listen"]})
    driver = sandbox.driver(key=sandbox.prefix, create=False)
    assert not driver.put([Outgoing("q", message())]).refused
    with pytest.raises(QueueForbidden):
        driver.lease([("q", 1), ("other", 1)], WAIT)
    with pytest.raises(QueueForbidden):
        driver.lease_levels([(["q", "other"], 2)], WAIT)
    assert [each.deliveries for each in driver.lease([("q", 1)], 0)] == [0]
