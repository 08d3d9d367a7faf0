"""Queries about one virtual host, and their synchronization with clients."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pika
import pytest

from minibroker import Properties
from minibroker.testing import TestBroker

from ..vhosts import new_vhost


def expired(broker: TestBroker) -> object:
    """Advance the clock, and assert that a message has expired."""
    broker.clock.advance("1s")
    return broker.assert_dead_lettered(reason="expired")


QUERIES: dict[str, Callable[[TestBroker], object]] = {
    "published": lambda broker: broker.assert_published(body=b"1"),
    "queue": lambda broker: broker.assert_queue("q", ready=1),
    "peek": lambda broker: [each.raw for each in broker.messages("q")] == [b"1"],
    "journey": lambda broker: broker.journey("7"),
    "save": lambda broker: TestBroker(state=broker.save()).assert_queue("q", ready=1),
    "time": expired,
}


@pytest.mark.parametrize("query", QUERIES.values(), ids=QUERIES)
def test_query_sees_data_that_a_client_has_just_sent(
    query: Callable[[TestBroker], object],
) -> None:
    dead = {"x-message-ttl": 1000, "x-dead-letter-exchange": ""}
    with (
        TestBroker() as broker,
        pika.BlockingConnection(pika.URLParameters(broker.url)) as connection,
    ):
        channel = connection.channel()
        channel.queue_declare("q", arguments=dead)
        broker.server.call_soon(
            lambda _: threading.Event().wait(0.05)
        )  # keeps the server busy, so that it reads the publish late
        channel.basic_publish("", "q", b"1", pika.BasicProperties(message_id="7"))
        assert query(broker) is not False


def test_query_in_a_fault_callback_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[int] = []
    with TestBroker() as broker:
        broker.faults.on("publish").call(lambda _: seen.append(len(broker.published())))
        with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            monkeypatch.setattr("minibroker.testing.settling.settler.wait_until_read", pytest.fail)
            for _ in range(2):
                channel.basic_publish("", "nowhere", b"1")
            monkeypatch.undo()
    assert seen == [1, 2]


def test_explain_covers_each_binding_and_publishes_nothing() -> None:
    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.bind_queue("q", "amq.topic", "order.*")
        assert broker.explain("amq.topic", "order.new").queues == ("q",)
        explanation = broker.explain("amq.topic", "order.new.big")
        assert explanation.unroutable
        assert "order.*" in str(explanation)
        assert broker.published() == []


def test_lint_reports_findings_and_honors_ignore() -> None:
    with TestBroker() as broker, broker.connect() as connection:
        connection.channel().publish("", "nowhere", b"1")
        codes = {finding.code for finding in broker.lint()}
        assert {"unroutable-publish", "leaked-connection"} <= codes
        assert "unroutable-publish" not in {
            finding.code for finding in broker.lint(ignore=["unroutable-publish"])
        }


def test_journey_is_limited_to_one_virtual_host() -> None:
    with TestBroker() as broker, new_vhost(broker, "shop") as shop:
        shop.connect().channel().publish("", "nowhere", b"1", Properties(message_id="7"))
        assert shop.journey("7").what == ["published"]
        with pytest.raises(LookupError, match="no message with message_id '7'"):
            broker.journey("7")


def test_messages_of_two_priorities_are_listed_in_delivery_order(broker) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    for number, priority in enumerate((0, 0, 0, 9, 9, 9, 9, 9, 9)):
        channel.publish("", "q", b"%d" % number, Properties(priority=priority))
    channel.reject(channel.get("q").entry.tag, requeue=True)
    queued = [each.body for each in broker.messages("q")]
    assert queued == [channel.get("q").entry.message.body for _ in range(9)]
