"""`RealBroker` either behaves like a `TestBroker` or skips the test."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from unittest.mock import patch

import pytest

from minibroker import Broker
from minibroker.testing.kit_broker import TestBroker
from minibroker.testing.real import RealBroker, RealServer
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection

from .conftest import Connect

SHARED = (
    "published", "assert_published", "assert_not_published", "messages", "unacked", "assert_queue",
    "dead_letters", "assert_dead_lettered", "settle", "settle_async", "empty",
)  # fmt: skip
JSON = {"content_type": "application/json", "headers": {"a": 1}}
DEAD_LETTERING = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


@pytest.fixture(params=["real", "own"])
def any_broker(request: pytest.FixtureRequest) -> Iterator[RealBroker | TestBroker]:
    """Yield a `RealBroker` or a `TestBroker`, which must behave alike."""
    if request.param == "real":
        yield request.getfixturevalue("broker")
    else:
        with TestBroker() as broker:
            yield broker


@pytest.fixture
def raw(any_broker: RealBroker | TestBroker) -> Iterator[Any]:
    """Yield a raw channel over TCP, with two messages in the queue `orders`."""
    with Connection(any_broker.url) as connection:
        raw = connection.channel()._usable_transport
        raw.call(QueueDeclare("dead"))
        raw.call(QueueDeclare("orders", arguments=DEAD_LETTERING))
        for body in (b'{"n": 1}', b'{"n": 2}'):
            raw.publish("", "orders", body, raw.properties(JSON))
        raw.call(QueueDeclare("orders", passive=True))  # waits until both are enqueued
        yield raw


@pytest.mark.parametrize("name", SHARED)
def test_the_signatures_are_the_same(name: str) -> None:
    real, own = (inspect.signature(getattr(kind, name)) for kind in (RealBroker, TestBroker))
    assert real == own


def test_empty_clears_the_broker_while_clients_stay_connected(
    any_broker: RealBroker | TestBroker, raw: Any
) -> None:
    any_broker.empty()
    any_broker.assert_not_published()
    any_broker.assert_queue("orders", ready=0)
    raw.publish("", "orders", b"3", raw.properties(JSON))
    any_broker.assert_queue("orders", bodies=[3])


def failure(call: Any, *arguments: object, **named: object) -> str:
    at_once = patch(
        "minibroker.testing.real.real_broker.ASSERTION_TIMEOUT", 0
    )  # the assertion will never pass, so do not wait
    with at_once, pytest.raises(AssertionError) as failed:
        call(*arguments, **named)
    return str(failed.value)


@pytest.mark.usefixtures("raw")
def test_published_messages_are_asserted_and_reported(any_broker: RealBroker | TestBroker) -> None:
    assert (
        any_broker.assert_published(body={"n": 2}, headers={"a": 1}, times=1).routing_key
        == "orders"
    )
    assert [each.body for each in any_broker.published()] == [{"n": 1}, {"n": 2}]
    any_broker.assert_not_published(routing_key="other")
    assert failure(any_broker.assert_published, body={"n": 1}, times=2) == (
        "1 message was published with body={'n': 1}, expected 2:\n"
        "  1. default exchange, routing key 'orders': {'n': 1}"
    )


@pytest.mark.usefixtures("raw")
def test_queue_contents_are_asserted_and_reported(any_broker: RealBroker | TestBroker) -> None:
    any_broker.assert_queue("orders", ready=2, unacked=0, consumers=0, bodies=[{"n": 1}, {"n": 2}])
    assert [each.body for each in any_broker.messages("orders")] == [{"n": 1}, {"n": 2}]
    assert failure(any_broker.assert_queue, "orders", ready=3, consumers=0) == (
        "queue 'orders' is not as expected\n"
        "  ready: 2, expected 3\n"
        "ready messages in 'orders' (2):\n"
        "  1. default exchange, routing key 'orders': {'n': 1}\n"
        "  2. default exchange, routing key 'orders': {'n': 2}"
    )
    text = failure(any_broker.assert_queue, "oders", ready=3)
    assert text.startswith("queue 'oders' does not exist; did you mean 'orders'?\n")
    assert text.endswith(" queues: 'dead', 'orders'")


def test_dead_letters_are_asserted_and_reported(
    any_broker: RealBroker | TestBroker, raw: Any
) -> None:
    tag = raw.get("orders").delivery.tag
    assert [each.body for each in any_broker.unacked("orders")] == [{"n": 1}]
    raw.reject(tag, requeue=False)
    raw.call(QueueDeclare("orders", passive=True))
    dead = any_broker.assert_dead_lettered("orders", reason="rejected", to="dead", times=1)
    assert (dead.body, dead.headers, dead.to) == ({"n": 1}, {"a": 1}, ("dead",))
    assert len(any_broker.dead_letters()) == 1
    assert failure(any_broker.assert_dead_lettered, "orders", reason="expired") == (
        "no message was dead-lettered with queue='orders' and reason='expired'\n"
        "dead-lettered or dropped messages:\n"
        "  1. queue 'orders' (rejected, dead-lettered to 'dead'): {'n': 1}"
    )


def test_a_dead_letter_that_was_consumed_counts_too(broker: RealBroker, connect: Connect) -> None:
    raw = connect().channel()._usable_transport
    raw.call(QueueDeclare("dead"))
    raw.call(QueueDeclare("orders", arguments=DEAD_LETTERING))
    raw.publish("", "orders", b"1", raw.properties({}))
    fetched = raw.get("orders")
    assert fetched is not None
    raw.reject(fetched.delivery.tag, requeue=False)
    broker.assert_queue("dead", ready=1)
    raw.get("dead", no_ack=True)
    broker.assert_dead_lettered("orders", body=b"1", to="dead", times=1)


MISSING = ("faults", "save", "fork", "explain", "journey", "lint", "connect", "recorder", "kill")


@pytest.mark.parametrize("name", MISSING)
def test_unsupported_feature_skips_the_test_by_name(broker: RealBroker, name: str) -> None:
    with pytest.raises(pytest.skip.Exception, match=rf"^broker\.{name}: .*\(--minibroker-real\)$"):
        getattr(broker, name)


def test_every_test_broker_attribute_is_supported_or_skips(broker: RealBroker) -> None:
    with TestBroker() as own:
        names = {name for name in (*dir(own), *vars(own)) if not name.startswith("_")}
    for name in names:
        with suppress(pytest.skip.Exception):
            getattr(broker, name)


def test_a_connection_that_is_given_the_broker_itself_skips_the_test(broker: RealBroker) -> None:
    with pytest.raises(pytest.skip.Exception, match="use broker_url"):
        Connection(broker)


def test_unknown_attribute_raises_attribute_error(broker: RealBroker) -> None:
    assert not hasattr(broker, "assert_quue")
    assert not hasattr(broker, "__wrapped__")


def test_exclusive_queue_skips_the_test(broker: RealBroker, connect: Connect) -> None:
    raw = connect().channel()._usable_transport
    raw.call(QueueDeclare("mine", exclusive=True))
    with pytest.raises(pytest.skip.Exception, match="^queue 'mine': the queue is exclusive"):
        broker.assert_queue("mine", ready=0)
    stream = {"x-queue-type": "stream"}
    raw.call(QueueDeclare("log", durable=True, arguments=stream))
    broker.assert_queue("log", consumers=0)
    with pytest.raises(pytest.skip.Exception, match="^messages of stream 'log': "):
        broker.messages("log")
    assert broker.dead_letters() == []


def test_a_locked_queue_is_not_called_exclusive_because_of_its_name(broker, connect) -> None:
    arguments = {"x-queue-type": "quorum", "x-single-active-consumer": True}
    channel = connect().channel()
    channel.declare_queue("exclusive-offers", durable=True, arguments=arguments)
    channel.basic_publish(channel.prepare_message(b"1"), routing_key="exclusive-offers")
    broker.assert_queue("exclusive-offers", ready=1)
    with pytest.raises(pytest.skip.Exception, match="single active consumer"):
        broker.messages("exclusive-offers")


def test_an_assertion_of_a_queue_may_take_a_moment_to_come_true(
    upstream: Broker, server: RealServer
) -> None:
    with RealBroker(server) as broker, Connection(broker.url) as connection:
        connection.channel()._usable_transport.call(QueueDeclare("q"))
        calls: list[str] = []
        state = server.control.state

        def late(queue: str) -> Any:
            calls.append(queue)
            if len(calls) == 3:
                upstream.connect(user="bob").channel().publish("", "q", b"1")
            return state(queue)

        server.control.state = late  # type: ignore[method-assign]  # publishes during the check
        broker.assert_queue("q", ready=1)
    assert len(calls) >= 3


# -- The broker summary in a failed test's report


def test_summary_lists_published_messages_and_queues(broker: RealBroker, connect: Connect) -> None:
    assert broker._summary() == ""
    raw = connect().channel()._usable_transport
    raw.call(QueueDeclare("q"))
    raw.call(QueueDeclare("mine", exclusive=True))
    for number in range(12):
        raw.publish("", "q", b"%d" % number, raw.properties({}))
    raw.get("q")
    lines = broker._summary().splitlines()
    assert lines[:3] == [
        "published (12):",
        "  ... 2 earlier messages omitted",
        "  default exchange, routing key 'q': b'2'",
    ]
    assert lines[12:] == [
        "queues:",
        "  'q': 11 ready, 1 unacked, 0 consumers",
        "in flight:",
        "  channel 1 of connection 1 holds 1 unacked from queue 'q': b'0'",
    ]
