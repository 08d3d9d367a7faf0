"""Lint findings after running a real pika client."""

from __future__ import annotations

import pika

from minibroker.testing import TestBroker
from minibroker.testing.lint import Finding, describe, lint


def findings(broker: TestBroker) -> list[Finding]:
    vhost = broker.vhosts["/"]
    with vhost.lock:
        return lint(vhost, broker.recorder)


def test_findings_name_the_pika_connection(broker: TestBroker) -> None:
    connection = pika.BlockingConnection(pika.URLParameters(broker.url))
    channel = connection.channel()
    channel.queue_declare("jobs")
    channel.basic_publish("", "jobs", b"{}")
    channel.basic_publish("", "job", b"{}")
    method, _, _ = channel.basic_get("jobs")
    assert method is not None
    found = findings(broker)
    assert [each.code for each in found] == [
        "unroutable-publish",
        "leaked-connection",
        "leaked-unacked",
    ]
    text = describe(found)
    assert "there is no queue 'job'; did you mean 'jobs'?" in text
    assert "connection 1 (Pika Python Client Library" in text
    assert 'ignore=["unroutable-publish", "leaked-connection", "leaked-unacked"]' in text
    connection.close()
    assert [each.code for each in findings(broker)] == ["unroutable-publish"]


def test_pending_client_data_is_read_before_linting(
    broker: TestBroker,
) -> None:
    connection = pika.BlockingConnection(pika.URLParameters(broker.url))
    channel = connection.channel()
    channel.queue_declare("dead")
    channel.queue_declare(
        "jobs", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    )
    for _ in range(20):  # regression: without a listener, only half of these were found
        channel.basic_publish("", "jobs", bytes(500_000))
        method, _, _ = channel.basic_get("jobs")
        assert method is not None
        channel.basic_nack(method.delivery_tag, requeue=False)
        assert [each.code for each in broker.lint()] == ["leaked-connection"]
    connection.close()


def test_correct_pika_worker_has_no_findings(broker: TestBroker) -> None:
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("orders", "topic")
        channel.queue_declare("jobs")
        channel.queue_bind("jobs", "orders", "order.*")
        channel.basic_publish("orders", "order.paid", b"{}", mandatory=True)
        method, _, _ = channel.basic_get("jobs")
        assert method is not None
        channel.basic_ack(method.delivery_tag)
    assert findings(broker) == []
