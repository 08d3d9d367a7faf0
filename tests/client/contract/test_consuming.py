"""Consuming, settling and cancelling."""

from __future__ import annotations

import pytest

from .clients import acking

pytestmark = pytest.mark.also_on("redis", "postgresql", "nats")


@pytest.mark.sample(2)
@pytest.mark.core
def test_a_callback_gets_messages_until_it_is_cancelled(endpoint, connection, channel):
    got = []
    channel.qos(1)
    endpoint.fill("q", [b"1", b"2", b"3"])
    tag = channel.consume("q", acking(got))
    connection.run_until(lambda: len(got) == 3)
    channel.cancel(tag)
    channel.publish("", "q", b"4")
    assert channel.get("q").body == b"4"
    assert got == [b"1", b"2", b"3"]


@pytest.mark.needs("prefetch")
def test_the_prefetch_limit_bounds_unacked_messages(client, endpoint, connection, channel):
    got = []
    endpoint.fill("q", [b"1", b"2", b"3", b"4"])
    channel.qos(2)
    channel.consume("q", got.append)
    connection.run_until(lambda: len(got) == 2)
    assert endpoint.message_count("q") == 2
    client.call(got[0].ack)
    connection.run_until(lambda: len(got) == 3)
    assert endpoint.take_all("q") == [b"4"]


def test_on_cancel_is_called_only_when_the_broker_cancels_the_consumer(connection, channel, caplog):
    cancelled = []
    channel.consume("q", print, tag="without a callback")
    channel.cancel(channel.consume("q", print, on_cancel=cancelled.append))
    tag = channel.consume("q", print, on_cancel=cancelled.append)
    connection.channel().delete_queue("q")
    connection.run_until(lambda: not channel.lifecycle.consumers.active)
    assert cancelled == [tag]
    assert caplog.text.count("the broker cancelled the consumer of queue 'q'") == 1


def test_a_callback_error_is_reported_and_consuming_continues(endpoint, recovering, channel):
    def fail(message):
        raise FileNotFoundError(message.body)  # an `OSError`, but not a connection error

    recovering.channel().consume("q", fail, no_ack=True)
    transport = recovering.lifecycle.transport
    for body in (b"first", b"second"):
        endpoint.fill("q", [body])
        with pytest.raises(FileNotFoundError, match=body.decode()):
            recovering.run_until(lambda: False)
    assert recovering.lifecycle.transport is transport


@pytest.mark.sample(2)
@pytest.mark.core
def test_messages_are_settled_in_every_way(client, endpoint, channel):
    endpoint.fill("q", [b"nack", b"reject", b"requeue", b"ack"])
    messages = {message.body: message for message in [channel.get("q") for _ in range(4)]}
    channel.nack(messages[b"nack"].delivery_tag, requeue=True)
    for name in ("reject", "requeue", "ack"):
        client.call(getattr(messages[name.encode()], name))
    again = [channel.get("q"), channel.get("q")]
    assert [message.body for message in again] == [b"nack", b"requeue"]
    assert all(message.delivery_info["redelivered"] for message in again)
    assert channel.get("q") is None


def test_recover_requeues_unacked_messages(channel):
    channel.publish("", "q", b"x")
    assert channel.get("q") is not None
    channel.recover()
    assert channel.get("q", no_ack=True).delivery_info["redelivered"]
