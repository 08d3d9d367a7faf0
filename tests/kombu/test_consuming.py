"""Consumers, gets, and settling deliveries."""

from __future__ import annotations

import logging
from contextlib import suppress
from importlib import import_module
from typing import Any

import pytest

kombu: Any = import_module("kombu")
exceptions: Any = import_module("amqp.exceptions")


def put(channel: Any, *bodies: str, queue: str = "q", **properties: Any) -> None:
    channel.queue_declare(queue, auto_delete=False)
    for body in bodies:
        channel.basic_publish(channel.prepare_message(body, **properties), "", queue)


def drain(connection: Any) -> None:
    """Process all pending events."""
    with suppress(TimeoutError):
        while True:
            connection.drain_events(timeout=0)


def test_consumer_receives_existing_and_new_messages(connection: Any, channel: Any) -> None:
    put(channel, "1")
    got: list[Any] = []
    assert channel.basic_consume("q", consumer_tag="c", callback=got.append) == "c"
    put(channel, "2")
    drain(connection)
    assert [message.body for message in got] == ["1", "2"]
    assert got[0].channel is channel
    assert got[0].delivery_info == {
        "consumer_tag": "c",
        "delivery_tag": 1,
        "redelivered": False,
        "exchange": "",
        "routing_key": "q",
    }


def test_rejected_message_is_requeued_or_dropped(connection: Any, channel: Any) -> None:
    put(channel, "1")
    got: list[Any] = []
    channel.basic_consume("q", callback=got.append)
    connection.drain_events(timeout=0)
    channel.basic_reject(got[0].delivery_tag, requeue=True)
    connection.drain_events(timeout=0)
    assert got[1].delivery_info["redelivered"]
    channel.basic_reject(got[1].delivery_tag, requeue=False)
    drain(connection)
    assert len(got) == 2


def test_prefetch_limits_unacked_deliveries(connection: Any, channel: Any) -> None:
    put(channel, "1", "2", "3")
    got: list[Any] = []
    channel.basic_qos(0, 2, False)
    channel.basic_consume("q", callback=got.append)
    drain(connection)
    assert len(got) == 2
    channel.basic_ack(got[1].delivery_tag, multiple=True)
    drain(connection)
    assert [message.body for message in got] == ["1", "2", "3"]


def test_recover_redelivers_unacked_messages(connection: Any, channel: Any) -> None:
    put(channel, "1")
    got: list[Any] = []
    channel.basic_consume("q", callback=got.append)
    for recover in (channel.basic_recover, channel.basic_recover_async):
        connection.drain_events(timeout=0)
        recover(requeue=True)
    drain(connection)
    assert [message.body for message in got] == ["1"] * 3


def test_get_returns_a_message_or_none(channel: Any) -> None:
    put(channel, "1", "2", priority=4)
    message = channel.basic_get("q")
    assert message.delivery_info["message_count"] == 1
    assert message.properties["priority"] == 4
    assert channel.basic_get("q", no_ack=True).body == "2"
    assert channel.basic_get("q") is None
    with pytest.raises(exceptions.NotFound):
        channel.basic_get("nothing")


def test_cancel_passes_prefetched_messages_to_the_callback(channel: Any) -> None:
    put(channel, "1", "2")
    got: list[Any] = []
    tag = channel.basic_consume("q", no_ack=True, callback=got.append)
    put(channel, "x", queue="other")
    channel.basic_consume("other", callback=got.append)
    channel.basic_cancel(tag)
    assert [message.body for message in got] == ["1", "2"]
    put(channel, "3")
    assert channel.queue_declare("q", passive=True).message_count == 1
    assert tag not in channel.callbacks
    assert tag not in channel.no_ack_consumers


def test_prefetched_messages_survive_a_callback_error_during_cancel(
    connection: Any, channel: Any
) -> None:
    put(channel, "1", "bad", "3", "4")
    got: list[int] = []
    tag = channel.basic_consume("q", no_ack=True, callback=lambda each: got.append(int(each.body)))
    with pytest.raises(ValueError, match="bad"):
        channel.basic_cancel(tag)
    drain(connection)
    assert got == [1, 3, 4]


def test_auto_ack_deliveries_survive_a_channel_error(connection: Any, channel: Any) -> None:
    put(channel, "1", "2")
    got: list[Any] = []
    channel.basic_consume("q", no_ack=True, callback=got.append)
    with pytest.raises(exceptions.NotFound):
        channel.queue_declare("missing", passive=True)
    drain(connection)
    assert [message.body for message in got] == ["1", "2"]


def test_delivery_without_a_callback_is_requeued(
    connection: Any, channel: Any, caplog: pytest.LogCaptureFixture
) -> None:
    put(channel, "1")
    channel.basic_qos(0, 1, False)
    channel.basic_consume("q", consumer_tag="c")
    with caplog.at_level(logging.WARNING):
        connection.drain_events(timeout=0)
    assert "delivery for consumer 'c', which has no callback" in caplog.text
    channel.basic_cancel("c")
    assert channel.queue_declare("q", passive=True).message_count == 1


def test_on_cancel_is_called_when_the_broker_cancels_a_consumer(
    connection: Any, channel: Any
) -> None:
    put(channel)
    cancelled: list[str] = []
    channel.basic_consume("q", consumer_tag="c", callback=print, on_cancel=cancelled.append)
    channel.queue_delete("q")
    connection.drain_events(timeout=0)
    assert cancelled == ["c"]


def test_broker_cancel_without_on_cancel_raises_a_recoverable_error(
    connection: Any, channel: Any
) -> None:
    put(channel)
    channel.basic_consume("q", callback=print)
    channel.queue_delete("q")
    with pytest.raises(exceptions.ConsumerCancelled) as error:
        connection.drain_events(timeout=0)
    assert isinstance(error.value, connection.recoverable_connection_errors)


def test_nowait_consumer_requires_a_tag(channel: Any) -> None:
    put(channel)
    with pytest.raises(ValueError, match="consumer tag"):
        channel.basic_consume("q", nowait=True, callback=print)
    assert channel.basic_consume("q", "c", nowait=True, callback=print) == "c"


def test_exclusive_consumer_excludes_other_consumers(channel: Any) -> None:
    put(channel)
    channel.basic_consume("q", exclusive=True, callback=print)
    with pytest.raises(exceptions.AccessRefused, match="exclusive use"):
        channel.basic_consume("q", callback=print)


def test_late_cancel_does_not_affect_a_new_consumer_with_the_same_tag(
    connection: Any, channel: Any
) -> None:
    put(channel)
    got: list[Any] = []
    channel.basic_consume("q", "mine", callback=got.append, on_cancel=got.append)
    channel.queue_delete("q")
    put(channel, "1")
    channel.basic_consume("q", "mine", callback=got.append, no_ack=True)
    drain(connection)
    assert [message.body for message in got] == ["1"]
