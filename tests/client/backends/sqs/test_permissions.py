"""Queues that were provisioned elsewhere, used with exactly the manual's IAM actions."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from minibroker_client import Connection, Worker
from minibroker_client.backends.sqs import polls, receiver
from minibroker_client.backends.sqs.messages import queue_name
from minibroker_client.exceptions import (
    AccessRefused,
    ConnectionForced,
    MessageNacked,
    MessageReturned,
    NotFound,
)
from minibroker_client.remote.driver import QueueForbidden

from ....docs.manual import example
from ....support.waiting import TIMEOUT, wait_until
from ..conformance import consume, declared, drain_until
from ..drivers import bodies, declare, lease, outgoing, put
from .conftest import fail
from .permissions import Key, actions, actions_of, table

CONNECTION_ERRORS = Connection().connection_errors


@pytest.fixture
def options(address):
    return {**address.options, "create": False}


def key_for(driver, role, without=None):
    return Key({f"{driver.prefix}q": [each for each in actions_of(role) if each != without]})


@pytest.mark.parametrize("is_predefined", [False, True])
def test_a_publisher_and_a_consumer_need_only_their_actions(driver, options, is_predefined):
    without = "sqs:GetQueueUrl" if is_predefined else None
    if is_predefined:
        options["predefined_queues"] = {"q": {"url": driver.urls["q"]}}
    publisher, consumer = (key_for(driver, role, without) for role in ("Publisher", "Consumer"))
    with Connection(publisher.url, transport_options=options) as connection:
        queue = connection.SimpleQueue("q")
        queue.put("first")
        queue.put("second")
    with Connection(consumer.url, transport_options=options) as connection:
        queue = declared(connection, "q")
        queue.get().requeue()
        queue.get().ack()
        _, received = consume(connection, queue)
        drain_until(connection, lambda: received)
    assert driver.size("q") == 0
    assert publisher.denied == consumer.denied == {"GetQueueAttributes": 1}


@pytest.mark.parametrize("max_crashes", [None, pytest.param(2, marks=pytest.mark.full)])
def test_a_worker_needs_only_the_manuals_queues_and_actions(
    open_driver, options, caplog, max_crashes
):
    owner, policy, attempts = open_driver(), {}, []
    for cell, (sqs_name, purpose) in table("Queue \\| SQS name").items():
        name = cell.strip("`")
        assert queue_name(name, "") == sqs_name.strip("`")
        declare(owner, name)
        policy[queue_name(name, owner.prefix)] = actions(purpose) or actions_of("Worker")
    owner.put([outgoing(b"job", "billing")])
    owner.nack(lease(owner, queue="billing"))  # a redelivery makes the worker use crash records
    key = Key(policy)
    worker = Worker(key.url, transport_options=options)

    @worker.handler("billing", retries=1, backoff=0.01, max_crashes=max_crashes)
    def fail_always(body):
        attempts.append(body)
        raise RuntimeError

    with worker:
        wait_until(lambda: owner.size("billing.dead"))
    assert len(attempts) == 2
    assert owner.size("billing") == owner.size("billing.crashes") == 0
    assert key.denied.keys() <= {"GetQueueAttributes", "GetQueueUrl"}
    assert [each for each in caplog.messages if not each.startswith("attempt ")] == []


def test_the_manuals_policy_has_the_workers_queues_and_actions():
    (statement,) = json.loads(example("docs/backends/sqs.md", '"Statement"'))["Statement"]
    names = [name.strip("`") for name, _ in table("Queue \\| SQS name").values()]
    assert [arn.rpartition(":")[2] for arn in statement["Resource"]] == names
    assert statement["Action"] == actions_of("Worker")


def publish(connection):
    connection.SimpleQueue("q").put("x")


def get(connection):
    declared(connection, "q").get().ack()


def receive(connection):
    connection.SimpleQueue("q").get(timeout=TIMEOUT)


def purge(connection):
    declared(connection, "q").purge()


def count(connection):
    connection.SimpleQueue("q").qsize()


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("operation", "action", "error"),
    [
        (publish, "sqs:SendMessage", CONNECTION_ERRORS),
        (get, "sqs:ReceiveMessage", CONNECTION_ERRORS),
        (get, "sqs:DeleteMessage", CONNECTION_ERRORS),
        (receive, "sqs:ReceiveMessage", CONNECTION_ERRORS),
        (purge, "sqs:DeleteMessage", AccessRefused),
        (purge, "sqs:GetQueueUrl", NotFound),
        (count, "sqs:GetQueueAttributes", AccessRefused),
        (count, "sqs:GetQueueUrl", NotFound),
    ],
)
def test_an_error_names_the_sqs_queue_and_the_action(driver, options, operation, action, error):
    put(driver, b"x")
    url = key_for(driver, "Worker", without=action).url
    with (
        pytest.raises(error) as raised,
        Connection(url, transport_options=options) as connection,
    ):
        operation(connection)
    assert action in str(raised.value)
    assert f"'{driver.prefix}q'" in str(raised.value)


def test_a_nacked_publish_names_the_missing_queue(url, options):
    with (
        Connection(url, transport_options=options | {"confirm_publish": True}) as connection,
        pytest.raises(MessageNacked, match=f"'{options['prefix']}-q' does not exist"),
    ):
        publish(connection)


@pytest.mark.parametrize("more", [{}, {"envelope": "kombu"}], ids=["native", "kombu"])
@pytest.mark.parametrize(
    ("state", "without", "cause"),
    [
        ("expired", None, "ExpiredToken"),
        ("unknown", None, "InvalidClientTokenId"),
        ("valid", "sqs:SendMessage", "sqs:SendMessage"),
        ("valid", "sqs:GetQueueUrl", "sqs:GetQueueUrl"),
    ],
)
def test_a_rejected_publish_to_an_undeclared_queue_is_not_confirmed(
    driver, options, more, state, without, cause
):
    key = key_for(driver, "Publisher", without)
    key.set_state(state)
    options |= {"confirm_publish": True, **more}
    with (
        pytest.raises((ConnectionForced, MessageNacked), match=cause),
        Connection(key.url, transport_options=options) as connection,
    ):
        connection.Producer().publish("x", routing_key="q")


def test_a_publisher_that_may_not_read_the_declarations_drops_no_message(driver, address):
    url = key_for(driver, "Publisher").url
    with (
        pytest.raises(ConnectionForced, match="set create=False"),
        Connection(url, transport_options=address.options) as connection,
    ):
        connection.Producer().publish("x", routing_key="q")


@pytest.mark.parametrize("create", [False, True])
def test_a_missing_queue_still_makes_a_message_unroutable(url, options, create):
    options |= {"confirm_publish": True, "create": create}
    with Connection(url, transport_options=options) as connection:
        if create:
            connection.Producer().publish("x", routing_key="q", mandatory=False)
        with pytest.raises(MessageReturned):
            connection.Producer().publish("x", routing_key="q", mandatory=True)


@pytest.mark.parametrize(
    ("code", "found"),
    [("QueueDoesNotExist", False), ("InvalidParameterValue", False), ("AccessDenied", None)],
)
def test_only_a_missing_queue_or_an_invalid_name_rules_a_queue_out(open_driver, code, found):
    driver = open_driver(create=False)
    fail(driver.client, "get_queue_url", code)
    assert (driver.find_queue("q"), driver.peers.has_queue("q")) == (found, found is None)


def test_a_publish_fails_if_it_may_not_create_its_kombu_queue(open_driver):
    driver = open_driver(envelope="kombu")
    fail(driver.client, "create_queue", "AccessDenied")
    with pytest.raises(QueueForbidden):
        driver.peers.create_queue("q")


@pytest.mark.sample(1)
@pytest.mark.parametrize("action", ["sqs:SendMessage", "sqs:ReceiveMessage"])
def test_a_worker_logs_the_missing_action(driver, options, caplog, action):
    put(driver, b"x")
    worker = Worker(key_for(driver, "Worker", without=action).url, transport_options=options)
    worker.handler("q", retries=1)(int)
    with worker:
        wait_until(lambda: f"lack {action} for the queue '{driver.prefix}q'" in caplog.text)


def test_a_missing_queue_is_logged_once_and_checked_as_rarely_as_an_empty_one(
    open_driver, monkeypatch, caplog
):
    pauses = []

    def sleep(seconds):
        pauses.append(max(seconds, polls.MIN_EMPTY_POLL))

    clock = SimpleNamespace(monotonic=lambda: sum(pauses), sleep=sleep)
    monkeypatch.setattr(receiver, "time", clock)
    driver = open_driver(create=False)
    for _ in range(8):
        assert driver._receiver._long_poll("q", 1) == []
    assert pauses == [1, 1, 2, 4, 8, 16, 20, 20]
    [warning] = caplog.messages
    assert f"'{driver.prefix}q' does not exist" in warning
    monkeypatch.undo()
    declare(open_driver())
    put(driver, b"x")
    assert bodies(driver.lease([("q", 1)], TIMEOUT)) == [b"x"]


def test_a_forbidden_queue_does_not_strand_the_messages_of_another(driver):
    declare(driver, "r")
    put(driver, b"x")
    receive_message = driver.client.receive_message

    def forbid_the_next(**arguments):
        fail(driver.client, "receive_message", "AccessDenied")
        return receive_message(**arguments)

    driver.client.receive_message = forbid_the_next
    with pytest.raises(QueueForbidden):
        driver.lease([("q", 1), ("r", 1)], 0)
    assert driver.size("q") == 1


def test_get_finds_a_message_that_a_short_poll_misses_without_a_count(driver):
    put(driver, b"x")
    fail(driver.client, "get_queue_attributes", "AccessDenied")
    receive_message = driver.client.receive_message
    driver.client.receive_message = lambda **asked: (
        receive_message(**asked) if asked["WaitTimeSeconds"] else {}
    )
    assert bodies(lease(driver)) == [b"x"]
