"""Recording of the errors sent to clients, and of whether the clients recovered."""

from __future__ import annotations

import pika
import pytest

from minibroker.errors import AMQPError
from minibroker.testing import TestBroker

from ..vhosts import new_vhost

CLIENT = "Pika Python Client Library"


def recorded_errors(broker):
    """Return (reply code, awaited) for each recorded error."""
    return [(each.code, each.awaited) for each in broker.recorder.errors.for_vhost("/")]


def findings(broker, *also, but=()):
    ignored = ["leaked-connection", "leaked-unacked", *but]
    return [each.code for each in broker.lint(ignored, also)]


@pytest.fixture
def remote(broker):
    """Yield a pika channel."""
    connection = pika.BlockingConnection(pika.URLParameters(broker.url))
    yield connection.channel()
    if connection.is_open:
        connection.close()


def test_error_of_an_in_process_call_is_recorded(broker, channel):
    with pytest.raises(AMQPError):
        channel.declare_queue("nothing", passive=True)
    (error,) = broker.errors(404)
    assert error.text == "NOT_FOUND - no queue 'nothing' in vhost '/'"
    assert str(error).endswith(f"404 {error.text}, to channel 1 of connection 1")
    assert broker.errors(406) == []
    assert f"404 {error.text}" in broker._summary()


def test_error_sent_by_a_server_is_recorded_once(broker, remote):
    with pytest.raises(pika.exceptions.ChannelClosedByBroker):
        remote.queue_declare("nothing", passive=True)
    assert recorded_errors(broker) == [(404, True)]
    assert CLIENT in broker.errors()[0].to


@pytest.mark.parametrize("wrong", ["publish", "ack"])
def test_asynchronous_error_is_a_finding_until_the_client_recovers(broker, remote, wrong):
    if wrong == "publish":
        remote.basic_publish("nowhere", "", b"7")
    else:
        remote.basic_ack(7)
    broker.settle()
    assert recorded_errors(broker) == [(404 if wrong == "publish" else 406, False)]
    assert findings(broker) == ["unhandled-error"]
    assert findings(broker, but=["unhandled-error:40[46]"]) == []
    remote.connection.channel()
    assert findings(broker) == []


def test_reconnecting_counts_as_handling_an_error(broker, remote):
    remote.basic_ack(7)
    broker.settle()
    with pika.BlockingConnection(pika.URLParameters(broker.url)):
        assert findings(broker) == ["unhandled-error"], "a parallel connection is no reconnect"
    remote.connection.close()
    assert findings(broker) == ["unhandled-error"]
    with pika.BlockingConnection(pika.URLParameters(broker.url)):
        assert findings(broker) == []


def test_publish_error_in_confirm_mode_counts_as_awaited(broker, remote):
    remote.confirm_delivery()
    with pytest.raises(pika.exceptions.ChannelClosedByBroker):
        remote.basic_publish("nowhere", "", b"7")
    assert recorded_errors(broker) == [(404, True)]
    assert findings(broker) == []
    assert findings(broker, "swallowed-error") == ["swallowed-error"]


def test_consumer_timeout_is_recorded_and_reported(broker, channel):
    channel.declare_queue("q")
    channel.publish("", "q", b"7")
    channel.consume("q")
    broker.clock.advance("1h")
    assert (
        "406 PRECONDITION_FAILED - delivery acknowledgement on channel 1 timed" in broker._summary()
    )
    assert findings(broker) == ["unhandled-error"]
    assert broker.errors(406), "the test must be able to query the error"
    assert findings(broker) == []


def test_consumer_timeout_cancels_the_consumer_in_a_newer_profile():
    with TestBroker(profile="rabbitmq-4.3") as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
        channel.publish("", "q", b"7")
        channel.consume("q", tag="worker")
        broker.clock.advance("1h")
        (error,) = broker.errors(0)
        assert error.text == "basic.cancel: consumer 'worker' did not ack in time"


@pytest.mark.parametrize(
    ("url", "code"), [("guest:wrong@{}", 403), ("guest:guest@{}/elsewhere", 530)]
)
def test_failed_login_is_recorded(broker, url, code):
    address = broker.server.url.removeprefix("amqp://")
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        pika.BlockingConnection(pika.URLParameters("amqp://" + url.format(address)))
    assert recorded_errors(broker) == [(code, True)]


def test_injected_error_is_not_a_finding(broker, channel):
    broker.faults.after(publish=1).close_channel(406)
    with pytest.raises(AMQPError):
        channel.publish("", "q", b"7")
    assert [each.injected for each in broker.errors()] == [True]
    assert findings(broker, "swallowed-error") == ["unroutable-publish"]


def test_aborted_connection_records_no_error(broker, remote):
    broker.faults.after(publish=1).abort()
    remote.basic_publish("", "q", b"7")
    with pytest.raises(pika.exceptions.AMQPError):
        remote.queue_declare("q")
    assert broker.errors() == []


def test_errors_of_other_virtual_hosts_or_before_a_reset_are_excluded(broker):
    other = new_vhost(broker, "other")
    for scope in (broker, other):
        with pytest.raises(AMQPError):
            scope.connect().channel().declare_queue("nothing", passive=True)
    assert len(broker.errors()) == len(other.errors()) == 1
    other.close()
    assert len(broker.errors()) == 1
    broker.reset()
    assert broker.errors() == []


def test_error_does_not_retain_all_later_connections(broker):
    with broker.connect() as failed:
        failed.name += " (worker)"
        with pytest.raises(AMQPError):
            failed.channel().declare_queue("nothing", passive=True)
    for _ in range(20):
        broker.connect().close()
    (error,) = broker.errors()
    assert error.unhandled
    assert len(error.later_connections) == 1
    with broker.connect() as again:
        again.name += " (worker)"
    broker.connect().close()
    assert not error.unhandled
